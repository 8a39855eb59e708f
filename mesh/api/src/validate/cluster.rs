//! Checks the specs of clusters and nodes, and the address pools that subnets are cut from.
//!
//! Source: `SwarmKit`, manager/controlapi/cluster.go; moby, daemon/cluster, for the texts.

use std::ops::RangeInclusive;

use ipnetwork::Ipv4Network;
use prost::Message;

use super::common::size;
use super::error::Invalid;
use super::network::{LONGEST_PREFIX, SHORTEST_PREFIX};
use crate::balancing::{self, InvalidBalancing};
use crate::duration::NODE_CERT_EXPIRY_MIN;
use crate::{
    CaSpec, ClusterSpec, ExternalCa, NodeAvailability, NodeDescription, NodeRole, NodeSpec,
    RaftSpec, SUBNET_SIZE,
};

/// A cluster has this name, as in Docker.
pub const CLUSTER_NAME: &str = "default";
/// Shortest heartbeat period. A node is down after three missed heartbeats, so with a shorter
/// period a moment's load on the network or on the leader's disk would take every node down.
const SHORTEST_HEARTBEAT_NS: u64 = 100_000_000;

/// What a spec may set as the time between two heartbeats of the leader.
const RAFT_HEARTBEAT_NS: RangeInclusive<u64> = 50_000_000..=30_000_000_000;
/// What it may set as the leader's silence before an election. Without a leader the setting cannot
/// be taken back, so a slip must not cost more than a minute.
const ELECTION_TIMEOUT_NS: RangeInclusive<u64> = 1_000_000_000..=60_000_000_000;

/// With the next one, below the ports of SNAT.
const WIREGUARD_PORTS: RangeInclusive<u32> = 1024..=60_998;

/// Largest description of a node, in bytes. It holds some names, versions and numbers.
const MAX_DESCRIPTION_BYTES: usize = 16 << 10;

/// Checks the parts of a cluster's spec that do not depend on other objects.
///
/// # Errors
/// The first rule that the spec breaks.
pub fn cluster_spec(spec: &ClusterSpec) -> Result<(), Invalid> {
    if spec.name != CLUSTER_NAME {
        return Err(Invalid::ClusterName);
    }
    size("cluster", spec.encoded_len())?;
    crate::policy::egress_rules(spec.egress())?;
    if spec.dispatcher_heartbeat_ns == Some(0) {
        return Err(Invalid::Heartbeat);
    }
    if spec.dispatcher_heartbeat_ns.is_some_and(|period| period < SHORTEST_HEARTBEAT_NS) {
        return Err(Invalid::HeartbeatTooShort);
    }
    spec.raft.as_ref().map_or(Ok(()), raft_spec)?;
    if spec.health_port > u16::MAX.into() {
        return Err(Invalid::HealthPort { port: spec.health_port });
    }
    if !(1..=600).contains(&spec.shutdown_delay().as_secs()) {
        return Err(Invalid::ShutdownDelay);
    }
    if let Some(port) = spec.wireguard_port.filter(|port| !WIREGUARD_PORTS.contains(port)) {
        return Err(Invalid::WireguardPort { port });
    }
    if let Some(number) = spec.encrypt.filter(|it| crate::Encrypt::try_from(*it).is_err()) {
        return Err(Invalid::Encrypt { number });
    }
    spec.ca.as_ref().map_or(Ok(()), ca_spec)
}

fn raft_spec(raft: &RaftSpec) -> Result<(), Invalid> {
    if raft.snapshot_interval == Some(0) {
        return Err(Invalid::SnapshotInterval);
    }
    if raft.heartbeat_ns.is_some_and(|period| !RAFT_HEARTBEAT_NS.contains(&period)) {
        return Err(Invalid::RaftHeartbeat);
    }
    match (raft.election_timeout_ns, raft.heartbeat_ns) {
        (Some(timeout), _) if !ELECTION_TIMEOUT_NS.contains(&timeout) => {
            Err(Invalid::ElectionTimeout)
        }
        (Some(timeout), Some(period)) if timeout < 2 * period => {
            Err(Invalid::ElectionBeforeHeartbeat)
        }
        _ => Ok(()),
    }
}

fn ca_spec(ca: &CaSpec) -> Result<(), Invalid> {
    let least = u64::try_from(NODE_CERT_EXPIRY_MIN.as_nanos()).unwrap_or(u64::MAX);
    if ca.node_cert_expiry_ns.is_some_and(|expiry| expiry < least) {
        return Err(Invalid::CertExpiry);
    }
    let host = |external: &ExternalCa| {
        let rest = external.url.strip_prefix("https://");
        rest.is_some_and(|rest| rest.split(['/', ':']).next().is_some_and(|host| !host.is_empty()))
    };
    match ca.external_cas.iter().find(|external| !host(external)) {
        Some(external) => Err(Invalid::ExternalCa { url: external.url.clone() }),
        None => Ok(()),
    }
}

