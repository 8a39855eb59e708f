//! The flags that change a cluster's spec, shared by `init`, `update` and `ca`.
//!
//! A flag that was not given changes nothing. Limits are the managers' to check.

use std::time::Duration;

use shoal_api::Words as _;
use shoal_api::{CaSpec, ClusterSpec, Encrypt, ExternalCa, RaftSpec};
use shoal_docker_model::human::parse_duration;

use super::pem;
use crate::service::network_policy::{Rules, egress};

/// What `init` and `update` may set.
#[derive(clap::Args, Debug, Default)]
pub struct SpecFlags {
    /// Number of old tasks to retain per slot; negative retains all [default: 5].
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    task_history_limit: Option<i64>,
    /// TCP port on which every node responds to load balancer health checks while it can serve
    /// traffic; 0 disables it [default: 0].
    #[arg(long, value_name = "PORT")]
    health_port: Option<u16>,
    /// Whether a drained node passes or fails those health checks [default: fail].
    #[arg(long, value_name = "pass|fail", value_parser = health_on_drain)]
    health_on_drain: Option<bool>,
    /// How long a node that shuts down fails those health checks before it stops its tasks, from 1s
    /// to 10m [default: 10s].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    shutdown_delay: Option<Duration>,
    /// Traffic between nodes to encrypt with WireGuard: all, or none except on networks with the
    /// option `encrypted` [default of a new cluster: none].
    #[arg(long, value_name = "all|none", value_parser = encrypt)]
    pub encrypt: Option<Encrypt>,
    /// UDP port of WireGuard on every node; a key rotation also uses the next port [default: 2377].
    #[arg(long, value_name = "PORT")]
    pub wireguard_port: Option<u16>,
    /// Send bulk TCP flows between nodes as plain TCP to the data path port where probes pass
    /// (auto), or always through the tunnel (off) [default of a new cluster: auto].
    #[arg(long, value_name = "auto|off", value_parser = tunnel_bypass)]
    pub tunnel_bypass: Option<bool>,
    /// What all tasks may call outside their overlay networks, as one ordered list such as
    /// 'deny 169.254.169.254, all'. A call must also pass its service's --egress [default: all].
    #[arg(long, value_name = "RULES", value_parser = egress, action = clap::ArgAction::Append)]
    pub egress: Vec<Rules>,
    /// Agent heartbeat interval. After three missed heartbeats a node is down, or unknown if its
    /// host still responds to other nodes [default: 1s].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    dispatcher_heartbeat: Option<Duration>,
    /// Number of Raft snapshots to retain in addition to the latest [default: 0].
    #[arg(long, value_name = "N")]
    max_snapshots: Option<u64>,
    /// Number of log entries between Raft snapshots [default: 10000].
    #[arg(long, value_name = "N")]
    snapshot_interval: Option<u64>,
    /// Maximum interval between the Raft leader's heartbeats; at least two are sent per second.
    /// `0s` adapts to the latency between managers [default: 0s].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    raft_heartbeat: Option<Duration>,
    /// Raft election timeout: time without a leader heartbeat before a new election, from 1s to 1m.
    /// `0s` adapts to the latency between managers [default: 0s].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    raft_election_timeout: Option<Duration>,
    #[command(flatten)]
    pub ca: CaFlags,
}

/// What `ca` may set, too.
#[derive(clap::Args, Debug, Default)]
pub struct CaFlags {
    /// Validity period of node certificates, at least one hour [default: 2160h0m0s].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub cert_expiry: Option<Duration>,
    /// External CA that signs node certificates:
    /// `protocol=cfssl,url=https://HOST/PATH[,cacert=FILE]`.
    #[arg(long, value_name = "SPEC", value_parser = external_ca)]
    pub external_ca: Vec<ExternalCa>,
}

