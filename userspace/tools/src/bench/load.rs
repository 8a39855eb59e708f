//! The measurements of `shoal bench`: which ones a workload has, and how each is taken.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::figures::{Figure, Sample};
use super::http::{Connection, Resource, TIMEOUT};
use super::meter::{Meter, Progress, Rate, repeat};
use super::udp;

/// Concurrent bulk transfers.
const STREAMS: u32 = 4;
/// What is sent to `shoal responder` over UDP.
pub const SMALL_DATAGRAM: [u8; 64] = [b' '; 64];

/// What the server understands.
#[derive(Clone, Debug)]
pub enum Workload {
    /// It is `shoal responder`, which also takes bulk transfers and datagrams.
    Responder,
    Http(Resource),
    /// Its protocol is not known, so it gets connections without data.
    Handshakes,
    /// It responds to this datagram.
    Datagram(Vec<u8>),
}

impl Workload {
    /// Its figures. The first is that of a steady load.
    pub const fn figures(&self) -> &'static [Figure] {
        use Figure::{Connections, Download, P50, P99, Packets, Requests, Upload};
        match self {
            Self::Responder => &[Requests, Connections, P50, P99, Download, Upload, Packets],
            Self::Http(_) => &[Requests, Connections, P50, P99],
            Self::Handshakes => &[Figure::Handshakes, Figure::HandshakeP50],
            Self::Datagram(_) => &[Figure::Responses],
        }
    }
}

/// Where the load of a path goes.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    pub address: SocketAddr,
    /// The responder's UDP port, if it has responded there.
    pub udp: Option<SocketAddr>,
}

/// How hard and how long.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Of one measurement.
    pub duration: Duration,
    pub connections: u32,
}

impl Load {
    /// How long a round takes at most, if the server responds at all.
    pub fn longest_round(self) -> Duration {
        6 * (self.duration + TIMEOUT)
    }

    /// Takes each measurement of the workload once.
    pub fn round(self, workload: &Workload, target: Target) -> Sample {
        let (mut sample, server) = (Sample::default(), target.address);
        match workload {
            Workload::Responder => {
                self.http(server, &Resource::root(), &mut sample);
                if let Some(server) = target.udp {
                    let responses = self.datagrams(server, &SMALL_DATAGRAM, None, &mut sample);
                    sample.set(Figure::Packets, 2.0 * responses);
                }
                self.bulk(server, &mut sample);
            }
            Workload::Http(resource) => self.http(server, resource, &mut sample),
            Workload::Handshakes => {
                record(&mut sample, Figure::Handshakes, self.handshakes(server, None));
                match self.percentiles(|| timed(|| handshake(server))) {
                    Ok([p50, _]) => sample.set(Figure::HandshakeP50, p50),
                    Err(_) => sample.failed += 1,
                }
            }
            Workload::Datagram(request) => {
                let responses = self.datagrams(server, request, None, &mut sample);
                sample.set(Figure::Responses, responses);
                sample.failed += u64::from(responses <= 0.0);
            }
        }
        sample
    }

    /// Keeps up the workload's first measurement until it is stopped. Returns the failures.
    pub fn steady(self, workload: &Workload, server: SocketAddr, progress: &Progress) -> u64 {
        let progress = Some(progress);
        match workload {
            Workload::Responder => self.requests(server, &Resource::root(), progress).failed,
            Workload::Http(resource) => self.requests(server, resource, progress).failed,
            Workload::Handshakes => self.handshakes(server, progress).failed,
            Workload::Datagram(request) => {
                let mut sample = Sample::default();
                self.datagrams(server, request, progress, &mut sample);
                sample.failed
            }
        }
    }

    fn http(self, server: SocketAddr, resource: &Resource, sample: &mut Sample) {
        record(sample, Figure::Requests, self.requests(server, resource, None));
        let request = resource.request(server, "close");
        let connections = repeat(self.connections, self.duration, None, |meter| {
            let mut connection = Connection::open(server)?;
            if connection.exchange(&request)?.success()?.closes {
                connection.await_close()?;
            }
            meter.add(1);
            Ok(())
        });
        record(sample, Figure::Connections, connections);
        let (request, mut open) = (resource.request(server, "keep-alive"), None);
        match self.percentiles(|| request_on(&mut open, server, &request)) {
            Ok([p50, p99]) => sample.figures.extend([(Figure::P50, p50), (Figure::P99, p99)]),
            Err(_) => sample.failed += 1,
        }
    }

