//! Packet diagnostics for the command line: as it happens, before it happens, and
//! how much it was.
//!
//! The kernel knows numbers, MACs and addresses; the managers' assignments say who stands behind
//! them. What neither knows is left empty: another node's work is seen there.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use ipnetwork::IpNetwork;
use shoal_agent::{DataplaneClient, Directory, TraceItem};
use shoal_api::{
    Candidate, Counter, ExplainRequest, ExplainResponse, PacketEnds, Protocol, ReasonCount,
    TaskPlace, TaskTraffic, TraceEvent, TraceRequest, TrafficResponse,
};
use shoal_dataplane::inspect::{self, Carried, MapReader};
use shoal_dataplane::trace_event::{self, Event, Filter, Headers, Reason, TracedPacket, Verdict};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::cluster::Cluster;

/// Events that may wait for their reader before it counts as slow.
const QUEUE: usize = 256;
/// How old names may be where assignments have changed.
const NAMES_FOR: Duration = Duration::from_secs(1);

/// Tells what programs do with packets, from its return on until the stream is dropped.
///
/// # Errors
/// A filter that means nothing; no data plane, or one that cannot be traced now.
pub async fn trace(
    cluster: &Cluster,
    request: &TraceRequest,
) -> anyhow::Result<ReceiverStream<Result<TraceEvent, Status>>> {
    let filter = filter(request)?;
    let (dataplane, _) = cluster.dataplane()?;
    let mut sightings = dataplane.trace(filter).await?;
    let mut names = Names::new(dataplane).await?;
    let (to, events) = mpsc::channel(QUEUE);
    tokio::spawn(async move {
        loop {
            let sighting = tokio::select! {
                sighting = sightings.recv() => sighting,
                () = to.closed() => None,
            };
            let event = match sighting {
                None => return,
                Some(TraceItem::Lost(lost)) => TraceEvent { lost, ..TraceEvent::default() },
                Some(TraceItem::Event(event)) => told(&event, names.now().await),
            };
            if to.send(Ok(event)).await.is_err() {
                return;
            }
        }
    });
    Ok(ReceiverStream::new(events))
}

/// Names that follow the assignments.
struct Names {
    dataplane: DataplaneClient,
    directory: Directory,
    index: u64,
    read_at: Instant,
}

impl Names {
    async fn new(dataplane: DataplaneClient) -> anyhow::Result<Self> {
        let index = dataplane.held_index();
        let directory = dataplane.directory().await?;
        Ok(Self { dataplane, directory, index, read_at: Instant::now() })
    }

    async fn now(&mut self) -> &Directory {
        let index = self.dataplane.held_index();
        if index != self.index
            && self.read_at.elapsed() >= NAMES_FOR
            && let Ok(directory) = self.dataplane.directory().await
        {
            (self.directory, self.index, self.read_at) = (directory, index, Instant::now());
        }
        &self.directory
    }
}

fn filter(request: &TraceRequest) -> anyhow::Result<Filter> {
    let port = |port: u32| u16::try_from(port).with_context(|| format!("invalid port {port}"));
    let filter = Filter {
        client_port: port(request.client_port)?,
        port: port(request.port)?,
        drops: request.drops.into(),
        ..Filter::ALL
    };
    let filter = filter.one_in(request.sample);
    if request.client.is_empty() {
        return Ok(filter);
    }
    let network: IpNetwork = request
        .client
        .parse()
        .with_context(|| format!("{:?} is neither an address nor a network", request.client))?;
    Ok(match network {
        IpNetwork::V4(v4) => {
            filter.of_client(v4.ip().to_ipv6_mapped().octets(), 96 + u32::from(v4.prefix()))
        }
        IpNetwork::V6(v6) => filter.of_client(v6.ip().octets(), v6.prefix().into()),
    })
}

fn told(event: &Event, directory: &Directory) -> TraceEvent {
    let traced = TracedPacket::of(event);
    let task = traced.macs.iter().find_map(|mac| directory.task_at(*mac));
    let slot = task.and_then(|task| {
        let protocol = match traced.came.protocol.as_str() {
            "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            _ => return None,
        };
        let port = (protocol, traced.came.destination?.port());
        directory.slot(task.service_number, port, traced.came.source?)
    });
    let node = |address: Option<std::net::IpAddr>| {
        let node = address.and_then(|address| directory.node_at(address));
        node.unwrap_or_default().to_owned()
    };
    let reasons = event.reasons().map(|reason| reason_count(reason, (0, 0)));
    TraceEvent {
        lost: 0,
        time_ns: trace_event::time_ns(event),
        hook: event.hook().map_or("", trace_event::Hook::program).to_owned(),
        interface: interface(event.interface),
        bytes: event.length,
        came: Some(ends(&traced.came)),
        left: traced.left.as_ref().map(ends),
        reasons: reasons.collect(),
        dropped: event.verdict() == Verdict::DROP,
        from_node: node(traced.from),
        to_node: node(traced.to),
        to_interface: interface(event.to),
        task: task.map(place),
        slot: slot.and_then(|slot| u32::try_from(slot).ok()),
    }
}

