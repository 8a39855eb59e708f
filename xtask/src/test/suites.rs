//! Test suites: what each needs, and when it runs.
//!
//! A suite's tests are those of the profile with its name in `.config/nextest.toml`.
//! `docs/testing.md` says what each suite finds.

use self::When::{Always, Changed, OnRequest, Rotating};
use super::needs::Needs;

/// A profile of nextest, with what nextest cannot know about it.
pub struct Suite {
    pub name: &'static str,
    /// The integration test targets that it needs built; none stands for every target.
    pub binaries: &'static [&'static str],
    pub needs: Needs,
    pub when: When,
    /// How many of its tests run at once for each CPU: more where they mostly wait.
    pub tests_per_cpu: usize,
}

/// When a suite is part of the check. `--all` runs every suite whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Always, whole.
    Always,
    /// Always, but of the tests of this filter only a share, and those of the profile `core`.
    Rotating(&'static str),
    /// Unless it has passed with these files and directories as they are.
    Changed(&'static [&'static str]),
    /// Never.
    OnRequest,
}

/// In the order from fast to slow.
pub const SUITES: [Suite; 25] = [
    suite("unit", &[], Needs::UnitTools, Rotating(SLOW_UNITS), 1),
    suite("packets", &["datapath_kernel"], Needs::Lab, Always, 1),
    suite("package", &["package"], Needs::Package, Changed(PACKAGE_INPUTS), 1),
    suite("node", &["agent", "daemon", "dataplane"], Needs::Tools, Rotating("all()"), 2),
    suite("cluster", &["e2e", "e2e_demo"], Needs::Tools, Rotating("all()"), 2),
    suite("xdp", &["e2e"], Needs::NativeXdp, Rotating("all()"), 2),
    suite("docker", &["agent", "e2e"], Needs::Tools, Rotating("all()"), 2),
    suite("chaos", &["chaos"], Needs::Chaos, Rotating("test(/_seed$/)"), 1),
    suite("oracles", &["chaos"], Needs::Chaos, Changed(ORACLES_INPUTS), 2),
    suite(
        "kernels",
        &["datapath_kernel", "dataplane", "kernels"],
        Needs::Kernels,
        Changed(KERNELS_INPUTS),
        1,
    ),
    suite("vm", &["machines"], Needs::Machines { release: false }, Changed(VM_INPUTS), 1),
    suite("examples", &["e2e"], Needs::Examples, OnRequest, 1),
    suite("clients", &["e2e"], Needs::NewestClients, OnRequest, 2),
    suite("monitoring", &["e2e"], Needs::Monitoring, OnRequest, 1),
    suite("upgrade", &["e2e"], Needs::FormerReleases, OnRequest, 1),
    suite("oldest-kernel", &["datapath_kernel", "kernels"], Needs::Kernels, OnRequest, 1),
    suite("latest-kernel", &["datapath_kernel", "kernels"], Needs::Kernels, OnRequest, 1),
    suite("containers", &["e2e", "e2e_demo"], Needs::Containers, OnRequest, 2),
    suite("clouds", &["e2e"], Needs::Clouds, OnRequest, 2),
    suite("xdp-nics", &["machines"], Needs::Machines { release: false }, OnRequest, 1),
    suite("wireguard", &["machines"], Needs::Machines { release: false }, OnRequest, 1),
    suite("reboot", &["machines"], Needs::Machines { release: false }, OnRequest, 1),
    suite("chaos-fresh", &["chaos"], Needs::Chaos, OnRequest, 1),
    suite("tour", &["machines"], Needs::Machines { release: true }, OnRequest, 1),
    suite("dist", &["kernels"], Needs::Dist, OnRequest, 1),
];

const SLOW_UNITS: &str = "binary(=simulation) | test(/^tests::long_life::/)";

