//! `shoal doctor`: says what is wrong with the cluster, a service, or one connection.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use shoal_client::{Client, NAME_LOOKUP_TIMEOUT};
use shoal_doctor::{Finding, Severity, Subject, Target, diagnose};
use shoal_terminal::listing::Format;
use shoal_terminal::say;
use tokio::time::timeout;

use crate::inspect;

/// Flags and arguments of `shoal doctor`.
#[derive(clap::Args)]
pub struct Args {
    /// Output format: json, or a Go template such as '{{.Severity}} {{.Message}}'.
    #[arg(long, value_name = "FORMAT")]
    format: Option<Format>,
    /// Alone, the service to check. With TO:PORT, the client: a service, a task or an IP address.
    #[arg(value_name = "FROM")]
    from: Option<String>,
    /// What the client connects to: a name or an IP address, and a port. Add /udp for UDP.
    #[arg(value_name = "TO:PORT")]
    to: Option<Target>,
}

/// Prints the findings.
///
/// # Errors
/// One of them is an error, or the named service does not exist.
pub async fn run(client: &Client, args: &Args) -> Result<()> {
    let subject = match (&args.from, &args.to) {
        (Some(from), Some(to)) => Subject::Connection(from, to),
        (Some(service), None) => Subject::Service(service),
        (None, _) => Subject::Cluster,
    };
    let findings = diagnose(client, subject).await?;
    say(&match args.format.as_ref() {
        None | Some(Format::Table) => findings.iter().map(Finding::to_string).collect(),
        format => {
            inspect::formatted(&Vec::from_iter(findings.iter().map(Finding::document)), format)?
        }
    });
    let errors = findings.iter().filter(|it| it.severity == Severity::Error).count();
    ensure!(errors == 0, "errors found: {errors}");
    Ok(())
}

/// The arguments that follow a connection from `IP:PORT`, if it goes to a virtual IP.
pub async fn to_virtual_ip(
    client: &Client,
    (from, to): (&str, &str),
    format: &Format,
) -> Option<Args> {
    let (from, to): (SocketAddr, Target) = (from.parse().ok()?, to.parse().ok()?);
    let services = timeout(NAME_LOOKUP_TIMEOUT, client.services()).await.ok()?.ok()?;
    let mut addresses = services.iter().flat_map(|it| &it.virtual_ips);
    let is_virtual = addresses.any(|it| it.address.split('/').next() == Some(&to.host));
    is_virtual.then(|| Args {
        format: Some(format.clone()),
        from: Some(from.ip().to_string()),
        to: Some(to),
    })
}
