//! Docker's published description of its API drives a fuzzer over the paths of Swarm mode.
//!
//! The description comes from Debian's package of Docker's source, the fuzzer from PyPI.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::checked;
use shoal_tests::{needs_root, root};

use super::from_pypi;

/// The fuzzer and what generates its values: other versions make other requests of a seed.
const SCHEMATHESIS: [&str; 3] =
    ["schemathesis==4.32.5", "hypothesis==6.177.3", "jsonschema-rs==0.60.3"];
/// The package with the description, and where it has it.
const PACKAGE: &str = "golang-github-docker-docker-dev";
const DESCRIPTION: &str = "usr/share/gocode/src/github.com/docker/docker/api/swagger.yaml";

/// The description's file; the first run fetches it, and installs nothing.
fn description() -> Result<PathBuf> {
    let file = root().join("target/docker-swagger.yaml");
    if !file.exists() {
        let begun = tempfile::tempdir_in(root().join("target"))?;
        let fetch = format!("apt-get -qq download {PACKAGE} && dpkg-deb --extract ./*.deb .");
        let output = Command::new("sh").args(["-c", &fetch]).current_dir(&begun).output()?;
        checked(&fetch, &output).context("apt may lack its lists: run `apt-get update`")?;
        std::fs::rename(begun.path().join(DESCRIPTION), &file)?;
    }
    Ok(file)
}

#[test]
fn no_request_made_of_dockers_description_is_a_fault_of_the_server_or_hangs() {
    needs_root!();
    let cluster = Cluster::hosts("ez", 1);
    // An engine would get a part of the requests, and its answers are not ours to judge.
    if cluster.lab.has_engines() {
        return;
    }
    let libraries = cluster.must(from_pypi(&SCHEMATHESIS));
    let description = cluster.must(description());
    cluster.must(cluster.lab.start("n1"));

    let setting = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
    let mut python = cluster.lab.command("n1", "python3");
    python.env("PYTHONPATH", libraries).env("PYTHONHASHSEED", "0").current_dir(cluster.lab.dir());
    python.arg(root().join("tests/tests/e2e/engine_api/schema.py")).arg(description);
    python.arg(cluster.lab.api_socket("n1")).arg(cluster.lab.addr("n1").to_string());
    python.args([setting("SHOAL_SCHEMA_SEED", "1"), setting("SHOAL_SCHEMA_EXAMPLES", "5")]);
    let output = cluster.must(cluster.lab.output("n1", python.stdout(Stdio::inherit())));
    cluster.must(checked("the fuzzer", &output));
    let log = std::fs::read_to_string(cluster.lab.log("n1")).unwrap();
    assert_eq!(log.lines().find(|line| line.contains("panicked")), None);
}
