//! The stacks of `examples/`, deployed unchanged as their README says.
//!
//! Test images with the real programs replace the public ones, and a registry mirror in the lab
//! serves them. The lab has no internet access.

mod etcd;
mod postgres;
mod traefik;

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::Result;
use serde_json::Value;
use shoal_tests::cluster::Cluster;
use shoal_tests::images::{Registry, saved};
use shoal_tests::lab::{CLIENT, checked};

/// Starts a mirror of the public registry, for the daemons that start afterwards.
fn mirror(cluster: &mut Cluster) -> Result<Registry> {
    let addr = SocketAddr::new(cluster.lab.addr(CLIENT).into(), 5000);
    let mirror = cluster.lab.inside(CLIENT, || Registry::start_at(addr, false))??;
    cluster.lab.set("SHOAL_REGISTRY_MIRRORS", &format!("http://{addr}"));
    // Keeps a daemon's lookup of the public registry from this machine's DNS server.
    cluster.lab.set("RES_OPTIONS", "attempts:0");
    Ok(mirror)
}

/// Gives the mirror an image. Its layers stay uncompressed: a debug build inflates slowly.
fn push(cluster: &Cluster, name: &str, config: &Value, layers: &[Vec<u8>]) -> Result<()> {
    let archive = cluster.lab.dir().join("example.tar");
    fs::write(&archive, saved(name, config, layers))?;
    let from = format!("docker-archive:{}", archive.display());
    let to = format!("docker://{}:5000/{name}", cluster.lab.addr(CLIENT));
    let copy = ["skopeo", "--insecure-policy", "copy", "--quiet", "--dest-tls-verify=false"];
    cluster.lab.run(CLIENT, &[&copy[..], &["--preserve-digests", &from, &to]].concat())?;
    Ok(fs::remove_file(archive)?)
}

/// Deploys an example under its own name, and waits until its services run.
fn deploy(cluster: &Cluster, name: &str, (variable, value): (&str, &str)) -> Result<()> {
    let file =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../examples/{name}/compose.yml"));
    let mut shoal = cluster.lab.command("n1", &cluster.lab.binary().to_string_lossy());
    shoal.env(variable, value).args(["stack", "deploy", "-c"]).arg(file).arg(name);
    checked("stack deploy", &cluster.lab.output("n1", &mut shoal)?).map(drop)
}
