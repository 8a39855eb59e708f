//! The MTUs of a task's interface: what it sends must fit the underlay with all headers around it.

use shoal_datapath::abi::{OVERHEAD, OVERHEAD_IPV6};
use shoal_routing::driver::{EGRESS_ADDRESS, TaskLink};
use shoal_routing::encryption::TaskPaths;

/// Linux turns IPv6 off on an interface with a smaller MTU.
pub(crate) const IPV6_MIN: u32 = 1_280;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mtus {
    /// Of a new veth. Its host's side keeps it, for connections that began before encryption.
    pub(crate) host: u32,
    /// Of the task's side, if that follows encryption.
    pub(crate) task: Option<u32>,
    /// Of the task's IPv4 route, where that is less.
    pub(crate) ipv4_route: Option<u32>,
}

impl Mtus {
    /// * `carried` - the uplink's MTU.
    /// * `is_ipv4` - whether the nodes' addresses are.
    pub(crate) fn of(
        link: &TaskLink,
        carried: u32,
        is_ipv4: bool,
        paths: Option<TaskPaths>,
    ) -> Self {
        // A link that is only for egress sends nothing to other nodes.
        let vni = (link.address != EGRESS_ADDRESS).then_some(link.vni);
        Self::on(vni, link.mtu, (carried, is_ipv4), paths)
    }

    /// The same by a network's VNI and MTU.
    pub(crate) fn on(
        vni: Option<u32>,
        mtu: Option<u32>,
        (carried, is_ipv4): (u32, bool),
        paths: Option<TaskPaths>,
    ) -> Self {
        let underlay = mtu.map_or(carried, |mtu| mtu.min(carried));
        let clear = underlay.saturating_sub(if is_ipv4 { OVERHEAD } else { OVERHEAD_IPV6 });
        // Over Tailscale's 1,280 bytes the task would have no IPv6. Its longest packets cross in
        // two fragments instead, unless the network's own MTU says that the path drops those.
        let keeps_ipv6 = is_ipv4 && mtu.is_none() && (clear + 1..=carried).contains(&IPV6_MIN);
        let host = if keeps_ipv6 { IPV6_MIN } else { clear };
        let path = paths.zip(vni).and_then(|(paths, vni)| paths.of(vni));
        let fitting = path.map_or(clear, |path| path.inner_mtu(underlay).saturating_sub(OVERHEAD));
        let task = fitting.max(host.min(IPV6_MIN));
        Self { host, task: paths.map(|_| task), ipv4_route: (fitting < task).then_some(fitting) }
    }

    /// The largest packet of either family that fits.
    pub(crate) fn least(self) -> u32 {
        self.ipv4_route.or(self.task).unwrap_or(self.host)
    }
}

#[cfg(test)]
mod tests {
    use shoal_routing::encryption::{Encryption, EncryptionPhase, Path};

    use super::*;

    #[test]
    fn encryption_lowers_the_tasks_side_and_never_takes_its_ipv6() {
        let check = |vni, carried, phase, expected: (u32, Option<u32>, Option<u32>)| {
            let link = TaskLink {
                task_id: String::new(),
                interface: 0,
                vni,
                address: [10, 0, 0, 2].into(),
                prefix: 24,
                gateway: [10, 0, 0, 1].into(),
                mac: [2; 6],
                backend: 1,
                address6: None,
                mtu: None,
                egress: false,
                routes_by_source: false,
                published: Vec::new(),
            };
            let path = Some(Path { mtu: 1_500, overhead: 60 });
            let paths = Option::and_then(phase, |phase| {
                Encryption { step: 1, phase, path, ..Encryption::default() }.task_paths()
            });
            let Mtus { host, task, ipv4_route } = Mtus::of(&link, carried, true, paths);
            assert_eq!((host, task, ipv4_route), expected);
        };
        let (off, on) = (Some(EncryptionPhase::Off), Some(EncryptionPhase::Prepare));
        check(0, 1_500, None, (1_450, None, None));
        check(0, 1_280, None, (1_280, None, Some(1_230)));
        check(4_096, 1_500, off, (1_450, Some(1_450), None));
        check(0xe0_0000, 1_500, off, (1_450, Some(1_390), None));
        check(0, 9_000, on, (8_950, Some(1_390), None));
        check(0, 1_380, on, (1_330, Some(1_280), Some(1_270)));
    }
}