    fn requests(self, server: SocketAddr, what: &Resource, progress: Option<&Progress>) -> Rate {
        let request = what.request(server, "keep-alive");
        repeat(self.connections, self.duration, progress, |meter| {
            let mut open = None;
            while meter.goes_on() {
                request_on(&mut open, server, &request)?;
                meter.add(1);
            }
            Ok(())
        })
    }

    fn bulk(self, server: SocketAddr, sample: &mut Sample) {
        for figure in [Figure::Download, Figure::Upload] {
            let bytes = repeat(STREAMS, self.duration, None, |meter| {
                let (connection, goes_on) = (Connection::open(server)?, || meter.goes_on());
                let bytes = match figure {
                    Figure::Download => connection.download(goes_on)?,
                    _ => connection.upload(goes_on)?,
                };
                meter.add(bytes);
                Ok(())
            });
            record(sample, figure, Rate { per_second: bytes.per_second * 8e-6, ..bytes });
        }
    }

    fn handshakes(self, server: SocketAddr, progress: Option<&Progress>) -> Rate {
        let work = |meter: &mut Meter<'_>| handshake(server).map(|()| meter.add(1));
        repeat(self.connections, self.duration, progress, work)
    }

    /// Returns the responses a second, and notes the losses in the sample.
    fn datagrams(
        self,
        server: SocketAddr,
        request: &[u8],
        progress: Option<&Progress>,
        sample: &mut Sample,
    ) -> f64 {
        let (sent, lost) = (AtomicU64::new(0), AtomicU64::new(0));
        let rate = repeat(self.connections.min(udp::FLOWS_MAX), self.duration, progress, |meter| {
            let flow = udp::flow(server, request, meter)?;
            sent.fetch_add(flow.sent, Relaxed);
            lost.fetch_add(flow.sent.saturating_sub(flow.received), Relaxed);
            Ok(())
        });
        (sample.datagrams, sample.lost) = (sent.into_inner(), lost.into_inner());
        sample.failed += rate.failed;
        rate.per_second
    }

    /// The median and the 99th percentile of the times that `step` returns, in microseconds.
    fn percentiles(self, mut step: impl FnMut() -> io::Result<Duration>) -> io::Result<[f64; 2]> {
        let (end, mut times) = (Instant::now() + self.duration, Vec::new());
        while times.is_empty() || Instant::now() < end {
            times.push(step()?);
        }
        times.sort_unstable();
        Ok([50, 99].map(|percent| times[times.len() * percent / 100].as_secs_f64() * 1e6))
    }
}

fn record(sample: &mut Sample, figure: Figure, rate: Rate) {
    sample.set(figure, rate.per_second);
    sample.failed += rate.failed;
}

fn timed(work: impl FnOnce() -> io::Result<()>) -> io::Result<Duration> {
    let start = Instant::now();
    work().map(|()| start.elapsed())
}

/// Times a request on the open connection, which is replaced whenever the server closes it.
fn request_on(
    open: &mut Option<Connection>,
    server: SocketAddr,
    request: &str,
) -> io::Result<Duration> {
    let mut connection = open.take().map_or_else(|| Connection::open(server), Ok)?;
    let start = Instant::now();
    let head = connection.exchange(request)?.success()?;
    let time = start.elapsed();
    if head.closes {
        connection.await_close()?;
    } else {
        *open = Some(connection);
    }
    Ok(time)
}

/// Connects, and resets the connection: an orderly close would hold a port for a minute.
pub fn handshake(server: SocketAddr) -> io::Result<()> {
    let stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
    socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO))
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    #[test]
    fn only_datagrams_without_a_response_are_lost() {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let target = Target { address: server.local_addr().unwrap(), udp: None };
        std::thread::spawn(move || {
            for number in 0..u64::MAX {
                let (_, client) = server.recv_from(&mut [0; 8]).unwrap();
                if number != 1 && number != 2 {
                    server.send_to(b"pong", client).unwrap();
                }
            }
        });
        let load = Load { duration: Duration::from_millis(500), connections: 1 };
        let sample = load.round(&Workload::Datagram(b"ping".into()), target);
        assert_eq!((sample.lost, sample.failed), (2, 0), "{sample:?}");
        assert!(sample.figures[&Figure::Responses] > 0.0, "{sample:?}");
    }
}
