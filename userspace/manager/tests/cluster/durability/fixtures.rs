//! Bytes of each release, kept: this release reads them, starts a manager from them and goes on.
//!
//! `SHOAL_BLESS=1 cargo nextest run -p shoal-manager bytes_of_every_release` writes those of this
//! release, into a directory named by its version; to be done once, before it is tagged. Raft's
//! messages are beside them, made by `src/types.rs`. The directory `96fedba` is of that commit,
//! which counts as a release but still called itself 0.1.0.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::TryStreamExt;
use prost::Message as _;
use shoal_api::{
    AddressSpec, CreateAddressRequest, CreateConfigRequest, CreateNetworkRequest,
    CreateSecretRequest, CreateServiceRequest, FileReference, FileSpec, IssuedCertificate,
    ListRequest, Mount, MountType, NetworkAttachmentConfig, NetworkSpec, NodeRole, PortConfig,
    ServiceMode, SigningCa, UpdateDenyListRequest,
};
use shoal_identity::{BackupKey, Csr, Identity, Root, csr};
use shoal_manager::backup::{self, NodeFiles};
use shoal_manager::{Manager, NewCluster, Timings};
use tokio::net::TcpListener;

use crate::harness::{Host, eventually, now, spec};

/// Major and minor version of this release.
const RELEASE: &str =
    concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
/// What lies in a manager's directory, and in the fixture.
const FILES: [&str; 4] = ["vault", "manager", "raft.redb", "snapshot"];
const SERVICES: usize = 25;
/// Services that a leader rewrites by itself: one with a named volume, and a scheduled job.
const REWRITTEN: [&str; 2] = ["db", "nightly"];
/// What [`additions`] gave; since 0.2.
const ADDITIONS: &str = "additions";

fn fixture(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(release)
}

fn key() -> BackupKey {
    BackupKey::from_bytes([21; 32])
}

fn names() -> Vec<String> {
    (0..SERVICES).map(|number| format!("web{number:02}")).collect()
}

/// The same node in every run.
async fn host() -> (Host, TcpListener) {
    // Both a snapshot and a log behind it.
    let timings = Timings { snapshot_after: 10, kept_entries: 2, ..Timings::default() };
    Host::new(42, &timings).await
}

/// A service with a network, a secret, a config and a restricted range of ports.
async fn create_with_every_kind_of_object(host: &Host, name: &str) {
    let mut control = host.control();
    let network = NetworkSpec { name: "back".into(), attachable: true, ..NetworkSpec::default() };
    control.create_network(CreateNetworkRequest { spec: Some(network) }).await.unwrap();
    let file = Some(FileSpec { name: "key".into(), data: "data".into(), ..FileSpec::default() });
    let secret = control.create_secret(CreateSecretRequest { spec: file.clone() }).await.unwrap();
    let config = control.create_config(CreateConfigRequest { spec: file }).await.unwrap();
    let refer = |id, target: &str| {
        vec![FileReference { id, name: "key".into(), target: target.into(), ..<_>::default() }]
    };
    let mut spec = spec(name, 1);
    let endpoint = spec.endpoint.as_mut().unwrap();
    endpoint.allow_from = vec!["10.0.0.0/8".into()];
    let port = |port| PortConfig { published_port: port, target_port: port, ..<_>::default() };
    endpoint.ports = (8000..8003).map(port).collect();
    let task = spec.task.as_mut().unwrap();
    let (target, aliases) = ("back".into(), vec!["db".into()]);
    task.networks = vec![NetworkAttachmentConfig { target, aliases, ..Default::default() }];
    let container = task.container.as_mut().unwrap();
    container.secrets = refer(secret.into_inner().secret.unwrap().id, "/secret");
    container.configs = refer(config.into_inner().config.unwrap().id, "/config");
    control.create_service(CreateServiceRequest { spec: Some(spec) }).await.unwrap();
}

