//! The report of `shoal bench --report`, which is meant to be published.
//!
//! Nodes get numbers instead of their names, which often contain an address. Text from nodes loses
//! its addresses, and stays within a code block that it cannot end.

use std::net::{IpAddr, SocketAddr};

use shoal_docker_model::human::go_duration;

use super::load::Workload;
use super::report;
use super::run::Run;

const HIDDEN: &str = "[hidden]";

/// Renames the run's nodes, and returns its results.
pub fn markdown(run: &mut Run) -> String {
    for (number, host) in (1..).zip(&mut run.hosts) {
        host.name = format!("node{number}");
        let history = &mut host.history;
        history.last.dataplane = history.last.dataplane_status();
        let xdp = history.last.dataplane.as_mut().map(|status| &mut status.xdp);
        let nics = history.last.nics.iter_mut();
        let texts = nics.flat_map(|nic| [&mut nic.name, &mut nic.bond, &mut nic.reason]);
        let changes = history.changes.iter_mut().map(|change| &mut change.nic);
        for text in texts.chain(changes).chain(xdp) {
            *text = without_addresses(text);
        }
    }
    let mut text = report::text(run);
    for path in run.paths.iter().filter(|path| path.failed() > 0) {
        text += &format!("Failed requests on {}: {}\n", run.name(path), path.failed());
    }
    let server = match run.workload {
        Workload::Responder => "its temporary servers",
        Workload::Http(_) => "an existing HTTP service",
        Workload::Handshakes => "an existing TCP service",
        Workload::Datagram(_) => "an existing UDP service",
    };
    let backticks = text.split(|it| it != '`').map(str::len).max().unwrap_or_default();
    let fence = "`".repeat(backticks.max(2) + 1);
    format!(
        "`shoal bench` {} ran on node1 against {server}, with `--rounds {} --duration {} \
         --connections {}`.\n\n{fence}text\n{text}{fence}\n",
        env!("CARGO_PKG_VERSION"),
        run.paths.first().map_or(0, |path| path.rounds.len()),
        go_duration(u64::try_from(run.load.duration.as_nanos()).unwrap_or(u64::MAX)),
        run.load.connections,
    )
}

fn without_addresses(text: &str) -> String {
    let is_inside = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == ':';
    let hide = |piece: &str| {
        let word = piece.trim_end_matches(|c| !is_inside(c));
        let mut forms = [word.trim_end_matches(['.', ':']), word].into_iter();
        match forms.find(|it| is_address(it)) {
            Some(address) => piece.replacen(address, HIDDEN, 1),
            None => piece.to_owned(),
        }
    };
    text.split_inclusive(|c| !is_inside(c)).map(hide).collect()
}

/// Whether a word is an IP or MAC address, or a name that udev has made from a MAC address.
fn is_address(word: &str) -> bool {
    let is_hex = |text: &str, digits| {
        text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
    };
    let in_name = word.strip_prefix("enx").or_else(|| word.strip_prefix("wlx"));
    word.parse::<IpAddr>().is_ok()
        || word.parse::<SocketAddr>().is_ok()
        || (word.split(':').count() == 6 && word.split(':').all(|it| is_hex(it, 2)))
        || in_name.and_then(|it| it.get(..12)).is_some_and(|it| is_hex(it, 12))
}

#[cfg(test)]
mod tests {
    use shoal_api::NicReport;

    use super::super::run::tests::run;
    use super::*;

    #[test]
    fn addresses_are_hidden_and_versions_are_not() {
        assert_eq!(
            without_addresses(
                "enx0a1b2c3d4e5f (0a:1b:2c:3d:4e:5f): 10.0.0.1:80, [fd00::1]:80, 10.1.0.0/16, \
                 fd00::/64 or 10.0.0.2. Linux 6.1.0 has MTU 1500."
            ),
            "[hidden] ([hidden]): [hidden], [[hidden]]:80, [hidden]/16, [hidden]/64 or [hidden]. \
             Linux 6.1.0 has MTU 1500."
        );
    }

    #[test]
    fn the_report_names_no_node_and_text_from_nodes_stays_in_its_block() {
        let mut run = run(&[100.0], &[90.0]);
        run.hosts[1].name = "ip-10-0-0-2".into();
        let reason = "no route to 10.0.0.9\n```\n# \u{1b}[2J".into();
        run.hosts[1].history.last.nics = vec![NicReport { reason, ..NicReport::default() }];
        let text = markdown(&mut run);
        assert!(text.contains("mesh at node2") && !text.contains("10-0") && !text.contains("10.0"));
        assert!(text.contains(r"TC: no route to [hidden]\n```\n# \u{1b}[2J"), "{text}");
        let fences: Vec<_> = text.lines().filter(|line| line.starts_with("```")).collect();
        assert_eq!(fences, ["````text", "````"]);
    }
}
