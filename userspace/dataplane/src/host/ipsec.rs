//! Reads the host's IPsec policies, and tells when they change.

use std::io;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink_packet_xfrm::policy::{DelGetMessage, ModifyMessage};
use netlink_packet_xfrm::{
    AF_INET, Address, XFRM_POLICY_ALLOW, XFRM_POLICY_IN, XFRM_POLICY_OUT, XFRMNLGRP_EXPIRE,
    XFRMNLGRP_POLICY, XfrmAttrs, XfrmMessage,
};
use rtnetlink::packet_core::NLM_F_DUMP;
use rtnetlink::sys::protocols::NETLINK_XFRM;
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, Socket, SocketAddr, TokioSocket};
use shoal_routing::ipsec::Policy;

use crate::host::netlink::exchange;

/// The outbound and the inbound policies that apply to packets on ordinary interfaces.
pub(crate) fn policies() -> io::Result<[Vec<Policy>; 2]> {
    let Some(socket) = if_supported(Socket::new(NETLINK_XFRM))? else { return Ok(<_>::default()) };
    socket.connect(&SocketAddr::new(0, 0))?;
    let all = exchange(&socket, XfrmMessage::GetPolicy(DelGetMessage::default()), NLM_F_DUMP)?;
    Ok([XFRM_POLICY_OUT, XFRM_POLICY_IN].map(|direction| {
        let of_direction = |message: &XfrmMessage| match message {
            XfrmMessage::AddPolicy(it) if it.user_policy_info.direction == direction => policy(it),
            _ => None,
        };
        all.iter().filter_map(of_direction).collect()
    }))
}

fn policy(ModifyMessage { user_policy_info: info, nlas }: &ModifyMessage) -> Option<Policy> {
    let (mut mark, mut allows_cleartext) = ([0; 2], info.action == XFRM_POLICY_ALLOW);
    for attribute in nlas {
        match attribute {
            // It applies only to what is routed into an XFRM interface, which is an uplink itself.
            XfrmAttrs::IfId(1..) => return None,
            XfrmAttrs::Mark(it) => mark = [it.value, it.mask],
            XfrmAttrs::Template(templates) => allows_cleartext &= templates.is_empty(),
            _ => {}
        }
    }
    let selector = &info.selector;
    let network = |address: Address, prefix| {
        let address: IpAddr = match selector.family {
            AF_INET => address.to_ipv4().into(),
            _ => address.to_ipv6().into(),
        };
        IpNetwork::new(address, prefix).ok()
    };
    Some(Policy {
        source: network(selector.saddr, selector.prefixlen_s)?,
        destination: network(selector.daddr, selector.prefixlen_d)?,
        protocol: selector.proto,
        ports: [selector.sport, selector.dport],
        port_masks: [selector.sport_mask, selector.dport_mask],
        mark,
        interface: selector.ifindex.cast_unsigned(),
        priority: info.priority,
        allows_cleartext,
    })
}

/// The packets that the kernel has dropped because a policy had no security association.
pub(crate) fn dropped_without_keys() -> Option<u64> {
    let counters = std::fs::read_to_string("/proc/thread-self/net/xfrm_stat").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("XfrmOutNoStates")?.trim().parse().ok())
}

/// The kernel's reports about policies.
pub(crate) struct Changes(Option<TokioSocket>);

impl Changes {
    pub(crate) fn subscribe() -> io::Result<Self> {
        let mut reports = if_supported(TokioSocket::new(NETLINK_XFRM))?;
        if let Some(socket) = reports.as_mut().map(TokioSocket::socket_mut) {
            socket.bind_auto()?;
            socket.add_membership(XFRMNLGRP_POLICY)?;
            socket.add_membership(XFRMNLGRP_EXPIRE)?;
        }
        Ok(Self(reports))
    }

    /// Waits for a report, and takes all that have arrived with it.
    pub(crate) async fn next(&mut self) -> io::Result<()> {
        let Some(reports) = &mut self.0 else { return std::future::pending().await };
        match reports.recv_from_full().await {
            Err(error) if error.raw_os_error() != Some(libc::ENOBUFS) => return Err(error),
            _ => while reports.socket_ref().recv_from_full().is_ok() {},
        }
        Ok(())
    }
}

/// `None` on a kernel without IPsec.
fn if_supported<S>(socket: io::Result<S>) -> io::Result<Option<S>> {
    match socket {
        Err(error) if error.raw_os_error() == Some(libc::EPROTONOSUPPORT) => Ok(None),
        socket => socket.map(Some),
    }
}
