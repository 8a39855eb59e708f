//! Selection of the tests that a change can reach: those of the crates that use what was changed,
//! test modules that were changed themselves, and the cluster tests of the part of the product that
//! was.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::shell::{cargo, git, root};

/// Whole clusters that any change to the product may break.
const WHOLE: &str = "test(=mesh::every_host_answers_for_every_task_and_scaling_is_followed) \
                     | test(=update::no_request_fails_in_a_start_first_update_a_drain_and_a_paused_update)";
/// Each module of cluster tests, and what it is about: a change reaches it if its path has one of
/// these in it. A test holds the list complete.
const MODULES: &[(&str, &[&str])] = &[
    ("api_socket", &["userspace/engine-api/", "userspace/proxy/", "userspace/client/"]),
    ("bench", &["tools/src/bench", "tools/src/responder"]),
    ("causes", &["userspace/node/", "doctor", "allocator"]),
    ("copy", &["shim/src/copy", "engine-api/src/native/archive", "routes/archive"]),
    (
        "remote",
        &[
            "dial_stdio",
            "client/src/ssh",
            "client/src/host",
            "client/src/client",
            "login",
            "audit/src/peer",
            "leader/users",
        ],
    ),
    ("costs", RUNTIME),
    ("costs", CLIENTS),
    ("crowd", &["ebpf/"]),
    ("database", &["mesh/control/", "volume"]),
    ("docker", &["runtime/src/docker", "engine-api/src/engine", "lab/engine"]),
    ("doctor", &["doctor", "rollout/failure"]),
    ("audit", &["audit", "userspace/engine-api/", "userspace/proxy/", "mesh/api/proto/"]),
    ("egress", DATA_PLANE),
    ("encryption", &["crypt", "wireguard"]),
    ("engine_api", CLIENTS),
    ("examples", &["examples/"]),
    ("exec", RUNTIME),
    ("figures", &["autoscal", "metrics", "usage", "meter", "tools/src/top", "cli/src/flows"]),
    ("files", RUNTIME),
    (
        "host_network",
        &[
            "userspace/agent/",
            "userspace/runtime/",
            "userspace/dns/",
            "userspace/shim/",
            "host_network",
        ],
    ),
    ("host_settings", &["userspace/dataplane/", "docs/installation.md"]),
    ("images", RUNTIME),
    ("ingress", DATA_PLANE),
    ("ingress", &["floating", "address", "canary", "balanc", "deny", "control/src/assignments"]),
    ("lab", &[LAB]),
    ("lifecycle", MANAGERS),
    ("logs", RUNTIME),
    (
        "long_life",
        &[
            "userspace/agent/",
            "userspace/runtime/",
            "userspace/dns/",
            "userspace/dataplane/",
            "reaper",
        ],
    ),
    ("manual", &["README.md", "docs/"]),
    ("mesh", DATA_PLANE),
    ("monitoring", &["metrics", "dashboard", "examples/monitoring/"]),
    ("networks", DATA_PLANE),
    ("networks", &["resolver", "name_server", "routing/src/names", "control/src/writes/networks"]),
    ("networks", &["/policy", "/policies", "/calls"]),
    ("on_call", MANAGERS),
    ("on_call", &["docs/troubleshooting.md"]),
    ("priority", &["priority", "cgroup"]),
    ("programs", &["orchestrator/update", "agent/src/task"]),
    ("refusals", DATA_PLANE),
    ("regions", &["userspace/manager/", "userspace/transport/"]),
    (
        "resilience",
        &[
            "probe",
            "suspicion",
            "local_view",
            "health",
            "traffic",
            "outlier",
            "readiness",
            "shutdown",
        ],
    ),
    ("resilience", &["evictor", "node_failure", "node_liveness", "dispatcher", "lab/power"]),
    ("resilience", &["outages", "clock", "rewind"]),
    ("schedule", &["orchestrator/"]),
    ("secrets", MANAGERS),
    ("bypass", DATA_PLANE),
    ("clouds", &["ebpf/", "userspace/dataplane/", "subnets", "pool", "host_name", "shutdown"]),
    ("fast_path", DATA_PLANE),
    ("senders", DATA_PLANE),
    ("sizes", DATA_PLANE),
    ("soak", &["userspace/manager/"]),
    ("stack", CLIENTS),
    ("trace", DATA_PLANE),
    (
        "underlays",
        &["userspace/dataplane/", "tunnel", "l3_tc", "advertise", "data_path", "lab/underlay"],
    ),
    ("update", &["orchestrator/", "mesh/routing/", "agent/src/task"]),
    ("volume_archives", &["volume"]),
    ("volume_copies", &["volume", "stamp", "task/copies"]),
    ("volumes", &["volume", "device"]),
];
const DATA_PLANE: &[&str] = &["ebpf/", "mesh/routing/", "userspace/dataplane/"];
const MANAGERS: &[&str] =
    &["mesh/control/", "mesh/identity/", "userspace/manager/", "userspace/transport/"];
