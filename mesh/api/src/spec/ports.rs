//! Published ports one by one, and many in a row as one entry.
//!
//! A telephone server publishes ten thousand ports. With an entry for each, its spec would be too
//! large, and every task has a copy of the ports.

use std::net::{IpAddr, Ipv6Addr};

use crate::{EndpointSpec, IpAddress, PortConfig, ServiceSpec};

/// So many ports in a row become one entry. Fewer stay apart, because clients and nodes of releases
/// before 0.2 read only the first port of a range.
const ROW_MIN: usize = 256;

/// More ports than there are is a wrong number.
const PORTS: u32 = 1 << 16;

impl From<IpAddr> for IpAddress {
    fn from(ip: IpAddr) -> Self {
        let wide = match ip {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        let bits = wide.to_bits();
        let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).expect("it is masked");
        Self { high: half(bits >> 64), low: half(bits) }
    }
}

impl From<IpAddress> for IpAddr {
    fn from(IpAddress { high, low }: IpAddress) -> Self {
        Ipv6Addr::from_bits(u128::from(high) << 64 | u128::from(low)).to_canonical()
    }
}

impl PortConfig {
    /// The only address on which it is published.
    #[must_use]
    pub fn ip(&self) -> Option<IpAddr> {
        self.host_ip.map(IpAddr::from)
    }

    /// What only one service can publish: protocol, port and address.
    #[must_use]
    pub fn key(&self) -> (i32, u32, Option<IpAddr>) {
        (self.protocol, self.published_port, self.ip())
    }

    /// Whether both differ in their addresses at most.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        *self == Self { host_ip: self.host_ip, ..*other }
    }

    /// How many ports the entry has.
    #[must_use]
    pub fn ports(&self) -> u32 {
        self.count.clamp(1, PORTS)
    }

    /// An entry for each of its ports.
    pub fn each(self) -> impl Iterator<Item = Self> {
        (0..self.ports()).map(move |nth| self.nth(nth))
    }

    /// The port that comes so many after the first.
    fn nth(self, nth: u32) -> Self {
        let published_port = match self.published_port {
            0 => 0,
            first => first.saturating_add(nth),
        };
        Self { target_port: self.target_port.saturating_add(nth), published_port, count: 0, ..self }
    }

    /// Whether it is published as this port, whatever its protocol.
    #[must_use]
    pub fn is_published_as(&self, port: u32) -> bool {
        self.published_port != 0
            && port.checked_sub(self.published_port).is_some_and(|nth| nth < self.ports())
    }

    /// What is left of it, in order, when another has its published ports.
    pub fn without(self, other: &Self) -> impl Iterator<Item = Self> {
        let end = |port: &Self| port.published_port.saturating_add(port.ports());
        let (first, last) = (self.published_port, end(&self));
        let (from, to) = match (self.protocol, self.host_ip) == (other.protocol, other.host_ip) {
            true => (other.published_port.clamp(first, last), end(other).clamp(first, last)),
            false => (last, last),
        };
        let part = move |from: u32, to: u32| {
            let count = if to - from == 1 { 0 } else { to - from };
            (from < to).then(|| Self { count, ..self.nth(from - first) })
        };
        // Without anything in common, the first part is the whole.
        let (from, to) = if from < to { (from, to) } else { (last, last) };
        part(first, from).into_iter().chain(part(to, last))
    }

    /// Whether the other is the next port, on both sides.
    fn is_before(&self, other: &Self) -> bool {
        self.published_port != 0
            && other.published_port != 0
            && self.nth(self.ports()) == other.nth(0)
    }
}

impl EndpointSpec {
    /// The name that the user gave a single port, whose published port the cluster may have chosen.
    #[must_use]
    pub fn port_name(&self, port: PortConfig) -> &str {
        let mut asked = [port, PortConfig { published_port: 0, ..port }].into_iter();
        asked.find_map(|port| self.port_names.get(&name_key(port))).map_or("", String::as_str)
    }

    /// Adds a single port with its name, which may be empty.
    pub fn push_port(&mut self, port: PortConfig, name: &str) {
        if !name.is_empty() {
            self.port_names.insert(name_key(port), name.to_owned());
        }
        self.ports.push(port);
    }
}

