//! The datapath's cases through `BPF_PROG_TEST_RUN`: the same verdicts, bytes and counters.

#[path = "../datapath/dice.rs"]
mod dice;
#[path = "../datapath/policy/draws.rs"]
mod draws;
mod ipsec;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_datapath::abi::Stage;
use shoal_datapath::{Reason, Verdict};
use shoal_tests::qemu::{self, Guest};
use shoal_tests::testbed::flow_maps::Placement;
use shoal_tests::testbed::{Case, Hook, cases, check, host, kernel, sizes};

/// Precedes the figures that a guest prints for its host.
const SIZES: &str = "sizes: ";

/// All hooks share their stages, and an emulated verifier is slow.
static LOADED: LazyLock<Mutex<kernel::Loaded>> =
    LazyLock::new(|| Mutex::new(kernel::Loaded::new(true, 1024).expect("the maps can be created")));

fn check_hook(hook: Hook) {
    if let Some(why) = kernel::why_not() {
        eprintln!("SKIPPED: {why}");
        return;
    }
    let (cases, refused): (Vec<_>, Vec<_>) = cases::all()
        .into_iter()
        .filter(|case| case.hook == hook)
        .map(kernel::here)
        .partition(kernel::takes);
    let mut loaded = LOADED.lock();
    let mut run = |cases: &[Case], placement| {
        loaded.placement = placement;
        check(cases, |case| match kernel::run(&mut loaded, case) {
            Ok(outcome) => outcome,
            Err(error) => panic!("{:?}, {placement:?}: {}: {error:?}", case.hook, case.name),
        });
    };
    run(&cases, Placement::Sets);
    let with_flows = cases.iter().filter(|case| !case.expected.flows.is_empty());
    // XDP looks only into the sets, and leaves every other flow to TC.
    let needs_set = |it: &Reason| matches!(it, Reason::XdpToServer | Reason::XdpFromServer);
    let with_flows = with_flows.filter(|case| !case.expected.reasons.keys().any(needs_set));
    let with_flows: Vec<Case> = with_flows.cloned().collect();
    for (nth, placement) in
        [Placement::Overflow, Placement::Disabled, Placement::Inherited].into_iter().enumerate()
    {
        // A third of them each, because emulated kernels are slow.
        let share: Vec<Case> = with_flows.iter().skip(nth).step_by(3).cloned().collect();
        if !share.is_empty() {
            run(&share, placement);
        }
    }
    eprintln!("{}: {} cases ran", hook.program(), cases.len());
    for case in refused {
        eprintln!("the kernel takes no such packet: {}", case.name);
    }
}

#[test]
fn ingress_xdp_does_in_the_kernel_what_it_does_on_the_host() {
    check_hook(Hook::IngressXdp);
}

#[test]
fn ingress_tc_does_in_the_kernel_what_it_does_on_the_host() {
    check_hook(Hook::IngressTc);
}

#[test]
fn mesh_tc_does_in_the_kernel_what_it_does_on_the_host() {
    check_hook(Hook::MeshTc);
}

#[test]
fn task_tc_does_in_the_kernel_what_it_does_on_the_host() {
    check_hook(Hook::TaskTc);
}

#[test]
fn overlay_tc_does_in_the_kernel_what_it_does_on_the_host() {
    check_hook(Hook::OverlayTc);
}

#[test]
fn host_tc_does_in_the_kernel_what_it_does_on_the_host() {
    check_hook(Hook::HostTc);
}

#[test]
fn names_tc_does_in_the_kernel_what_it_does_on_the_host() {
    check_hook(Hook::NamesTc);
}

#[test]
fn l3_tc_does_in_the_kernel_what_it_does_on_the_host() {
    check_hook(Hook::L3Tc);
}

#[test]
fn decrypted_tc_does_in_the_kernel_what_it_does_on_the_host() {
    check_hook(Hook::DecryptedTc);
}

#[test]
fn the_kernel_does_what_random_policies_mean_for_random_packets() {
    if let Some(why) = kernel::why_not() {
        eprintln!("SKIPPED: {why}");
        return;
    }
    let mut loaded = LOADED.lock();
    loaded.placement = Placement::Sets;
    for draw in (0..12).flat_map(draws::draws) {
        let outcome = kernel::run(&mut loaded, &draw.case)
            .unwrap_or_else(|error| panic!("{}: {error:?}", draw.case.name));
        draw.check(&outcome);
        check(&[draw.case], |_| outcome.clone());
    }
}

#[test]
fn traced_programs_do_the_same_and_tell_it() {
    if let Some(why) = kernel::why_not() {
        eprintln!("SKIPPED: {why}");
        return;
    }
    // A task's own loopback is its own affair, and `l3_tc` leaves the telling to `ingress_tc`.
    let is_traced = |hook| !matches!(hook, Hook::NamesTc | Hook::L3Tc);
    let watched = |case: &Case| kernel::takes(case) && is_traced(case.hook);
    let cases: Vec<_> = cases::all().into_iter().filter(watched).map(kernel::here).collect();
    let mut loaded = kernel::Loaded::traced().expect("the maps can be created");
    let mut failed_helpers = BTreeSet::new();
    check(&cases, |case| {
        let outcome = match kernel::run(&mut loaded, case) {
            Ok(outcome) => outcome,
            Err(error) => panic!("{:?}: {}: {error:?}", case.hook, case.name),
        };
        let told = loaded.next_event().expect("every packet is told of");
        assert!(loaded.next_event().is_none(), "{}: told twice", case.name);
        failed_helpers.extend((told.helper_error < 0).then_some(told.failed_helper));
        assert_eq!(told.verdict(), outcome.verdict, "{}", case.name);
        assert_eq!(told.hook(), Some(case.hook), "{}", case.name);
        assert_eq!(
            told.reasons().collect::<BTreeSet<_>>(),
            outcome.reasons.keys().copied().collect()
        );
        let first = told.reasons().next().expect("every run counts a reason");
        assert!(!first.is_on_top(), "{}: {first:?}", case.name);
        let held = case.packet.len().min(told.before.len());
        assert_eq!(told.before[..held], case.packet[..held], "{}", case.name);
        if outcome.reasons.contains_key(&Reason::BypassSent) {
            let told = host::context(told.after.to_vec(), told.left.vni, 2);
            let is_its = outcome.bypass.tags.values().any(|entry| entry.ends_with(&told.0));
            assert!(is_its, "{}: not the headers that its tag stands for", case.name);
            return outcome;
        }
        let held = outcome.packet.len().min(told.after.len());
        assert_eq!(told.after[..held], outcome.packet[..held], "{}", case.name);
        outcome
    });
    // The kernel makes no room for a tunnel's headers in merged packets that it did not merge.
    assert!(failed_helpers.contains(&50), "{failed_helpers:?}");
}

