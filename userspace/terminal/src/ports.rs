//! Published ports as the column PORTS shows them.

use std::net::IpAddr;

use shoal_api::{PortConfig, single_ports};

/// `*:8080->80/tcp, *:9000->90/udp`: what every node answers on, as `service ls` shows it.
pub fn show_ingress(ports: &[PortConfig]) -> String {
    let ingress: Vec<PortConfig> = ports.iter().filter(|port| !port.is_host()).copied().collect();
    show(&ingress)
}

/// The address of a port, and its protocol.
type Listener = (Option<IpAddr>, &'static str);

/// Ports with neighbours in one range: each published port to its own target, or all to one.
pub fn show(ports: &[PortConfig]) -> String {
    let port = |port: PortConfig| {
        ((port.ip(), port.protocol().word()), port.published_port, port.target_port)
    };
    let mut ports: Vec<_> = single_ports(ports).map(port).collect();
    ports.sort_unstable();
    let mut ranges: Vec<(Listener, [u32; 2], [u32; 2])> = Vec::new();
    for (protocol, published, target) in ports {
        match ranges.last_mut() {
            Some((last, [from, to], [first, into]))
                if *last == protocol
                    && *to + 1 == published
                    && (*into + 1 == target && (*first != *into || from == to)
                        || *into == target && first == into) =>
            {
                (*to, *into) = (published, target);
            }
            _ => ranges.push((protocol, [published; 2], [target; 2])),
        }
    }
    let side = |[first, last]: [u32; 2]| match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    };
    let show = |&((ip, protocol), published, target): &(Listener, [u32; 2], [u32; 2])| {
        let ip = match ip {
            None => "*".to_owned(),
            Some(IpAddr::V4(ip)) => ip.to_string(),
            Some(IpAddr::V6(ip)) => format!("[{ip}]"),
        };
        format!("{ip}:{}->{}/{protocol}", side(published), side(target))
    };
    ranges.iter().map(show).collect::<Vec<_>>().join(", ")
}

/// `*:8080->80/tcp,*:9000->90/udp`: what a task's own node answers on, as `service ps` shows it.
pub fn show_host(ports: &[PortConfig]) -> String {
    let known = ports.iter().filter(|port| port.is_host() && port.published_port != 0);
    known.map(|port| show(std::slice::from_ref(port))).collect::<Vec<_>>().join(",")
}