impl SpecFlags {
    /// Writes what was given into a spec; tells whether that was anything.
    pub fn merge(&self, spec: &mut ClusterSpec) -> bool {
        let mut given = false;
        let mut set = |given_here: bool| given |= given_here;
        if let Some(limit) = self.task_history_limit {
            spec.task_history_limit = Some(limit);
            set(true);
        }
        if let Some(port) = self.health_port {
            spec.health_port = port.into();
            set(true);
        }
        spec.healthy_when_drained = self.health_on_drain.or(spec.healthy_when_drained);
        spec.shutdown_delay_ns = self.shutdown_delay.map(nanos).or(spec.shutdown_delay_ns);
        set(self.health_on_drain.is_some() || self.shutdown_delay.is_some());
        spec.encrypt = self.encrypt.map(i32::from).or(spec.encrypt);
        spec.wireguard_port = self.wireguard_port.map(u32::from).or(spec.wireguard_port);
        set(self.encrypt.is_some() || self.wireguard_port.is_some());
        spec.tunnel_bypass = self.tunnel_bypass.or(spec.tunnel_bypass);
        set(self.tunnel_bypass.is_some());
        if !self.egress.is_empty() {
            let rules = self.egress.iter().flat_map(|it| it.0.clone()).collect();
            spec.egress = Some(shoal_api::EgressRules { rules });
            set(true);
        }
        if let Some(period) = self.dispatcher_heartbeat {
            spec.dispatcher_heartbeat_ns = Some(nanos(period));
            set(true);
        }
        let raft = (self.max_snapshots, self.snapshot_interval);
        if raft != (None, None) {
            let spec = spec.raft.get_or_insert_with(RaftSpec::default);
            spec.max_snapshots = raft.0.or(spec.max_snapshots);
            spec.snapshot_interval = raft.1.or(spec.snapshot_interval);
            set(true);
        }
        let fixed = |time: Duration| (!time.is_zero()).then(|| nanos(time));
        if let Some(period) = self.raft_heartbeat {
            spec.raft.get_or_insert_default().heartbeat_ns = fixed(period);
            set(true);
        }
        if let Some(timeout) = self.raft_election_timeout {
            spec.raft.get_or_insert_default().election_timeout_ns = fixed(timeout);
            set(true);
        }
        set(self.ca.merge(spec));
        given
    }
}

fn encrypt(word: &str) -> Result<Encrypt, String> {
    Encrypt::from_word(word).ok_or_else(|| "use all or none".to_owned())
}

fn health_on_drain(word: &str) -> Result<bool, String> {
    match word.to_ascii_lowercase().as_str() {
        "pass" => Ok(true),
        "fail" => Ok(false),
        _ => Err("use pass or fail".to_owned()),
    }
}

fn tunnel_bypass(word: &str) -> Result<bool, String> {
    match word.to_ascii_lowercase().as_str() {
        "auto" => Ok(true),
        "off" => Ok(false),
        _ => Err("use auto or off".to_owned()),
    }
}

impl CaFlags {
    /// Writes what was given into a spec; tells whether that was anything.
    pub fn merge(&self, spec: &mut ClusterSpec) -> bool {
        if self.cert_expiry.is_none() && self.external_ca.is_empty() {
            return false;
        }
        let ca = spec.ca.get_or_insert_with(CaSpec::default);
        if let Some(expiry) = self.cert_expiry {
            ca.node_cert_expiry_ns = Some(nanos(expiry));
        }
        if !self.external_ca.is_empty() {
            ca.external_cas = self.external_ca.clone();
        }
        true
    }
}