const RUNTIME: &[&str] = &[
    "userspace/agent/",
    "userspace/runtime/",
    "userspace/dns/",
    "userspace/shim/",
    "userspace/images/",
    "userspace/proxy/",
];
const CLIENTS: &[&str] = &[
    "userspace/cli/",
    "userspace/client/",
    "userspace/config/",
    "userspace/docker-model/",
    "userspace/doctor/",
    "userspace/engine-api/",
    "userspace/stack/",
    "userspace/terminal/",
    "userspace/tools/",
];
/// The reference, beside what the binary says.
const REFERENCE: &str = "test(=cli::the_reference_is_what_the_binary_says)";
/// What every crate is built by.
const ALL: [&str; 4] = ["Cargo.toml", "Cargo.lock", "rust-toolchain.toml", ".cargo/config.toml"];
/// What every cluster test stands on.
const LAB: &str = "tests/src/lab/";
/// Directories of the product.
const PRODUCT: [&str; 3] = ["ebpf/", "mesh/", "userspace/"];

/// A package of the workspace and its directory, as `userspace/agent/`.
type Package = (String, String);

/// Tests, as filters of nextest.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Reached {
    /// Those of crates that use what was changed.
    crates: BTreeSet<String>,
    /// Single ones, among them those of whole clusters.
    single: BTreeSet<String>,
}

impl Reached {
    /// Whether there is any.
    pub fn is_empty(&self) -> bool {
        self.crates.is_empty() && self.single.is_empty()
    }

    /// All in one filter.
    ///
    /// * `single` - leaves out those of crates: whole clusters use every crate.
    pub fn filter(&self, single: bool) -> String {
        let crates = self.crates.iter().filter(|_| !single);
        let filters: Vec<_> = crates.chain(&self.single).map(String::as_str).collect();
        if filters.is_empty() { "none()".to_owned() } else { filters.join(" | ") }
    }
}

/// What the changes since a commit can reach, those not committed among them.
///
/// # Errors
/// Git does not know the commit.
pub fn reached_since(commit: &str) -> Result<Reached> {
    let mut files = git(&root(), &["diff", "--name-only", commit])?;
    files.extend(git(&root(), &["ls-files", "--others", "--exclude-standard"])?);
    Ok(reached(&files, &packages()?))
}

fn packages() -> Result<Vec<Package>> {
    let output = cargo().args(["metadata", "--no-deps", "--format-version", "1"]).output()?;
    let found: Value = serde_json::from_slice(&output.stdout).context("cargo metadata")?;
    let prefix = format!("{}/", root().display());
    let described = found["packages"].as_array().into_iter().flatten();
    let package = |package: &Value| {
        let directory = package["manifest_path"].as_str()?.strip_prefix(&prefix)?;
        Some((
            package["name"].as_str()?.to_owned(),
            directory.strip_suffix("Cargo.toml")?.to_owned(),
        ))
    };
    Ok(described.filter_map(package).collect())
}

fn reached(files: &[String], packages: &[Package]) -> Reached {
    let mut reached = Reached::default();
    for file in files {
        if ALL.contains(&file.as_str()) {
            reached.crates.insert("all()".to_owned());
            reached.single.insert(WHOLE.to_owned());
        }
        if file.starts_with("docs/reference/") {
            reached.single.insert(REFERENCE.to_owned());
        } else {
            reached.single.extend(modules_about(file).map(of_modules));
        }
        // What is built from the programs' source, and by whom, is the datapath's affair.
        let is_program = file.starts_with("ebpf/") && !file.starts_with("ebpf/datapath/");
        let file = if is_program { "ebpf/datapath/src/lib.rs" } else { file.as_str() };
        let around = packages.iter().filter(|(_, directory)| file.starts_with(directory.as_str()));
        let Some((name, directory)) = around.max_by_key(|(_, directory)| directory.len()) else {
            continue;
        };
        if let Some(test) = file[directory.len()..].strip_prefix("tests/") {
            reached.single.insert(of_test(name, test, has_tests(file)));
            continue;
        }
        reached.crates.insert(format!("rdeps(={name})"));
        if file.starts_with(LAB) || PRODUCT.iter().any(|directory| file.starts_with(directory)) {
            reached.single.insert(WHOLE.to_owned());
        }
    }
    reached
}