#[test]
fn a_packet_whose_stage_is_missing_is_dropped_and_counted() {
    if let Some(why) = kernel::why_not() {
        eprintln!("SKIPPED: {why}");
        return;
    }
    let is_probe = |case: &Case| case.expected.reasons.contains_key(&Reason::TcProbeStored);
    let case = cases::all().into_iter().find(is_probe).unwrap();
    let mut loaded = kernel::Loaded::new(true, 1024).unwrap();
    loaded.tc(case.hook).unwrap();
    loaded.lose(Stage::Answer).unwrap();
    let outcome = kernel::run(&mut loaded, &case).unwrap();
    assert_eq!(outcome.verdict, Verdict::DROP);
    assert_eq!(outcome.reasons.into_keys().collect::<Vec<_>>(), [Reason::NoStage]);
}

/// The test bed's own branches change what the compiler and the verifier make of the rest.
#[test]
fn all_programs_load_as_the_daemon_loads_them() {
    if let Some(why) = kernel::why_not() {
        eprintln!("SKIPPED: {why}");
        return;
    }
    let measure = |object| sizes::measure_object(object).unwrap_or_else(|error| panic!("{error}"));
    let both = std::thread::scope(|scope| {
        let traced = scope.spawn(|| measure("traced"));
        [measure("shoal"), traced.join().unwrap()]
    });
    for sizes in &both {
        eprintln!("{SIZES}{}", serde_json::to_string(sizes).unwrap());
    }
    for (name, size) in both.iter().flat_map(|sizes| &sizes.programs) {
        assert!(size.verified <= sizes::VERIFIED_MAX, "{name}: {size:?}");
    }
}

fn compare_with_committed(sizes: &sizes::Sizes) {
    if std::env::var_os("SHOAL_BLESS").is_some() {
        sizes::commit(sizes).expect("the checkout is writable");
    }
    match sizes::committed(&sizes.kernel).expect("the file is valid") {
        Some(committed) => assert_eq!(sizes::growth(&committed, sizes), Vec::<String>::new()),
        None => eprintln!("SKIPPED: ebpf/sizes has no figures of Linux {}", sizes.kernel),
    }
}

#[test]
fn no_program_grew_by_more_than_a_fifth() {
    if let Some(why) = kernel::why_not() {
        eprintln!("SKIPPED: {why}");
        return;
    }
    compare_with_committed(&sizes::measure().unwrap());
}

/// All tests but those that start a guest, and the sizes, which are of another kernel.
const ALL_TESTS: [&str; 4] = ["--skip", "est_kernel", "--skip", "no_program_grew"];

/// Runs this very program in QEMU, and returns its output.
///
/// * `tests` - arguments that select its tests.
fn check_in_a_guest(version: &str, tests: &[&str]) -> Option<String> {
    if let Some(why) = kernel::not_built().or_else(|| qemu::why_not(version)) {
        eprintln!("SKIPPED: {why}");
        return None;
    }
    let objects = ["shoal", "traced"].map(kernel::object);
    let own = std::env::current_exe().expect("a program knows its path");
    let own = own.to_str().expect("a path of ours is text");
    let guest = Guest {
        kernel: version,
        command: &[&[own, "--nocapture"], tests].concat(),
        files: &objects.each_ref().map(PathBuf::as_path),
        disk: None,
        deadline: Duration::from_mins(20),
    };
    let log = guest.run().unwrap_or_else(|error| panic!("{error:#}"));
    assert!(!log.contains("SKIPPED"), "what was skipped there did not pass:\n{log}");
    assert!(!log.contains("running 0 tests"), "{tests:?} selects no test:\n{log}");
    eprintln!("{log}");
    Some(log)
}

#[test]
fn the_oldest_kernel_loads_every_program() {
    let Some(log) = check_in_a_guest(qemu::OLDEST, &["all_programs_load"]) else { return };
    let (_, sizes) = log.lines().find_map(|line| line.split_once(SIZES)).unwrap();
    let sizes: sizes::Sizes = serde_json::from_str(sizes).unwrap();
    compare_with_committed(&sizes);
    assert!(sizes::committed(&sizes.kernel).unwrap().is_some());
}

#[test]
fn the_oldest_kernel_passes_the_packet_cases() {
    check_in_a_guest(qemu::OLDEST, &[&ALL_TESTS[..], &["--skip", "all_programs_load"]].concat());
}

#[test]
fn the_newest_kernel_loads_every_program_and_does_the_same() {
    check_in_a_guest(qemu::NEWEST, &ALL_TESTS);
}
