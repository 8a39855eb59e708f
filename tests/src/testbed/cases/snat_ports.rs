//! Egress flows that leave by a spare port, or by a published one.

use shoal_datapath::abi::{
    ANY_IPV4, ANY_IPV6, ELSEWHERE, Frontend, Mark, NO_PREVIOUS_OWNERS, Published, SnatEntry,
    SnatFlow, SnatKey, VNI_INGRESS,
};
use shoal_datapath::wire::protocol::{Protocol, SYN, frontend_index};
use shoal_datapath::{Reason, SpareProbe, Verdict};

use super::super::{Case, Hook, world::*};
use super::bound::{FLOATER, both, float};
use super::error_about;
use super::snat::{
    OWN_PORT, SERVER, connection, flow, from_leaver, from_node, leaves, others, passes, port,
    returns, syn, to_leaver, to_node,
};

/// The node's only spare port.
const SPARE: u16 = 2_000;
/// A spare port that is not in the share of `LEAVER`.
const DENIED_SPARE: u16 = 2_004;
/// A UDP port of a service whose ring leads to another node.
const PUBLISHED: u16 = 5_353;

type Snat = (SnatKey, SnatEntry);

fn at(port: u16, (key, entry): Snat) -> Snat {
    (SnatKey { port: port.to_be(), ..key }, entry)
}

fn known(snat: Snat) -> impl FnOnce(&mut World) {
    move |world| {
        world.snat.extend([snat]);
        world.snat_ports.insert(SnatFlow::of(&snat.0, &snat.1), snat.0.port);
        world.marks.insert((Mark::Snat, port(snat)));
    }
}

fn answered((key, entry): Snat) -> Snat {
    (key, SnatEntry { answered: 1, ..entry })
}

pub fn cases() -> Vec<Case> {
    [spare(), privileged(), published(), from_a_floating_ip()].concat()
}

