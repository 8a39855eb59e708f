//! The datapath's cases on the library.

mod dice;
mod model;
mod policy;

use shoal_datapath::{Reason, Verdict, abi::Stage};
use shoal_tests::testbed::{Hook, cases, check, host};

fn check_hook(hook: Hook) {
    let cases: Vec<_> = cases::all().into_iter().filter(|case| case.hook == hook).collect();
    assert!(!cases.is_empty());
    check(&cases, host::run);
}

#[test]
fn ingress_xdp_decides_as_its_cases_say() {
    check_hook(Hook::IngressXdp);
}

#[test]
fn ingress_tc_decides_as_its_cases_say() {
    check_hook(Hook::IngressTc);
}

#[test]
fn mesh_tc_decides_as_its_cases_say() {
    check_hook(Hook::MeshTc);
}

#[test]
fn task_tc_decides_as_its_cases_say() {
    check_hook(Hook::TaskTc);
}

#[test]
fn overlay_tc_decides_as_its_cases_say() {
    check_hook(Hook::OverlayTc);
}

#[test]
fn host_tc_decides_as_its_cases_say() {
    check_hook(Hook::HostTc);
}

#[test]
fn names_tc_decides_as_its_cases_say() {
    check_hook(Hook::NamesTc);
}

#[test]
fn l3_tc_decides_as_its_cases_say() {
    check_hook(Hook::L3Tc);
}

#[test]
fn decrypted_tc_decides_as_its_cases_say() {
    check_hook(Hook::DecryptedTc);
}

#[test]
fn every_case_has_a_name_of_its_own_in_its_hook() {
    let cases = cases::all();
    let mut names: Vec<_> = cases.iter().map(|case| (case.hook as u8, case.name)).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), cases.len());
}

#[test]
fn a_reason_says_of_itself_whether_packets_are_dropped_for_it() {
    // What passes a task's own loopback, or stays untouched at a VPN, is not counted.
    for case in cases::all().iter().filter(|case| !matches!(case.hook, Hook::NamesTc | Hook::L3Tc))
    {
        let decided = case.expected.reasons.keys().find(|reason| !reason.is_on_top());
        let reason = decided.expect("every run counts a reason");
        let is_replaced = reason.is_rejection() || *reason == Reason::PolicyReset;
        let is_dropped = case.expected.verdict == Verdict::DROP || is_replaced;
        assert_eq!(reason.is_drop(), is_dropped, "{}: {}", case.name, reason.meaning());
    }
}

#[test]
fn known_flows_stay_in_their_hook_and_rare_packets_go_to_a_stage() {
    let cases = cases::all();
    let check = |name: &str, expected: Option<Stage>| {
        let case = cases.iter().find(|case| case.name == name).expect(name);
        assert_eq!(host::stage(case), expected, "{name}");
    };
    check("a known flow's segment reaches the local task", None);
    check("a known flow of the host reaches the local task", None);
    check("a known flow reaches the service's task on this node", None);
    check("a known flow in a tunnel is not written again", None);
    check("a flow known where the ring sends it stays", None);
    check("the task's end of an egress connection is noted", None);
    check("VXLAN from the port of probes passes", None);
    check("a SYN is not searched for", None);
    check("an echo request leaves with another identifier", Some(Stage::Task));
    check("a task of the same node is reached at once", None);
    check("a connection to the task itself is remembered when it begins", Some(Stage::Direct));
    check("a response's round is stored", Some(Stage::Answer));
}

#[test]
fn a_known_flows_packet_costs_few_lookups_and_no_search() {
    let cases = cases::all();
    let cost = |name| host::cost(cases.iter().find(|case| case.name == name).expect(name));
    let way = [
        "a request leaves in headers of our own",
        "a node's packet comes out of the tunnel",
        "a known flow in a tunnel is not written again",
        "a reply leaves in headers of our own",
    ];
    assert_eq!(way.map(cost), [[10, 0], [5, 0], [8, 0], [6, 0]]);
}

#[test]
fn xdps_short_program_takes_plain_requests_and_agrees_with_the_general_one() {
    let mut cases = cases::all();
    cases.retain(|case| case.hook == Hook::IngressXdp);
    let is_response = |reason: &Reason| {
        matches!(reason, Reason::XdpReturned | Reason::BypassReturned | Reason::XdpFromServer)
    };
    for case in cases.iter().filter(|case| !case.expected.reasons.keys().any(is_response)) {
        let expected = (case.expected.verdict, case.expected.packet.clone());
        assert_eq!(host::by_general_xdp(case), expected, "{}", case.name);
    }
    for (name, is_short) in [
        ("a TCP segment for a remote task leaves in VXLAN", true),
        ("a datagram for a remote task leaves in VXLAN", true),
        ("a big service's packet goes by its own ring", true),
        ("a segment in a moved slot is not marked", true),
        ("a SYN in a moved slot leaves with a mark", true),
        ("XDP follows a pin", false),
        ("a packet for a local task is left to TC", true),
        ("a port that is not published is left alone", true),
        ("a frontend's own backend is left to TC", false),
    ] {
        let case = cases.iter().find(|case| case.name == name).expect(name);
        assert_eq!(host::takes_shortcut(case), is_short, "{name}");
    }
}

#[test]
fn a_run_spares_its_segments_the_second_program_and_most_lookups() {
    let mut cases = cases::all();
    cases.retain(|case| case.hook == Hook::IngressXdp && case.name.starts_with("a run "));
    assert!(!cases.is_empty());
    for case in cases {
        let most = if case.expected.verdict == Verdict::PASS { 2 } else { 6 };
        let [lookups, _] = host::cost(&case);
        assert!(host::takes_shortcut(&case) && lookups <= most, "{}: {lookups}", case.name);
    }
}