fn name_key(port: PortConfig) -> String {
    format!("{}:{}/{}", port.published_port, port.target_port, port.protocol().word())
}

impl ServiceSpec {
    /// Makes one entry of many published ports in a row, in whatever order they are given.
    pub fn join_ports(&mut self) {
        let ports = self.endpoint.iter_mut().map(|endpoint| &mut endpoint.ports);
        for ports in ports.filter(|ports| ports.len() >= ROW_MIN) {
            let joined = joined(ports);
            if joined.len() < ports.len() {
                *ports = joined;
            }
        }
    }
}

/// All ports, each with an entry of its own.
pub fn single_ports(ports: &[PortConfig]) -> impl Iterator<Item = PortConfig> {
    ports.iter().flat_map(|port| port.each())
}

fn joined(ports: &[PortConfig]) -> Vec<PortConfig> {
    let mut ports = ports.to_vec();
    ports.sort_by_key(|it| (it.protocol, it.publish_mode, it.ip(), it.published_port));
    let rows = ports.chunk_by(PortConfig::is_before);
    let join = |row: &[PortConfig]| match row {
        [first, .., _] if row.len() >= ROW_MIN => {
            let count = row.iter().map(PortConfig::ports).fold(0, u32::saturating_add);
            vec![PortConfig { count, ..*first }]
        }
        few => few.to_vec(),
    };
    rows.flat_map(join).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EndpointSpec, Protocol};

    fn range(published_port: u32, target_port: u32, count: u32) -> PortConfig {
        PortConfig { published_port, target_port, count, ..PortConfig::default() }
    }

    fn join(ports: Vec<PortConfig>) -> Vec<PortConfig> {
        let endpoint = Some(EndpointSpec { ports, ..EndpointSpec::default() });
        let mut spec = ServiceSpec { endpoint, ..ServiceSpec::default() };
        spec.join_ports();
        spec.endpoint.unwrap().ports
    }

    #[test]
    fn ten_thousand_ports_in_a_row_are_one_entry_and_come_apart_again() {
        let row = range(10_000, 20_000, 10_001);
        let singles: Vec<_> = row.each().collect();
        assert_eq!(singles.len(), 10_001);
        assert_eq!(singles[10_000], range(20_000, 30_000, 0));
        assert_eq!(join(singles.clone()), [row]);
        assert_eq!(single_ports(&[row]).collect::<Vec<_>>(), singles);
    }

    #[test]
    fn few_ports_and_those_not_in_a_row_stay_apart() {
        let few: Vec<_> = range(8000, 80, 255).each().collect();
        assert_eq!(join(few.clone()), few);
        let to_one: Vec<_> = (1..=1000).map(|port| range(port, 80, 0)).collect();
        assert_eq!(join(to_one.clone()), to_one);
        let chosen = vec![range(0, 80, 0); 1000];
        assert_eq!(join(chosen.clone()), chosen);
        let mixed = range(8000, 80, 300).each().chain([range(7000, 90, 0)]).collect();
        assert_eq!(join(mixed), [range(7000, 90, 0), range(8000, 80, 300)]);
    }

    #[test]
    fn a_range_gives_up_what_another_entry_takes() {
        let check = |other: PortConfig, left: &[PortConfig]| {
            let got: Vec<_> = range(100, 200, 10).without(&other).collect();
            assert_eq!(got, left, "{other:?}");
        };
        check(range(104, 1, 0), &[range(100, 200, 4), range(105, 205, 5)]);
        check(range(90, 1, 11), &[range(101, 201, 9)]);
        check(range(108, 1, 9), &[range(100, 200, 8)]);
        check(range(1, 1, 1000), &[]);
        check(range(101, 1, 9), &[range(100, 200, 0)]);
        for apart in [range(110, 1, 5), range(99, 1, 0)] {
            check(apart, &[range(100, 200, 10)]);
        }
        let udp = PortConfig { protocol: Protocol::Udp.into(), ..range(104, 1, 0) };
        check(udp, &[range(100, 200, 10)]);
    }

    #[test]
    fn a_range_is_published_as_each_of_its_ports() {
        let range = range(100, 200, 10);
        assert_eq!(
            [99, 100, 109, 110].map(|port| range.is_published_as(port)),
            [false, true, true, false]
        );
    }
}