/// The objects and options that 0.2 added, and a service with a named volume.
async fn create_additions(host: &Host, name: &str) {
    let mut control = host.control();
    let ips = vec!["192.0.2.80".into()];
    let address = AddressSpec { name: "front".into(), ips, ..AddressSpec::default() };
    control.create_address(CreateAddressRequest { spec: Some(address) }).await.unwrap();
    let add = vec!["203.0.113.7".into(), "2001:db8::/32".into()];
    control
        .update_deny_list(UpdateDenyListRequest { list: String::new(), add, remove: Vec::new() })
        .await
        .unwrap();
    let options = [("encrypted".into(), String::new())].into();
    let network = NetworkSpec { name: "private".into(), options, ..NetworkSpec::default() };
    control.create_network(CreateNetworkRequest { spec: Some(network) }).await.unwrap();

    let [mut web, mut db, mut job] = [name, REWRITTEN[0], REWRITTEN[1]].map(|name| spec(name, 1));
    let options = "publish.9000=127.0.0.1 deny-from=198.51.100.0/24 limit-rate=100/s \
        limit-client-rate=10/s prefer=node slow-start=10s canary=10% canary-max-failures=5% \
        reschedule-after=1m scale-on=connections=200 replicas-max=3 api=read-only";
    for (key, value) in options.split(' ').map(|option| option.split_once('=').unwrap()) {
        web.labels.insert(format!("shoal.{key}"), value.into());
    }
    let port = PortConfig { published_port: 9000, target_port: 80, ..PortConfig::default() };
    web.endpoint.as_mut().unwrap().ports.push(port);
    let container = web.task.as_mut().unwrap().container.as_mut().unwrap();
    container.devices.push("/dev/fuse".parse().unwrap());
    container.privileges.get_or_insert_default().no_new_privileges = true;
    let (source, target) = ("data".into(), "/data".into());
    let mount = Mount { r#type: MountType::Volume.into(), source, target, ..Mount::default() };
    db.task.as_mut().unwrap().container.as_mut().unwrap().mounts.push(mount);
    job.set_mode(ServiceMode::ReplicatedJob);
    job.labels.insert("shoal.schedule".into(), "@daily".into());
    for spec in [web, db, job] {
        control.create_service(CreateServiceRequest { spec: Some(spec) }).await.unwrap();
    }
}

/// The part of them that [`objects`] leaves out, encoded.
async fn additions(host: &Host) -> Vec<u8> {
    let mut control = host.control();
    let mut encoded =
        control.list_addresses(ListRequest {}).await.unwrap().get_ref().encode_to_vec();
    encoded.extend(control.get_deny_list(ListRequest {}).await.unwrap().get_ref().encode_to_vec());
    let services = control.list_services(ListRequest {}).await.unwrap().into_inner().services;
    for service in services.into_iter().filter(|it| REWRITTEN.contains(&it.name())) {
        let spec = service.spec.unwrap();
        encoded.extend(spec.task.unwrap().container.as_ref().unwrap().encode_to_vec());
        encoded.extend(spec.schedule.unwrap_or_default().encode_to_vec());
    }
    encoded
}

/// All services, networks, secrets and configs, encoded: a field that is lost makes it differ.
async fn objects(host: &Host) -> Vec<u8> {
    let mut control = host.control();
    let services = control.list_services(ListRequest {}).await.unwrap().into_inner().services;
    let services =
        services.into_iter().filter(|it| it.name() != "zzz" && !REWRITTEN.contains(&it.name()));
    let mut encoded: Vec<u8> = services.flat_map(|service| service.encode_to_vec()).collect();
    encoded.extend(control.list_networks(ListRequest {}).await.unwrap().get_ref().encode_to_vec());
    encoded.extend(control.list_secrets(ListRequest {}).await.unwrap().get_ref().encode_to_vec());
    encoded.extend(control.list_configs(ListRequest {}).await.unwrap().get_ref().encode_to_vec());
    encoded
}

/// Writes this release's bytes.
async fn bless() {
    let directory = fixture(RELEASE);
    fs::create_dir_all(&directory).unwrap();
    let (mut host, listener) = host().await;
    let root = Root::found(&[1; 32], now()).signing_ca();
    let new = NewCluster { root: Some(root.clone()), ..NewCluster::default() };
    let founding = host.founding(new);
    fs::write(directory.join("cluster-id"), founding.cluster_id()).unwrap();
    fs::write(directory.join("root.pem"), &root.cert_pem).unwrap();
    fs::write(directory.join("root.key"), &root.key_pem).unwrap();
    host.run(Manager::init(host.config(), founding), listener).await;
    create_with_every_kind_of_object(&host, &names()[0]).await;
    create_additions(&host, &names()[1]).await;
    for name in &names()[2..] {
        host.create(name).await.unwrap();
    }
    fs::write(directory.join("objects"), objects(&host).await).unwrap();
    fs::write(directory.join(ADDITIONS), additions(&host).await).unwrap();
    let snapshot = host.state_dir().join("snapshot");
    eventually("there is a snapshot", || async { snapshot.exists().then_some(()) }).await;
    let files = NodeFiles { record: b"{}".to_vec(), ..NodeFiles::default() };
    let pieces = host.manager().backup(key(), files).await.unwrap();
    let whole: Vec<u8> = pieces.try_concat().await.unwrap();
    fs::write(directory.join("backup"), whole).unwrap();
    host.stop().await;
    for name in FILES {
        fs::copy(host.state_dir().join(name), directory.join(name)).unwrap();
    }
}

/// A host on a copy of the fixture, with a certificate of today.
async fn from_fixture(directory: &Path) -> (Host, TcpListener) {
    let (mut host, listener) = host().await;
    fs::create_dir_all(host.state_dir()).unwrap();
    for name in FILES {
        fs::copy(directory.join(name), host.state_dir().join(name)).unwrap();
    }
    let read = |name: &str| fs::read_to_string(directory.join(name)).unwrap();
    let ca = SigningCa { cert_pem: read("root.pem"), key_pem: read("root.key") };
    let root = Root::open(&ca, now()).unwrap();
    let member = &mut host.member;
    let identity = Identity {
        node_id: member.node_id.clone(),
        role: NodeRole::Manager,
        cluster_id: read("cluster-id"),
    };
    let request = Csr::parse(&csr::request(&member.key)).unwrap();
    let life = Duration::from_secs(24 * 60 * 60);
    let chain_pem = root.issue(&request, &identity, now(), life, [1; 16], "");
    let issued =
        IssuedCertificate { chain_pem, roots_pem: ca.cert_pem, ..IssuedCertificate::default() };
    let key = member.key.clone();
    member.take(&issued, &key);
    (host, listener)
}

async fn serves(host: &Host, directory: &Path) {
    eventually("it leads and writes", || async { host.writes("zzz").await }).await;
    let mut wanted = names();
    wanted.push("zzz".into());
    if let Ok(kept) = fs::read(directory.join(ADDITIONS)) {
        assert_eq!(additions(host).await, kept);
        wanted.splice(..0, REWRITTEN.map(str::to_owned));
    }
    assert_eq!(host.services().await.unwrap(), wanted);
    // The fixture of 0.1 has services only.
    if directory != fixture("0.1") {
        assert_eq!(objects(host).await, fs::read(directory.join("objects")).unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_of_every_release_start_a_manager_that_goes_on() {
    if std::env::var_os("SHOAL_BLESS").is_some() {
        bless().await;
    }
    for directory in fs::read_dir(fixture("")).unwrap() {
        let directory = directory.unwrap().path();
        let (mut host, listener) = from_fixture(&directory).await;
        host.run(Manager::restart(host.config()), listener).await;
        serves(&host, &directory).await;
        host.stop().await;

        let (mut host, listener) = from_fixture(&directory).await;
        fs::remove_dir_all(host.state_dir()).unwrap();
        let bytes = fs::read(directory.join("backup")).unwrap();
        let restored = backup::open(bytes.as_slice(), &key()).unwrap();
        assert_eq!(restored.node_id(), host.node_id);
        let vault = restored.write(&host.state_dir()).unwrap();
        let config = host.config_with(vault);
        host.run(Manager::force_new_cluster(config, host.join_request()), listener).await;
        serves(&host, &directory).await;
        host.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_of_a_newer_release_is_named_and_left_alone() {
    let directory = fixture("0.1");
    for (name, version) in [("vault", 8), ("snapshot", 8), ("manager", 8)] {
        let (host, _listener) = from_fixture(&directory).await;
        let path = host.state_dir().join(name);
        let mut bytes = fs::read(&path).unwrap();
        // `version=1` and little-endian words both have their low byte there.
        bytes[version] += 7;
        fs::write(&path, &bytes).unwrap();
        let refused = host.refusal().await;
        let sentence = format!("{} is of version 8, this release reads 1", path.display());
        assert_eq!(refused, sentence);
        assert_eq!(fs::read(&path).unwrap(), bytes);
    }
}
