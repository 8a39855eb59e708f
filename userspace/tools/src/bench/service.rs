//! Plans a run against a user's service: its port, the nodes to connect to, and what it speaks.
//!
//! It only reads from the cluster.

use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result, bail, ensure};
use shoal_api::{Node, NodeState, PortConfig, Protocol, Service, TaskState, single_ports};
use shoal_client::Client;
use shoal_docker_model::resolve::resolve;

use super::args::{Args, Port};
use super::http::{Connection, Head, Resource};
use super::load::{self, Load, Target, Workload};
use super::meter::apart;
use super::run::{Kind, Run, address_of};
use super::udp;

/// Nodes with tasks that are watched and listed.
const SERVERS_MAX: usize = 8;
/// Ports that an error lists.
const LISTED_MAX: usize = 8;
/// Bytes of the longest datagram.
const DATAGRAM_MAX: usize = 65_507;

/// Finds the paths to the service, and checks that it responds on each.
pub async fn plan(
    client: &Client,
    word: &str,
    nodes: &[Node],
    own: &Node,
    load: Load,
    args: &Args,
) -> Result<Run> {
    let service: &Service = &client.resolve(word).await?;
    let name = service.name();
    let mut tasks = client.tasks_of(&[&service.id], &[]).await?;
    tasks.retain(|it| it.state() == TaskState::Running && it.desired_state() == TaskState::Running);
    // This node comes last: as client and server in one, it would measure its CPUs.
    let mut ready: Vec<&Node> = nodes.iter().filter(|it| it.state() == NodeState::Ready).collect();
    ready.sort_by_key(|node| (node.id == own.id, node.hostname()));
    let task_on = |node: &Node| tasks.iter().find(|task| task.node_id == node.id);
    let (mut servers, others): (Vec<&Node>, Vec<&Node>) =
        ready.iter().partition(|node| task_on(node).is_some());
    let named = |word: &Option<String>| word.as_ref().map(|word| resolve(word, nodes)).transpose();
    let (node, via) = (named(&args.node)?, named(&args.via)?);
    let see = format!("see `shoal service ps {name}`");
    let server = node.or_else(|| servers.first().copied());
    let server = server.with_context(|| format!("service {name} has no running task: {see}"))?;
    let task = task_on(server)
        .with_context(|| format!("node {} runs no task of {name}: {see}", server.hostname()))?;
    if let Some(via) = via {
        let host = via.hostname();
        ensure!(via.state() == NodeState::Ready, "node {host} is not ready");
        ensure!(task_on(via).is_none(), "--via needs a node without a task, unlike {host}: {see}");
    }
    // Only the task knows a port that the scheduler chose for host mode.
    let of_mesh = service.ports.iter().filter(|it| !it.is_host());
    let ports: Vec<_> =
        of_mesh.chain(task.ports.iter().filter(|it| it.is_host())).copied().collect();
    let port = choose_port(name, &ports, args)?;
    let number = u16::try_from(port.published_port)?;
    let kind_of = |node: &Node| task_on(node).map_or(Kind::Forwarded, |_| Kind::Local);
    let entries = if port.is_host() {
        ensure!(via.is_none(), "no node forwards a port in host mode: leave out --via");
        servers.clear();
        vec![(Kind::HostPort, server, address_of(server)?)]
    } else if let Some(ip) = port.ip() {
        ensure!(
            node.or(via).is_none(),
            "port {number} is published only on {ip}: leave out --node and --via"
        );
        let holder = holder_of(ip, own, &ready).with_context(|| {
            format!(
                "port {number} is published only on {ip}, and bench connects only to the nodes' \
                 data path addresses: publish a port on all addresses, and pass it with --port"
            )
        })?;
        vec![(kind_of(holder), holder, ip)]
    } else {
        let entry = |node| anyhow::Ok((kind_of(node), node, address_of(node)?));
        let via = via.or_else(|| others.first().copied());
        [server].into_iter().chain(via).map(entry).collect::<Result<_>>()?
    };

    let mut notes = notes_on(service, servers.len());
    let datagram = read_datagram(name, port, args)?;
    for (_, node, ip) in &entries {
        let (address, datagram) = (SocketAddr::new(*ip, number), datagram.clone());
        reach(address, datagram).await?.with_context(|| {
            let cause = match port.protocol() {
                Protocol::Tcp => "that its tasks listen",
                Protocol::Udp => "that it responds to the request in --datagram",
            };
            format!(
                "service {name} does not respond at {address} on {}. Check {cause}, that its \
                 --allow-from and --deny-from admit this host, and see `shoal network doctor`",
                node.hostname()
            )
        })?;
    }
    let workload = match datagram {
        Some(datagram) => Workload::Datagram(datagram),
        None if args.no_http => Workload::Handshakes,
        None => try_http(SocketAddr::new(entries[0].2, number), args, &mut notes).await?,
    };
    servers.retain(|node| node.id != server.id);
    servers.insert(0, server);
    servers.truncate(SERVERS_MAX);
    let mut run = Run { notes, has_baseline: true, ..Run::new(workload, load, own, &servers) };
    for (kind, node, ip) in entries {
        run.add_path(kind, node, Target { address: SocketAddr::new(ip, number), udp: None });
    }
    Ok(run)
}

