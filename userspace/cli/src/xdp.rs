//! `shoal xdp`, and what other commands say about the hooks of a node's NICs.

use std::fmt::Write as _;

use anyhow::ensure;
use serde_json::{Value, json};
use shoal_api::escape::terminal;
use shoal_api::{InfoRequest, InfoResponse, NicHook, NicReport, StartXdpRequest};
use shoal_client::Client;
use shoal_doctor::local::{xdp_percent, xdp_share};
use shoal_terminal::say;

/// Verbs of `shoal xdp`.
#[derive(clap::Subcommand)]
pub enum Verb {
    /// Start XDP now on the NICs that would get it at the next boot.
    ///
    /// Their links go down for up to 10 seconds, and other nodes avoid this one meanwhile. Drain
    /// the node first if its tasks must stay reachable. If no neighbour responds in the following
    /// minute, XDP is detached again. `shoal info` shows which NICs have XDP, and why.
    Start,
}

/// Does what the verb says.
///
/// # Errors
/// No NIC can get XDP, or a driver has refused it.
pub async fn run(client: &Client, Verb::Start: Verb) -> anyhow::Result<()> {
    let mut local = client.local().await?;
    let before = local.info(InfoRequest {}).await?.into_inner().nics;
    let waiting: Vec<&str> =
        before.iter().filter(|nic| nic.awaits_boot).map(|nic| nic.name.as_str()).collect();
    if !waiting.is_empty() {
        let names = terminal(&waiting.join(", ")).into_owned();
        eprintln!("Starting XDP on {names}. The link goes down for up to 10 seconds.");
    }
    let nics = local.start_xdp(StartXdpRequest {}).await?.into_inner().nics;
    nics.iter().for_each(|nic| say(&format!("{}\n", terminal(&nic.to_string()))));
    let has_xdp = |nic: &NicReport| nic.hook() != NicHook::Tc;
    let is_refused = |nic: &NicReport| waiting.contains(&nic.name.as_str()) && !has_xdp(nic);
    ensure!(!nics.iter().any(is_refused), "a NIC has refused XDP, and keeps using TC");
    ensure!(nics.iter().any(has_xdp), "no NIC of this node is waiting for XDP");
    Ok(())
}

/// Says on stderr which NICs get XDP at the next boot. The node works without it, so an error in
/// asking is ignored.
pub async fn tell_of_next_boot(client: &Client) {
    let Ok(mut local) = client.local().await else { return };
    let Ok(info) = local.info(InfoRequest {}).await else { return };
    for nic in info.get_ref().nics.iter().filter(|nic| nic.awaits_boot) {
        eprintln!("{}.", terminal(&nic.to_string()));
    }
}

/// The [`document`] of this node.
pub fn of_info(info: &InfoResponse) -> Value {
    document(&info.nics, xdp_percent(info))
}

/// The field `XDP` of `info` and of `node inspect`.
pub fn document(nics: &[NicReport], percent: Option<u32>) -> Value {
    let nic = |nic: &NicReport| {
        json!({
            "Name": nic.name,
            "Driver": nic.driver,
            "Bond": nic.bond,
            "Hook": nic.hook().word(),
            "Reason": nic.reason,
            "AwaitsBoot": nic.awaits_boot,
        })
    };
    json!({ "NICs": nics.iter().map(nic).collect::<Value>(), "ForwardedPercent": percent })
}

/// Lays a [`document`] out for people. One without NICs has no text.
pub fn write(out: &mut String, document: &Value) -> std::fmt::Result {
    let Some(nics) = document["NICs"].as_array().filter(|it| !it.is_empty()) else { return Ok(()) };
    writeln!(out, "XDP:")?;
    for nic in nics {
        let text = |key: &str| nic[key].as_str().unwrap_or_default().to_owned();
        let mut nic = NicReport {
            name: text("Name"),
            driver: text("Driver"),
            bond: text("Bond"),
            reason: text("Reason"),
            ..NicReport::default()
        };
        nic.set_hook(shoal_api::Words::from_word(&text("Hook")).unwrap_or_default());
        writeln!(out, " {nic}")?;
    }
    match document["ForwardedPercent"].as_u64() {
        Some(percent) => writeln!(out, " {}", xdp_share(percent)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_nic_has_a_line_and_the_share_follows() {
        let nic = NicReport {
            name: "eth1".into(),
            driver: "igb".into(),
            bond: "bond0".into(),
            hook: NicHook::Xdp.into(),
            reason: "it is faster".into(),
            awaits_boot: false,
        };
        let mut text = String::new();
        write(&mut text, &document(&[], None)).unwrap();
        assert_eq!(text, "");
        write(&mut text, &document(&[nic], Some(97))).unwrap();
        let expected = "XDP:\n eth1 (igb, in bond0) uses XDP: it is faster\n XDP has handled 97% \
                        of the forwarded packets\n";
        assert_eq!(text, expected);
    }
}