fn ends(headers: &Headers) -> PacketEnds {
    let show = |end: Option<SocketAddr>| match end {
        Some(end) if end.port() == 0 => end.ip().to_string(),
        Some(end) => end.to_string(),
        None => String::new(),
    };
    PacketEnds {
        protocol: headers.protocol.clone(),
        source: show(headers.source),
        destination: show(headers.destination),
        note: headers.note.clone(),
    }
}

/// Its name; empty where it has gone.
fn interface(index: u32) -> String {
    let name = nix::net::if_::if_indextoname(index).ok();
    name.and_then(|name| name.into_string().ok()).unwrap_or_default()
}

fn place(task: &shoal_agent::TaskPlace) -> TaskPlace {
    TaskPlace {
        name: task.name.clone(),
        task_id: task.id.clone(),
        node_id: task.node_id.clone(),
        service: task.service.clone(),
    }
}

fn reason_count(reason: Reason, (packets, bytes): (u64, u64)) -> ReasonCount {
    ReasonCount {
        name: reason.name().to_owned(),
        meaning: reason.meaning().to_owned(),
        drops: reason.is_drop(),
        packets,
        bytes,
    }
}

/// Finds the way that a client's next packet would take by this node.
///
/// # Errors
/// Addresses that are none, or no data plane. That the client would not be served is an answer.
pub async fn explain(
    cluster: &Cluster,
    request: &ExplainRequest,
) -> anyhow::Result<ExplainResponse> {
    let end = |text: &str| {
        text.parse::<SocketAddr>().with_context(|| format!("{text:?} is not ADDRESS:PORT"))
    };
    let (client, to) = (end(&request.client)?, end(&request.destination)?);
    let protocol = match request.protocol() {
        Protocol::Tcp => inspect::Protocol::Tcp,
        Protocol::Udp => inspect::Protocol::Udp,
    };
    let (dataplane, options) = cluster.dataplane()?;
    let directory = dataplane.directory().await?;
    let way = match MapReader::new(options).explain(client, to, protocol)? {
        Ok(way) => way,
        Err(refusal) => {
            return Ok(ExplainResponse { refusal: refusal.to_string(), ..<_>::default() });
        }
    };
    let candidates = way.candidates.iter().map(|candidate| {
        let task = directory.task(candidate.number).map(place).unwrap_or_default();
        let mut told = Candidate {
            backend: candidate.number,
            task: Some(task),
            here: candidate.knows.is_some(),
            remembered: candidate.knows == Some(true),
            traits: directory
                .task(candidate.number)
                .map(|it| it.traits.clone())
                .unwrap_or_default(),
            ..Candidate::default()
        };
        if let Some(hop) = candidate.hop {
            let address = std::net::Ipv6Addr::from(hop.address).to_canonical();
            told.address = address.to_string();
            told.encrypted = way.wireguard.is_some();
            told.interface = interface(way.wireguard.unwrap_or(hop.ifindex));
            if hop.ifindex != 0 && !told.encrypted {
                told.next_hop = hop.next_hop.map(|byte| format!("{byte:02x}")).join(":");
            }
        }
        told
    });
    Ok(ExplainResponse {
        refusal: String::new(),
        service: directory.service(way.service).unwrap_or_default().to_owned(),
        target_port: way.target_port.into(),
        hash: way.hash,
        slot: way.slot.and_then(|slot| u32::try_from(slot).ok()),
        candidates: candidates.collect(),
        options: directory.options(way.service),
        local_ring: way.is_local_ring,
    })
}

/// What went through this node.
///
/// # Errors
/// No data plane, or a counter that cannot be read.
pub async fn traffic(cluster: &Cluster) -> anyhow::Result<TrafficResponse> {
    let (dataplane, options) = cluster.dataplane()?;
    let (directory, counters) = (dataplane.directory().await?, dataplane.counters().await?);
    let maps = MapReader::new(options);
    let (numbers, names): (Vec<u16>, Vec<&str>) = directory.services().unzip();
    let counted = maps.services(&numbers)?;
    let services = names.into_iter().zip(counted).map(|(name, (packets, bytes))| Counter {
        name: name.to_owned(),
        packets,
        bytes,
    });
    let tasks = maps.tasks().await?;
    let tasks = tasks.into_iter().map(|carried| {
        let Carried { task_id, interface, received, sent } = carried;
        let task = directory.task_of(&task_id).map(place);
        TaskTraffic {
            task: Some(task.unwrap_or_else(|| TaskPlace { task_id, ..TaskPlace::default() })),
            interface: format!("eth{interface}"),
            received_packets: received.0,
            received_bytes: received.1,
            sent_packets: sent.0,
            sent_bytes: sent.1,
        }
    });
    let reasons = Reason::ALL.iter().filter_map(|reason| {
        let counted = counters.get(reason.name())?;
        Some(reason_count(*reason, *counted))
    });
    Ok(TrafficResponse {
        services: services.collect(),
        tasks: tasks.collect(),
        reasons: reasons.collect(),
    })
}