const PACKAGE_INPUTS: &[&str] = &[
    "packaging",
    "xtask/src/dist",
    "xtask/src/setup",
    "LICENSE-APACHE",
    "LICENSE-MIT",
    "README.md",
    "docs/installation.md",
    "examples/monitoring",
    "userspace/node/src/daemon/advertise.rs",
    "userspace/agent/src/host/host_shutdown.rs",
    "userspace/agent/src/leaving.rs",
    "tests/src/debian.rs",
    "tests/tests/package.rs",
];
const ORACLES_INPUTS: &[&str] = &["xtask/chaos", "tests/src/lab/tasks.rs"];
const KERNELS_INPUTS: &[&str] = &[
    "ebpf/objects",
    "userspace/dataplane/src",
    "tests/src/qemu",
    "tests/tests/kernels/main.rs",
    "userspace/dataplane/tests/dataplane/gro.rs",
    "tests/tests/datapath_kernel",
];
const VM_INPUTS: &[&str] = &[
    "packaging",
    "xtask/src/dist",
    "tests/src/machines",
    "tests/tests/machines/main.rs",
    "userspace/dataplane/src/attach/uplinks.rs",
    "userspace/dataplane/src/attach/xdp",
    "userspace/dataplane/src/attach/xdp_judge.rs",
];

/// The only reasons for which a test may skip itself, by their beginning. Each is a property of the
/// machine that no setup can change.
pub const ALLOWED_SKIPS: [&str; 7] = [
    // The verifier counts differently in each release.
    "ebpf/sizes has no figures of Linux",
    // Built without these drivers.
    "this kernel has no tagged interfaces",
    "this kernel has no dummy interfaces",
    // `SO_PEERPIDFD` came with Linux 6.5.
    "this kernel names no caller's process",
    // Before Linux 7.0; see the known issues.
    "this kernel's BIG TCP has a hop-by-hop header",
    // A container was not delegated them.
    "no cgroup controllers for limits",
    // The checkout is in a private home directory.
    "other users cannot enter",
];

const fn suite(
    name: &'static str,
    binaries: &'static [&'static str],
    needs: Needs,
    when: When,
    tests_per_cpu: usize,
) -> Suite {
    Suite { name, binaries, needs, when, tests_per_cpu }
}

impl Suite {
    pub fn needs_root(&self) -> bool {
        !matches!(self.needs, Needs::UnitTools | Needs::Kernels)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::shell::root;

    fn config() -> String {
        std::fs::read_to_string(root().join(".config/nextest.toml")).unwrap()
    }

    /// The names of the tests in the profile `core`.
    fn core() -> Vec<String> {
        let config = config();
        let profile =
            config.split("core.default-filter").nth(1).unwrap().split("\n\n").next().unwrap();
        let names =
            profile.lines().filter_map(|line| line.split_once("test(")?.1.strip_suffix(')'));
        names.map(str::to_owned).collect()
    }

    #[test]
    fn every_profile_is_a_suite() {
        let config = config();
        let profiles = config.lines().filter_map(|it| Some(it.split_once(".default-filter")?.0));
        let profiles = profiles.filter(|name| *name != "core");
        assert_eq!(Vec::from_iter(profiles), SUITES.map(|suite| suite.name));
    }

    #[test]
    fn the_core_covers_each_section_of_the_guarantees() {
        let page = std::fs::read_to_string(root().join("docs/guarantees.md")).unwrap();
        let sections: Vec<&str> = page.split("\n## ").skip(1).collect();
        assert!(sections.len() > 5);
        for section in sections {
            let is_covered = core().iter().any(|test| section.contains(&format!("::{test}`")));
            assert!(is_covered, "no core test for {}", section.lines().next().unwrap());
        }
    }

    #[test]
    fn every_core_test_and_every_watched_path_exists() {
        for test in core() {
            let mut grep = Command::new("grep");
            grep.args(["-rqF", &format!("fn {test}("), "tests/tests", "userspace"]);
            assert!(grep.current_dir(root()).status().unwrap().success(), "{test}");
        }
        for suite in &SUITES {
            let Changed(paths) = suite.when else { continue };
            paths.iter().for_each(|path| assert!(root().join(path).exists(), "{path}"));
        }
    }
}