fn spare() -> Vec<Case> {
    let spare = at(SPARE, connection(0));
    let crowded = |world: &mut World| {
        world.snat.extend((0..5).map(|nth| others(connection(nth))));
        world.config.spare_ports = [SPARE, 1];
    };
    let statsd = |nth| flow(17, OWN_PORT, 8_125, nth);
    let metric = |packet: super::Packet, port| packet.udp_without_checksum(port, 8_125);
    // All candidates are taken by a task. The third has been silent longest, for so many seconds.
    let short = |name, task, oldest: u32| {
        Case::new(Hook::TaskTc, name, &metric(from_leaver(), OWN_PORT)).when(move |world| {
            for (nth, less) in [2, 1, 0, 1, 3].into_iter().enumerate() {
                let (key, entry) = statsd(nth);
                let (owner, seen) = (SnatEntry::owner(task, 7), NOW - oldest.saturating_sub(less));
                world.snat.insert(key, SnatEntry { owner, seen, ..entry });
            }
        })
    };
    let gives_way = |name, task, oldest| {
        short(name, task, oldest)
            .is(Verdict::neighbour(UPLINK), Reason::TaskLeft)
            .becomes(&metric(from_node(), port(statsd(2))))
            .translates(statsd(2))
    };
    let refused = |case: Case| {
        let ends = [LEAVER.into(), SERVER.into()];
        let error = error_about(&metric(from_leaver(), OWN_PORT), ends, (3, 3, 0));
        case.is(Verdict::peer(INTERFACE), Reason::TaskNoPort)
            .becomes(&error.between(LEAVER_MAC, GATEWAY_MAC))
    };
    vec![
        leaves("a connection whose candidates are taken gets a spare port", &syn())
            .when(crowded)
            .becomes(&from_node().tcp_with(SYN, SPARE, 443))
            .translates_apart(spare),
        leaves("a named uplink's default route goes before the host's", &syn())
            .routed_to(77)
            .when(|world| world.config.overruled = [77; 2])
            .becomes(&from_node().tcp_with(SYN, port(connection(0)), 443))
            .translates(connection(0)),
        leaves("a connection keeps its spare port", &from_leaver().tcp(OWN_PORT, 443))
            .when(known(spare))
            .becomes(&from_node().tcp(SPARE, 443)),
        leaves(
            "an evicted connection returns to its spare port",
            &from_leaver().tcp(OWN_PORT, 443),
        )
        .when(known(spare))
        .when(|world| world.snat.clear())
        .becomes(&from_node().tcp(SPARE, 443))
        .translates(spare),
        leaves("so does one whose record was evicted", &from_leaver().tcp(OWN_PORT, 443))
            .when(crowded)
            .when(move |world| world.snat.extend([spare]))
            .becomes(&from_node().tcp(SPARE, 443))
            .translates_apart(spare),
        leaves("a server of the host keeps its port", &syn())
            .when(crowded)
            .when(|world| {
                world.config.spare_ports = [SPARE - 1, 2];
                world.marks.insert((Mark::HostTcp, SPARE - 1));
                world.marks.insert((Mark::HostUdp, SPARE));
            })
            .becomes(&from_node().tcp_with(SYN, SPARE, 443))
            .translates_apart(spare),
        returns("an answer at a spare port reaches its task", &to_node().tcp(443, SPARE))
            .when(known(spare))
            .becomes(&to_leaver().tcp(443, OWN_PORT))
            .translates(answered(spare)),
        passes("the host's server at that port keeps its clients", &to_node().tcp(50_000, SPARE))
            .when(known(spare)),
        gives_way("in a shortage, a task's own oldest flow gives way", LEAVER_MAC, 3),
        gives_way("another task's does when no response can be due", TASK_MAC, 30),
        refused(short("but not before", TASK_MAC, 29)),
        refused(short("a task is denied an eighth of the spare ports", TASK_MAC, 0))
            .when(|world| world.config.spare_ports = [DENIED_SPARE, 1]),
        leaves("and gets the others", &metric(from_leaver(), OWN_PORT))
            .when(|world| world.snat.extend((0..5).map(|nth| others(statsd(nth)))))
            .when(|world| world.config.spare_ports = [DENIED_SPARE, 2])
            .becomes(&metric(from_node(), DENIED_SPARE + 1))
            .translates_apart(at(DENIED_SPARE + 1, statsd(0))),
    ]
}

fn privileged() -> Vec<Case> {
    let usual = flow(6, 777, 2_049, 0);
    let low = at(SpareProbe::of(&usual.0, &usual.1, PRIVILEGED_PORTS).next(), usual);
    let mount = from_leaver().tcp_with(SYN, 777, 2_049);
    let syslog = flow(17, 514, 514, 0);
    vec![
        leaves("a connection from a privileged port gets such a port", &mount)
            .becomes(&from_node().tcp_with(SYN, port(low), 2_049))
            .translates_apart(low),
        leaves("it finds that port without its record", &from_leaver().tcp(777, 2_049))
            .when(move |world| world.snat.extend([low]))
            .becomes(&from_node().tcp(port(low), 2_049))
            .translates_apart(low),
        leaves("it gets a usual port if the privileged ones are taken", &mount)
            .when(|world| world.marks.extend((512..600).map(|port| (Mark::HostTcp, port))))
            .becomes(&from_node().tcp_with(SYN, port(usual), 2_049))
            .translates(usual),
        leaves("a datagram from a privileged port gets a usual one", &from_leaver().udp(514, 514))
            .becomes(&from_node().udp(port(syslog), 514))
            .translates(syslog),
    ]
}