/// At most a century, by [`parse_duration`].
fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Reads `protocol=cfssl,url=https://HOST/PATH[,cacert=FILE]`.
fn external_ca(text: &str) -> Result<ExternalCa, String> {
    let (mut protocol, mut url, mut cacert_pem) = (false, None, String::new());
    for field in text.split(',') {
        let (key, value) = field
            .split_once('=')
            .ok_or_else(|| format!("invalid field '{field}' must be a key=value pair"))?;
        match key.to_lowercase().as_str() {
            "protocol" if value.eq_ignore_ascii_case("cfssl") => protocol = true,
            "protocol" => return Err(format!("unrecognized external CA protocol {value}")),
            "url" => url = Some(value.to_owned()),
            "cacert" => {
                cacert_pem = pem::read(value).map_err(|error| {
                    format!("unable to read CA cert for external CA: {value}: {error}")
                })?;
            }
            _ => return Err(format!("unknown field '{key}': use protocol, url and cacert")),
        }
    }
    if !protocol {
        return Err("the external-ca option needs a protocol= parameter".to_owned());
    }
    let url = url.ok_or("the external-ca option needs a url= parameter")?;
    // What is asked for there is a manager's trust; nobody may read or change it on its way.
    if !url.starts_with("https://") || url.len() == "https://".len() {
        return Err(format!("invalid external CA url {url:?}: use https://HOST/PATH"));
    }
    Ok(ExternalCa { url, cacert_pem })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: SpecFlags,
    }

    fn merged(arguments: &[&str], mut spec: ClusterSpec) -> Option<ClusterSpec> {
        let line = Line::try_parse_from(["x"].iter().chain(arguments)).unwrap();
        line.flags.merge(&mut spec).then_some(spec)
    }

    #[test]
    fn only_what_was_given_changes() {
        let before = ClusterSpec {
            name: "default".into(),
            task_history_limit: Some(7),
            raft: Some(RaftSpec { max_snapshots: Some(3), ..RaftSpec::default() }),
            autolock: true,
            ..ClusterSpec::default()
        };
        assert_eq!(merged(&[], before.clone()), None);
        let arguments = ["--snapshot-interval", "500", "--dispatcher-heartbeat", "2s"];
        let after = merged(&arguments, before.clone()).unwrap();
        let raft = RaftSpec {
            max_snapshots: Some(3),
            snapshot_interval: Some(500),
            ..RaftSpec::default()
        };
        let expected = ClusterSpec {
            raft: Some(raft),
            dispatcher_heartbeat_ns: Some(2_000_000_000),
            ..before
        };
        assert_eq!(after, expected);
    }

    #[test]
    fn a_time_of_raft_is_set_and_zero_takes_it_back() {
        let both = ["--raft-heartbeat", "200ms", "--raft-election-timeout", "5s"];
        let set = merged(&both, ClusterSpec::default()).unwrap();
        assert_eq!(set.raft.unwrap().election_timeout_ns, Some(5_000_000_000));
        let raft = merged(&["--raft-election-timeout", "0s"], set).unwrap().raft.unwrap();
        assert_eq!((raft.heartbeat_ns, raft.election_timeout_ns), (Some(200_000_000), None));
    }

    #[test]
    fn a_negative_history_keeps_all() {
        let after = merged(&["--task-history-limit", "-1"], ClusterSpec::default()).unwrap();
        assert_eq!(after.task_history_limit, Some(-1));
    }

    #[test]
    fn an_expiry_is_read_as_go_reads_it() {
        let expiry = |text| {
            let line = Line::try_parse_from(["x", "--cert-expiry", text]).ok()?;
            let mut spec = ClusterSpec::default();
            line.flags.merge(&mut spec);
            spec.ca?.node_cert_expiry_ns
        };
        assert_eq!(expiry("2160h0m0s"), Some(7_776_000_000_000_000));
        assert_eq!(expiry("90d"), None);
    }

    #[test]
    fn an_external_ca_needs_protocol_and_an_https_url() {
        let check = |text: &str, expected: &str| {
            assert_eq!(external_ca(text).unwrap_err(), expected, "{text}");
        };
        check("cfssl", "invalid field 'cfssl' must be a key=value pair");
        check("url=https://a/", "the external-ca option needs a protocol= parameter");
        check("protocol=cfssl", "the external-ca option needs a url= parameter");
        check("protocol=acme,url=https://a/", "unrecognized external CA protocol acme");
        check(
            "protocol=cfssl,url=http://a/",
            "invalid external CA url \"http://a/\": use https://HOST/PATH",
        );
        check(
            "protocol=cfssl,url=https://a/,cacert=/nonexistent",
            "unable to read CA cert for external CA: /nonexistent: No such file or directory \
             (os error 2)",
        );
        let read = external_ca("protocol=CFSSL,url=https://a:8888/sign").unwrap();
        assert_eq!(read.url, "https://a:8888/sign");
        assert_eq!(read.cacert_pem, "");
    }

    #[test]
    fn the_tunnel_bypass_is_auto_or_off() {
        let set = |word| merged(&["--tunnel-bypass", word], ClusterSpec::default())?.tunnel_bypass;
        assert_eq!(["auto", "off"].map(set), [Some(true), Some(false)]);
        assert!(Line::try_parse_from(["x", "--tunnel-bypass", "on"]).is_err());
    }
}