/// The node that this host reaches at an address.
fn holder_of<'n>(ip: IpAddr, own: &'n Node, nodes: &[&'n Node]) -> Option<&'n Node> {
    let has_it = |node: &&Node| address_of(node).is_ok_and(|it| it == ip);
    if ip.is_loopback() { Some(own) } else { nodes.iter().copied().find(has_it) }
}

/// The port that the flags name, or the only one that they leave.
fn choose_port(name: &str, ports: &[PortConfig], args: &Args) -> Result<PortConfig> {
    let named = |port: &PortConfig| {
        let number = u16::try_from(port.published_port).unwrap_or_default();
        Port { number, protocol: Some(port.protocol()) }
    };
    let mut all: Vec<_> = single_ports(ports).collect();
    // Of one port on several addresses, the entry for all addresses stays.
    all.sort_by_key(|it| (it.published_port, it.protocol, it.ip()));
    all.dedup_by_key(|it| named(it));
    ensure!(
        !all.is_empty(),
        "service {name} publishes no port, so this host cannot reach it: publish one with \
         `shoal service update --publish-add PORT {name}`, or leave out --service"
    );
    let fits = |port: &&PortConfig| {
        args.port.is_none_or(|wanted| {
            wanted.number == named(port).number
                && wanted.protocol.is_none_or(|it| it == port.protocol())
        })
    };
    let fitting: Vec<_> = all.iter().filter(fits).collect();
    let mut list: Vec<_> = all.iter().take(LISTED_MAX).map(|it| named(it).to_string()).collect();
    list.extend((all.len() > LISTED_MAX).then(|| "and more".to_owned()));
    let list = list.join(", ");
    match (&fitting[..], args.port) {
        ([only], _) => Ok(**only),
        ([tcp, udp], _) if tcp.published_port == udp.published_port => {
            Ok(if args.datagram.is_some() { **udp } else { **tcp })
        }
        (_, Some(wanted)) => {
            bail!("service {name} does not publish port {wanted}: pass --port with one of {list}")
        }
        (_, None) => {
            bail!("service {name} publishes several ports: pass --port with one of {list}")
        }
    }
}

/// The request for a UDP port. A TCP port has none.
fn read_datagram(name: &str, port: PortConfig, args: &Args) -> Result<Option<Vec<u8>>> {
    let number = port.published_port;
    let file = match (port.protocol(), &args.datagram) {
        (Protocol::Tcp, None) => return Ok(None),
        (Protocol::Tcp, Some(_)) => {
            bail!("port {number} of {name} is a TCP port: leave out --datagram, or see --port")
        }
        (Protocol::Udp, None) => bail!(
            "port {number} of {name} is a UDP port, and only a valid request gets a response \
             there: write one to a file, and pass it with --datagram"
        ),
        (Protocol::Udp, Some(file)) => file,
    };
    let mut bytes = Vec::new();
    std::fs::File::open(file)
        .and_then(|it| it.take(DATAGRAM_MAX as u64 + 1).read_to_end(&mut bytes))
        .with_context(|| format!("cannot read {}", file.display()))?;
    ensure!(bytes.len() <= DATAGRAM_MAX, "--datagram takes at most {DATAGRAM_MAX} bytes");
    Ok(Some(bytes))
}

async fn reach(address: SocketAddr, datagram: Option<Vec<u8>>) -> Result<io::Result<()>> {
    apart(move || match datagram {
        Some(request) => udp::ask(address, &request).map(drop),
        None => load::handshake(address),
    })
    .await
}

/// Tries a request. If that fails and the user has not asked for HTTP, handshakes remain.
async fn try_http(address: SocketAddr, args: &Args, notes: &mut Vec<String>) -> Result<Workload> {
    let path = args.http_path.clone().unwrap_or_else(|| Resource::root().path);
    let resource = Resource { path, host: args.http_host.clone() };
    let request = resource.request(address, "keep-alive");
    let is_asked_for = args.http_path.is_some() || args.http_host.is_some();
    let probe = move || {
        // This one has no Host header, which Redis would log as an attack.
        if !is_asked_for {
            Connection::open(address)?.exchange("GET / HTTP/1.0\r\n\r\n")?;
        }
        Connection::open(address)?.exchange(&request)
    };
    let response = apart(probe).await?;
    let (cause, remedy) = match response {
        Ok(Head { status: ..400, closes, .. }) => {
            let note = "The service closes each connection, so REQUESTS/S includes a handshake \
                        for each request.";
            notes.extend(closes.then(|| note.to_owned()));
            return Ok(Workload::Http(resource));
        }
        Ok(Head { status, .. }) => (
            format!("responds to GET with the status {status}"),
            "Pass --http-path or --http-host for a request that succeeds without TLS",
        ),
        Err(_) => (
            "gives no complete response to a plain HTTP request".to_owned(),
            "Pass --no-http to send it no request",
        ),
    };
    ensure!(!is_asked_for, "the service {cause}. {remedy}");
    notes.push(format!("The service {cause}, so only TCP handshakes are measured. {remedy}."));
    Ok(Workload::Handshakes)
}

/// What in the service's settings and placement bears on the figures.
fn notes_on(service: &Service, servers: usize) -> Vec<String> {
    let spec = service.spec.clone().unwrap_or_default();
    let endpoint = spec.endpoint.unwrap_or_default();
    let mut notes = Vec::new();
    if servers > 1 {
        notes.push(format!(
            "The service has tasks on {servers} nodes, so every path may lead to any of them, and \
             each serves only a part of the requests."
        ));
    }
    if servers > SERVERS_MAX {
        notes.push(format!("Only {SERVERS_MAX} of those nodes are listed."));
    }
    if endpoint.rate_limit != 0 || endpoint.client_rate_limit != 0 {
        notes.push("The service has a rate limit, which applies to this load, too.".to_owned());
    }
    if spec.autoscale.is_some() {
        notes.push("The service is autoscaled, so this load may add tasks.".to_owned());
    }
    notes
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::TcpListener;

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Bench {
        #[command(flatten)]
        args: Args,
    }

    fn chosen(ports: &[(u32, Protocol, u32)], flags: &str) -> String {
        let port = |&(published_port, protocol, count): &(u32, Protocol, u32)| PortConfig {
            published_port,
            protocol: protocol.into(),
            count,
            ..PortConfig::default()
        };
        let words = ["bench", "--service=web"].into_iter().chain(flags.split_whitespace());
        let ports: Vec<_> = ports.iter().map(port).collect();
        match choose_port("web", &ports, &Bench::parse_from(words).args) {
            Ok(port) => format!("{} {:?}", port.published_port, port.protocol()),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_port_is_chosen_only_if_the_flags_leave_one() {
        let dns = [(53, Protocol::Udp, 0), (53, Protocol::Tcp, 0)];
        assert_eq!(chosen(&dns[..1], ""), "53 Udp");
        assert_eq!(chosen(&dns, ""), "53 Tcp");
        assert_eq!(chosen(&dns, "--datagram=query"), "53 Udp");
        assert_eq!(chosen(&dns, "--port=53/udp"), "53 Udp");
        assert!(chosen(&dns, "--port=80").ends_with("80: pass --port with one of 53/tcp, 53/udp"));
        let range = [(8000, Protocol::Tcp, 100)];
        assert_eq!(chosen(&range, "--port=8050"), "8050 Tcp");
        assert!(chosen(&range, "").ends_with("8006/tcp, 8007/tcp, and more"));
        assert!(chosen(&[], "").contains("--publish-add"));
    }

    #[tokio::test]
    async fn a_server_of_another_protocol_gets_one_line_and_then_only_handshakes() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = std::thread::spawn(move || {
            let (mut stream, mut heard) = (listener.accept().unwrap().0, String::new());
            stream.write_all(b"-ERR unknown command\r\n").unwrap();
            stream.read_to_string(&mut heard).unwrap();
            heard
        });
        let (args, mut notes) = (Bench::parse_from(["bench", "--service=db"]).args, Vec::new());
        let workload = try_http(address, &args, &mut notes).await.unwrap();
        assert!(matches!(workload, Workload::Handshakes), "{workload:?}");
        assert!(notes[0].contains("only TCP handshakes are measured"), "{notes:?}");
        assert_eq!(server.join().unwrap(), "GET / HTTP/1.0\r\n\r\n");
    }
}