fn modules_about(file: &str) -> impl Iterator<Item = &'static str> {
    // A page or a test that has a feature in its name does not change that feature.
    let is_source = file.contains("/src/");
    let fits = move |part: &&str| {
        if is_source {
            file.contains(part)
        } else {
            file.starts_with(part) && !file.contains("/tests/")
        }
    };
    MODULES.iter().filter(move |(_, parts)| parts.iter().any(fits)).map(|(module, _)| *module)
}

/// A file without is a helper of the others.
fn has_tests(file: &str) -> bool {
    let text = std::fs::read_to_string(root().join(file)).unwrap_or_default();
    text.contains("#[test]") || text.contains("#[tokio::test")
}

fn of_modules(modules: &str) -> String {
    format!("(binary(=e2e) & test(/^({modules})::/))")
}

/// * `path` - of a file in the package's directory of tests: `e2e/mesh.rs`.
fn of_test(package: &str, path: &str, has_tests: bool) -> String {
    let (binary, module) = path.split_once('/').unwrap_or((path, ""));
    let tests = format!("package(={package}) & binary(={})", binary.trim_end_matches(".rs"));
    match module.strip_suffix(".rs") {
        // Others may use what is in these.
        None | Some("main") => format!("({tests})"),
        Some(module) if module.contains('/') || !has_tests => format!("({tests})"),
        Some(module) => format!("({tests} & test(/^{module}::/))"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_module_of_cluster_tests_is_reached_by_files_that_exist() {
        let main = std::fs::read_to_string(root().join("tests/tests/e2e/main.rs")).unwrap();
        let declared = main.lines().filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';'));
        let files =
            git(&root(), &["ls-files", "--cached", "--others", "--exclude-standard"]).unwrap();
        let reached: BTreeSet<_> = files.iter().flat_map(|file| modules_about(file)).collect();
        assert_eq!(reached, declared.collect());
        for part in MODULES.iter().flat_map(|(_, parts)| *parts) {
            assert!(files.iter().any(|file| file.contains(part)), "no path has {part:?}");
        }
    }

    #[test]
    fn a_change_reaches_who_uses_it_and_a_changed_test_itself() {
        let packages = [("api", "mesh/api/"), ("agent", "userspace/agent/"), ("tests", "tests/")]
            .map(|(name, directory)| (name.to_owned(), directory.to_owned()));
        let check = |files: &[&str], crates: &[&str], single: &[&str]| {
            let files: Vec<_> = files.iter().map(|&file| file.to_owned()).collect();
            let [crates, single] =
                [crates, single].map(|filters| filters.iter().map(|&it| it.to_owned()).collect());
            assert_eq!(reached(&files, &packages), Reached { crates, single }, "{files:?}");
        };
        check(&["README.md", "docs/security.md"], &[], &[&of_modules("manual")]);
        check(&["docs/reference/cli.md"], &[], &[REFERENCE]);
        check(&["vagrant/README.md", "Cargo.lock"], &["all()"], &[WHOLE]);
        check(&["tests/src/lab/mod.rs"], &["rdeps(=tests)"], &[WHOLE, &of_modules("lab")]);
        check(&["tests/tests/e2e/helper.rs"], &[], &["(package(=tests) & binary(=e2e))"]);
        check(&["mesh/api/src/id.rs"], &["rdeps(=api)"], &[WHOLE]);
        let of_agent = ["costs", "exec", "files", "images", "logs", "host_network", "long_life"]
            .map(of_modules);
        let of_agent: Vec<_> = of_agent.iter().map(String::as_str).chain([WHOLE]).collect();
        check(&["userspace/agent/src/lib.rs"], &["rdeps(=agent)"], &of_agent);
        let both = ["tests/tests/e2e/mesh.rs", "userspace/agent/tests/agent/common/mod.rs"];
        let mesh = "(package(=tests) & binary(=e2e) & test(/^mesh::/))";
        check(&both, &[], &[mesh, "(package(=agent) & binary(=agent))"]);
    }
}