/// Checks the parts of a node's spec that do not depend on other objects.
///
/// # Errors
/// The first rule that the spec breaks.
pub fn node_spec(spec: &NodeSpec) -> Result<(), Invalid> {
    size("node", spec.encoded_len())?;
    if NodeAvailability::try_from(spec.availability).is_err() {
        return Err(Invalid::Availability { availability: spec.availability.to_string() });
    }
    if NodeRole::try_from(spec.role).is_err() {
        return Err(Invalid::Role { role: spec.role.to_string() });
    }
    if let Some(text) = spec.labels.get(balancing::WEIGHT_LABEL) {
        balancing::weight(text)
            .map_err(|why| InvalidBalancing::Value("label shoal.weight", why))?;
    }
    if spec.labels.keys().any(String::is_empty) { Err(Invalid::Label) } else { Ok(()) }
}

/// Checks a node's description of itself. One that is too long would fill a batch that could never
/// be committed.
///
/// # Errors
/// The description is too long.
pub fn node_description(description: &NodeDescription) -> Result<(), Invalid> {
    let (bytes, most) = (description.encoded_len(), MAX_DESCRIPTION_BYTES);
    if bytes > most { Err(Invalid::Description { bytes, most }) } else { Ok(()) }
}

/// Checks the address pools that subnets are cut from.
///
/// * `subnet_size` - prefix length of the subnets; 0 means the default.
///
/// # Errors
/// The first rule that the pools break.
pub fn address_pools(pools: &[String], subnet_size: u32) -> Result<(), Invalid> {
    let size = if subnet_size == 0 { SUBNET_SIZE } else { subnet_size };
    if !(SHORTEST_PREFIX..=LONGEST_PREFIX).contains(&size) {
        return Err(Invalid::SubnetSize { size });
    }
    let mut known: Vec<Ipv4Network> = Vec::new();
    for pool in pools {
        let parsed = pool.parse::<Ipv4Network>().ok().filter(|_| pool.contains('/'));
        let parsed = parsed.ok_or_else(|| Invalid::Pool { pool: pool.clone() })?;
        if size < u32::from(parsed.prefix()) {
            return Err(Invalid::PoolTooSmall { pool: pool.clone(), size });
        }
        if let Some(other) = known.iter().find(|other| other.overlaps(parsed)) {
            return Err(Invalid::PoolsOverlap { pool: pool.clone(), other: other.to_string() });
        }
        super::network::assignable(parsed)?;
        known.push(parsed);
    }
    Ok(())
}

