//! Imports only go down: which crate of the workspace may use which.
//!
//! Dependencies of tests are free; those of build scripts count like any other.

use super::File;

/// Each crate and the crates of the workspace it may use. A crate that is not here is a problem:
/// whoever adds one decides where it stands.
const TABLE: [(&str, &[&str]); 39] = [
    ("base2histogram", &[]),
    ("shoal-datapath", &[]),
    ("shoal-programs", &["shoal-datapath"]),
    ("shoal-api-generator", &[]),
    ("shoal-api", &[]),
    ("shoal-control", &["shoal-api"]),
    ("shoal-identity", &["shoal-api"]),
    ("shoal-routing", &["shoal-api", "shoal-datapath"]),
    ("shoal-loops", &[]),
    ("shoal-metrics", &[]),
    ("shoal-dataplane", &["shoal-routing", "shoal-datapath", "shoal-loops"]),
    ("shoal-transport", &["shoal-identity", "shoal-api"]),
    ("shoal-proxy", &["shoal-api"]),
    ("shoal-audit", &["shoal-api"]),
    ("shoal-images", &["shoal-api"]),
    ("shoal-docker-user", &["shoal-api"]),
    // A process of its own, that the agent starts.
    ("shoal-shim", &["shoal-images", "shoal-api"]),
    (
        "shoal-manager",
        &["shoal-control", "shoal-transport", "shoal-identity", "shoal-api", "shoal-loops"],
    ),
    ("shoal-dns", &["shoal-routing", "shoal-shim", "shoal-api", "shoal-loops"]),
    (
        "shoal-runtime",
        &[
            "shoal-dns",
            "shoal-routing",
            "shoal-transport",
            "shoal-shim",
            // Only for its YAML loader, which reads CDI specs.
            "shoal-stack",
            "shoal-images",
            "shoal-proxy",
            "shoal-api",
            "shoal-loops",
        ],
    ),
    (
        "shoal-agent",
        &[
            "shoal-runtime",
            "shoal-docker-user",
            "shoal-dns",
            "shoal-routing",
            "shoal-transport",
            "shoal-shim",
            "shoal-images",
            "shoal-proxy",
            "shoal-identity",
            "shoal-api",
            "shoal-loops",
        ],
    ),
    ("shoal-stack", &["shoal-api"]),
    ("shoal-docker-model", &["shoal-api"]),
    ("shoal-config", &["shoal-api"]),
    ("shoal-client", &["shoal-api", "shoal-docker-model", "shoal-proxy", "shoal-stack"]),
    (
        "shoal-doctor",
        &["shoal-api", "shoal-client", "shoal-datapath", "shoal-docker-model", "shoal-docker-user"],
    ),
    ("shoal-terminal", &["shoal-api", "shoal-client", "shoal-docker-model"]),
    (
        "shoal-tools",
        &[
            "shoal-api",
            "shoal-client",
            "shoal-config",
            "shoal-datapath",
            "shoal-docker-model",
            "shoal-docker-user",
            "shoal-doctor",
            "shoal-stack",
            "shoal-terminal",
        ],
    ),
    // It asks daemons and holds nothing of theirs. The shim runs commands in tasks; of the datapath
    // it has the names of what is counted.
    (
        "shoal-cli",
        &[
            "shoal-tools",
            "shoal-terminal",
            "shoal-doctor",
            "shoal-client",
            "shoal-config",
            "shoal-stack",
            "shoal-metrics",
            "shoal-docker-model",
            "shoal-shim",
            "shoal-proxy",
            "shoal-identity",
            "shoal-datapath",
            "shoal-api",
        ],
    ),
    (
        "shoal-engine-api",
        &["shoal-audit", "shoal-client", "shoal-docker-model", "shoal-proxy", "shoal-api"],
    ),
    (
        "shoal-node",
        &[
            "shoal-tools",
            "shoal-terminal",
            "shoal-client",
            "shoal-config",
            "shoal-cli",
            "shoal-metrics",
            "shoal-shim",
            "shoal-manager",
            "shoal-agent",
            "shoal-runtime",
            "shoal-dns",
            "shoal-dataplane",
            "shoal-engine-api",
            "shoal-docker-user",
            "shoal-audit",
            "shoal-images",
            "shoal-proxy",
            "shoal-transport",
            "shoal-identity",
            "shoal-api",
            "shoal-loops",
        ],
    ),
    // The simulated cluster is the real control plane and manager on simulated machines.
    ("shoal-simulation", &["shoal-manager", "shoal-control", "shoal-api"]),
    ("shoal-tests", &["shoal-datapath"]),
    (
        "shoal-fuzz",
        &[
            "shoal-manager",
            "shoal-dns",
            "shoal-tests",
            "shoal-identity",
            "shoal-datapath",
            "shoal-api",
        ],
    ),
    ("shoal-fuzz-programs", &["shoal-fuzz"]),
    ("xtask", &["shoal-tests"]),
    ("shoal-counter", &[]),
    ("shoal-chaos", &["xtask", "shoal-tests"]),
    ("shoal-bench", &["xtask", "shoal-tests", "shoal-datapath"]),
];

/// Problems of one manifest.
pub(super) fn check(file: &File) -> Vec<String> {
    let Some(name) = package_name(&file.text) else { return Vec::new() };
    let Some((_, allowed)) = TABLE.iter().find(|(package, _)| *package == name) else {
        return vec![format!(
            "{}: {name} has no line in the table of imports (xtask/src/tidy/imports.rs)",
            file.path
        )];
    };
    used(&file.text)
        .filter(|package| !allowed.contains(package))
        .map(|package| format!("{}: {name} must not use {package}: imports go down", file.path))
        .collect()
}

fn package_name(manifest: &str) -> Option<&str> {
    let package = manifest.split_once("[package]")?.1;
    let line = package.lines().find(|line| line.starts_with("name"))?;
    line.split('"').nth(1)
}

/// The workspace's crates among the dependencies.
fn used(manifest: &str) -> impl Iterator<Item = &str> {
    let mut counts = false;
    manifest.lines().filter_map(move |line| {
        if line.starts_with('[') {
            counts = line.contains("dependencies") && !line.contains("dev-dependencies");
        }
        let name = line.split(['.', ' ', '=']).next()?;
        (counts && name.starts_with("shoal-")).then_some(name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(text: &str) -> File {
        File { path: "x/Cargo.toml".into(), text: text.into() }
    }

    #[test]
    fn an_import_upward_is_a_problem() {
        let up =
            "[package]\nname = \"shoal-api\"\n[dependencies]\nshoal-control.workspace = true\n";
        assert_eq!(
            check(&manifest(up)),
            ["x/Cargo.toml: shoal-api must not use shoal-control: imports go down"]
        );
    }

    #[test]
    fn an_import_downward_or_for_tests_is_none() {
        let down = "[package]\nname = \"shoal-control\"\n[dependencies]\nshoal-api = { path = \"\" }\n\
                    [dev-dependencies]\nshoal-manager.workspace = true\n";
        assert!(check(&manifest(down)).is_empty());
    }

    #[test]
    fn a_crate_without_a_place_is_a_problem() {
        assert_eq!(check(&manifest("[package]\nname = \"shoal-more\"\n")).len(), 1);
    }

    #[test]
    fn a_workspace_manifest_has_no_package_and_no_problem() {
        assert!(check(&manifest("[workspace]\nmembers = []\n")).is_empty());
    }
}