fn published() -> Vec<Case> {
    let usual = flow(17, OWN_PORT, 5_060, 0);
    let own = at(PUBLISHED, usual);
    let publish = move |world: &mut World| {
        world
            .published
            .insert(own.1.owner, Published { port: PUBLISHED.to_be(), ..<_>::default() });
    };
    let (hello, response) = (from_leaver().udp(OWN_PORT, 5_060), to_node().udp(5_060, PUBLISHED));
    vec![
        leaves("a datagram from a published port leaves from there", &hello)
            .when(publish)
            .becomes(&from_node().udp(PUBLISHED, 5_060))
            .translates_apart(own),
        leaves("unless another task has it towards that peer", &hello)
            .when(publish)
            .when(|world| world.snat.extend([others(own)]))
            .becomes(&from_node().udp(port(usual), 5_060))
            .translates(usual),
        leaves("or a process of the host has it", &hello)
            .when(publish)
            .when(|world| {
                let frontend = world.frontends.get_mut(&(Protocol::Udp, PUBLISHED));
                frontend.expect("it is published").flags = ANY_IPV4 | ANY_IPV6;
            })
            .becomes(&from_node().udp(port(usual), 5_060))
            .translates(usual),
        leaves("also before the port is served", &hello)
            .when(publish)
            .when(|world| world.marks.extend([(Mark::HostUdp, PUBLISHED)]))
            .becomes(&from_node().udp(port(usual), 5_060))
            .translates(usual),
        returns("the response at a published port reaches the task that asked", &response)
            .when(known(own))
            .becomes(&to_leaver().udp(5_060, OWN_PORT))
            .translates(answered(own)),
        Case::new(Hook::IngressXdp, "a response at a published port is left to TC", &response)
            .when(known(own))
            .is(Verdict::PASS, Reason::XdpForeign),
        Case::new(
            Hook::IngressTc,
            "its other clients go by the ring",
            &to_node().udp(9, PUBLISHED),
        )
        .when(known(own))
        .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
        .serves(REMOTE_SERVICE)
        .leaves_through(VNI_INGRESS, THERE)
        .becomes(&to_node().udp(9, PUBLISHED).between(REMOTE_MAC, NO_PREVIOUS_OWNERS)),
    ]
}

fn from_a_floating_ip() -> Vec<Case> {
    let usual = flow(17, OWN_PORT, 5_060, 0);
    let own = at(PUBLISHED, usual);
    let hello = |name, service| {
        leaves(name, &from_leaver().udp(OWN_PORT, 5_060)).when(|world| {
            float(world, ELSEWHERE);
            let addresses = both(FLOATER).map(bytes);
            world.published.insert(
                own.1.owner,
                Published { addresses, port: own.0.port, is_bound: 1, pad: 0 },
            );
            world.frontends.insert((Protocol::Udp, PUBLISHED), Frontend::ONLY_BOUND);
            let frontend = Frontend { service, target_port: OWN_PORT, ..<_>::default() };
            let index = frontend_index(Protocol::Udp, PUBLISHED);
            world.bound.extend(both(FLOATER).map(|ip| ((index, ip), frontend)));
            world.backends.entry(LOCAL_BACKEND).and_modify(|it| it.mac = LEAVER_MAC);
        })
    };
    let [.., a, b, c, d] = own.0.remote;
    let floats = |case: Case| {
        case.becomes(&from_node().ipv4(FLOATER, [a, b, c, d].into()).udp(PUBLISHED, 5_060))
            .translates_apart((own.0, SnatEntry { address: bytes(FLOATER), ..own.1 }))
    };
    let stays = |case: Case| case.becomes(&from_node().udp(PUBLISHED, 5_060)).translates_apart(own);
    vec![
        floats(hello("a datagram leaves from the floating IP of its port", LOCAL_SERVICE)),
        floats(hello("also before the service has a ring", RINGLESS_SERVICE)),
        stays(hello("but not if the response would reach another task", REMOTE_SERVICE)),
        stays(
            hello("nor from a node that may not announce it", LOCAL_SERVICE)
                .when(|world| world.address_links.values_mut().for_each(|it| it.may_send = 0)),
        ),
        hello("nor by a port that another service has on all addresses", LOCAL_SERVICE)
            .when(|world| world.frontends.extend(World::new().frontends))
            .becomes(&from_node().udp(port(usual), 5_060))
            .translates(usual),
    ]
}