/// Checks that a spec has a health port if it sets options for that.
///
/// # Errors
/// It has none.
pub fn health_options(old: &ClusterSpec, new: &ClusterSpec) -> Result<(), Invalid> {
    let options = |it: &ClusterSpec| (it.shutdown_delay(), it.healthy_when_drained());
    let is_set = ![old, &ClusterSpec::default()].map(options).contains(&options(new));
    if is_set && new.health_port == 0 { Err(Invalid::NoHealthPort) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::super::MAX_SPEC_BYTES;
    use super::*;

    fn check(edit: impl FnOnce(&mut ClusterSpec), expected: Result<(), &str>) {
        let mut spec = ClusterSpec { name: CLUSTER_NAME.into(), ..ClusterSpec::default() };
        edit(&mut spec);
        let got = cluster_spec(&spec).map_err(|invalid| invalid.to_string());
        assert_eq!(got, expected.map_err(str::to_owned));
    }

    fn expiry(seconds: u64) -> Option<CaSpec> {
        let node_cert_expiry_ns = Some(seconds * 1_000_000_000);
        Some(CaSpec { node_cert_expiry_ns, ..CaSpec::default() })
    }

    fn external(url: &str) -> Option<CaSpec> {
        let external = ExternalCa { url: url.into(), ..ExternalCa::default() };
        Some(CaSpec { external_cas: vec![external], ..CaSpec::default() })
    }

    #[test]
    fn a_cluster_is_named_default() {
        check(|_| {}, Ok(()));
        check(|spec| spec.name = "prod".into(), Err("swarm spec must be named \"default\""));
    }

    #[test]
    fn a_certificate_lives_for_an_hour_at_least() {
        check(|spec| spec.ca = expiry(3_600), Ok(()));
        let text = "minimum certificate expiry time is: 1h0m0s";
        check(|spec| spec.ca = expiry(3_599), Err(text));
    }

    #[test]
    fn periods_are_not_zero() {
        let text = "dispatcher heartbeat period must be a positive duration";
        check(|spec| spec.dispatcher_heartbeat_ns = Some(0), Err(text));
        let text = "dispatcher heartbeat period must be at least 100ms";
        check(|spec| spec.dispatcher_heartbeat_ns = Some(99_999_999), Err(text));
        check(|spec| spec.dispatcher_heartbeat_ns = Some(100_000_000), Ok(()));
        let raft = RaftSpec { snapshot_interval: Some(0), ..RaftSpec::default() };
        check(|spec| spec.raft = Some(raft), Err("snapshot interval must be at least 1 entry"));
    }

    #[test]
    fn an_election_waits_for_two_heartbeats_and_a_minute_at_most() {
        let timed = |heartbeat: Option<u64>, election: Option<u64>, expected| {
            let raft = RaftSpec {
                heartbeat_ns: heartbeat.map(|ms| ms * 1_000_000),
                election_timeout_ns: election.map(|ms| ms * 1_000_000),
                ..RaftSpec::default()
            };
            check(|spec| spec.raft = Some(raft), expected);
        };
        timed(Some(1_000), Some(10_000), Ok(()));
        timed(Some(50), None, Ok(()));
        timed(None, Some(1_000), Ok(()));
        timed(Some(49), None, Err("Raft heartbeat must be between 50ms and 30s"));
        for election in [0, 999, 60_001] {
            timed(None, Some(election), Err("Raft election timeout must be between 1s and 1m0s"));
        }
        let text = "Raft election timeout must be at least twice the Raft heartbeat";
        timed(Some(1_000), Some(1_999), Err(text));
    }

    #[test]
    fn an_external_ca_is_asked_over_https() {
        check(|spec| spec.ca = external("https://ca.example:8888/sign"), Ok(()));
        for url in ["http://ca.example", "ca.example", "https://", "https:///sign", ""] {
            let text = format!("invalid external CA URL {url:?}: use https://HOST[:PORT]/PATH");
            check(|spec| spec.ca = external(url), Err(&text));
        }
    }

    #[test]
    fn a_spec_that_no_batch_could_bear_is_refused() {
        let large = |labels: &mut std::collections::BTreeMap<String, String>| {
            labels.insert("note".into(), "x".repeat(MAX_SPEC_BYTES));
        };
        let mut node = NodeSpec::default();
        large(&mut node.labels);
        assert!(matches!(node_spec(&node), Err(Invalid::TooLarge { what: "node", .. })));
        let mut spec = ClusterSpec { name: CLUSTER_NAME.into(), ..ClusterSpec::default() };
        large(&mut spec.labels);
        assert!(matches!(cluster_spec(&spec), Err(Invalid::TooLarge { what: "cluster", .. })));
    }

    #[test]
    fn a_node_is_available_in_a_way_that_is_known() {
        assert_eq!(node_spec(&NodeSpec::default()), Ok(()));
        let unknown = NodeSpec { availability: 9, ..NodeSpec::default() };
        let text = node_spec(&unknown).unwrap_err().to_string();
        assert_eq!(text, "invalid Availability: \"9\"");
        let unknown = NodeSpec { role: 9, ..NodeSpec::default() };
        assert_eq!(node_spec(&unknown).unwrap_err().to_string(), "invalid Role: \"9\"");
        let labels = [(String::new(), "x".to_owned())].into();
        let unnamed = NodeSpec { labels, ..NodeSpec::default() };
        assert_eq!(node_spec(&unnamed), Err(Invalid::Label));
    }

    fn check_pools(pools: &[&str], size: u32, expected: Result<(), &str>) {
        let pools: Vec<String> = pools.iter().map(|pool| (*pool).to_owned()).collect();
        let got = address_pools(&pools, size).map_err(|invalid| invalid.to_string());
        assert_eq!(got, expected.map_err(str::to_owned), "{pools:?} {size}");
    }

    #[test]
    fn pools_hold_the_subnets_that_are_cut_from_them() {
        check_pools(&[], 0, Ok(()));
        check_pools(&["10.0.0.0/8", "172.16.0.0/12"], 26, Ok(()));
        check_pools(&["10.7.0.0/26"], 26, Ok(()));
        check_pools(&[], 30, Err("subnet size is out of range: 30"));
        check_pools(&[], 7, Err("subnet size is out of range: 7"));
        let text = "invalid CIDR: \"10.7.0.0/26\". Subnet size is too small for pool: 24";
        check_pools(&["10.7.0.0/26"], 24, Err(text));
        for bad in ["10.0.0.0", "fd00::/8", "ten"] {
            check_pools(&[bad], 24, Err(&format!("invalid base pool {bad}: use an IPv4 CIDR")));
        }
        let text = "base pool 10.1.0.0/16 overlaps with 10.0.0.0/8";
        check_pools(&["10.0.0.0/8", "10.1.0.0/16"], 24, Err(text));
    }
}
