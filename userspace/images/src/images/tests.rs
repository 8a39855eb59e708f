//! Pulls from a real registry: whole, broken off, forged.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::SystemTime;

use serde_json::json;
use shoal_tests::images::{LOGIN, Layer, Registry, saved, saved_for};
use shoal_tests::needs_root;

use super::*;
use crate::small_disk::SmallDisk;

fn open(dir: impl AsRef<Path>) -> Images {
    open_with(dir, |_| {})
}

fn open_with(dir: impl AsRef<Path>, change: impl FnOnce(&mut Options)) -> Images {
    let mut options = options(dir);
    change(&mut options);
    Images::open(options).unwrap()
}

fn options(dir: impl AsRef<Path>) -> Options {
    Options {
        dir: dir.as_ref().join("images"),
        insecure_registries: Vec::new(),
        registry_mirrors: Vec::new(),
        registry_certificates: "/nonexistent".into(),
        size_max: 64 << 20,
        prefer_local: false,
    }
}

/// Two layers, one of which does not compress.
fn image(text: &str) -> Vec<u8> {
    let mut noise = vec![0_u8; 3 << 20];
    let mut state = 1_u64;
    for byte in &mut noise {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        *byte = (state >> 56).try_into().unwrap();
    }
    let layers =
        [Layer::default().file("noise", &noise), Layer::default().file("text", text.as_bytes())];
    saved("x", &json!({ "Cmd": ["/run"] }), &layers.map(Layer::bytes))
}

fn files(dir: impl AsRef<Path>) -> [usize; 4] {
    ["blobs", "layers", "held", "new"]
        .map(|name| dir.as_ref().join("images").join(name).read_dir().unwrap().count())
}

/// Waits until what was under way when a pull failed has cleared up.
async fn nothing_is_left(dir: &tempfile::TempDir) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while files(dir) != [0, 0, 0, 0] {
        assert!(Instant::now() < deadline, "left behind: {:?}", files(dir));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// A line to a registry that can break: after so many bytes no more come, until it is mended.
struct Line {
    addr: SocketAddr,
    left: Arc<AtomicI64>,
    connections: Arc<AtomicUsize>,
}

impl Line {
    fn to(registry: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        let (left, connections) =
            (Arc::new(AtomicI64::new(i64::MAX)), Arc::<AtomicUsize>::default());
        let (budget, count) = (Arc::clone(&left), Arc::clone(&connections));
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                count.fetch_add(1, Ordering::Relaxed);
                let budget = Arc::clone(&budget);
                std::thread::spawn(move || forward(client, registry, &budget));
            }
        });
        Self { addr, left, connections }
    }
}

fn forward(mut client: TcpStream, registry: SocketAddr, left: &AtomicI64) {
    let Ok(mut server) = TcpStream::connect(registry) else { return };
    let (mut from, mut to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
    std::thread::spawn(move || std::io::copy(&mut from, &mut to));
    let mut buffer = [0; 16 << 10];
    while let Ok(length @ 1..) = server.read(&mut buffer) {
        let length_left = left.fetch_sub(length.try_into().unwrap(), Ordering::Relaxed);
        if length_left <= 0 || client.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    let _ = client.shutdown(std::net::Shutdown::Both);
    let _ = server.shutdown(std::net::Shutdown::Both);
}

#[tokio::test(flavor = "multi_thread")]
async fn where_a_mirror_lacks_a_part_of_an_image_the_next_is_asked() {
    needs_root!();
    let dir = tempfile::tempdir().unwrap();
    let mirrors = [Registry::start().unwrap(), Registry::start().unwrap()];
    for mirror in &mirrors {
        mirror.push(&image("whole"), "library/app:1").unwrap();
    }
    std::fs::remove_file(mirrors[0].blobs().unwrap().remove(0)).unwrap();
    let images = open_with(&dir, |options| {
        options.registry_mirrors = mirrors.iter().map(|it| format!("http://{}", it.addr)).collect();
    });
    let ready = images.provide(&Reference::parse("app:1").unwrap(), None, "t1").await.unwrap();
    assert_eq!(std::fs::read_to_string(ready.layers[0].join("text")).unwrap(), "whole");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_is_found_in_an_index_within_an_index() {
    const INDEX: &str = "application/vnd.oci.image.index.v1+json";
    needs_root!();
    let (dir, registry) = (tempfile::tempdir().unwrap(), Registry::start().unwrap());
    registry.push(&image("deep"), "team/app:1").unwrap();
    let curl = |args: &[&str]| {
        let url = format!("http://{}/v2/team/app/manifests/1", registry.addr);
        let mut curl = std::process::Command::new("curl");
        let output = curl.args(["--silent", "--fail-with-body", &url]).args(args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let mut kind = "application/vnd.docker.distribution.manifest.v2+json";
    let mut inner = curl(&["--header", &format!("Accept: {kind}")]);
    for _ in 0..2 {
        let digest = shoal_tests::images::digest(inner.as_bytes());
        let entry = json!({ "mediaType": kind, "digest": digest, "size": inner.len() });
        kind = INDEX;
        inner = json!({ "schemaVersion": 2, "mediaType": kind, "manifests": [entry] }).to_string();
        curl(&["-X", "PUT", "--header", &format!("Content-Type: {kind}"), "--data", &inner]);
    }
    let reference = Reference::parse(&registry.name("team/app:1")).unwrap();
    let ready = open(&dir).provide(&reference, None, "t1").await.unwrap();
    assert_eq!(std::fs::read_to_string(ready.layers[0].join("text")).unwrap(), "deep");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_is_pulled_once_and_given_to_tasks() {
    needs_root!();
    let (dir, registry) = (tempfile::tempdir().unwrap(), Registry::start().unwrap());
    registry.push(&image("one"), "team/app:1").unwrap();
    let line = Line::to(registry.addr);
    let name = format!("{}/team/app:1", line.addr);
    let reference = Reference::parse(&name).unwrap();
    let images = open(&dir);
    let tasks = ["t1", "t2", "t3"].map(|task| images.provide(&reference, None, task));
    let ready = futures::future::try_join_all(tasks).await.unwrap();
    assert!(ready[0] == ready[1] && ready[1] == ready[2]);
    assert_eq!(ready[0].config.cmd.as_deref(), Some(["/run".to_owned()].as_slice()));
    assert_eq!(std::fs::read_to_string(ready[0].layers[0].join("text")).unwrap(), "one");
    assert_eq!(files(&dir), [1, 2, 3, 0]);
    let pulled = line.connections.load(Ordering::Relaxed);
    assert!(pulled <= 8, "{pulled} connections for one image");
    // By its digest it needs no registry.
    let known = images.find(&name).unwrap();
    let pinned = Reference::parse(&known.digests[0]).unwrap();
    drop(registry);
    assert_eq!(images.provide(&pinned, None, "t4").await.unwrap().image, known.image);
    assert_eq!(line.connections.load(Ordering::Relaxed), pulled);
    // Without its registry a task runs from what is here (T8).
    assert_eq!(images.provide(&reference, None, "t5").await.unwrap().image, known.image);
    let error = images.remove(&name, false).await.unwrap_err().to_string();
    assert!(
        error.starts_with(&format!("conflict: unable to remove {name} (must force)")),
        "{error}"
    );
    let removed = images.remove(&name, true).await.unwrap();
    assert_eq!(removed, [Removed::Untagged(name)], "tasks still run from it");
    for task in ["t1", "t2", "t3", "t4", "t5"] {
        assert_eq!(files(&dir)[1], 2);
        images.release(task).await.unwrap();
    }
    assert_eq!(files(&dir), [0, 0, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pull_goes_on_after_the_line_broke_in_the_middle() {
    needs_root!();
    let (dir, registry) = (tempfile::tempdir().unwrap(), Registry::start().unwrap());
    registry.push(&image("one"), "app").unwrap();
    let line = Line::to(registry.addr);
    let name = format!("{}/app", line.addr);
    let reference = Reference::parse(&name).unwrap();
    let images = open(&dir);
    line.left.store(1 << 20, Ordering::Relaxed);
    let pull = images.pull(&reference, None);
    let mut progress = pull.progress();
    let begun = |progress: &Progress| progress.layers.iter().any(|layer| layer.bytes > 100_000);
    progress.wait_for(begun).await.unwrap();
    // Broken for a while, then as before.
    while line.left.load(Ordering::Relaxed) > 0 {
        tokio::task::yield_now().await;
    }
    line.left.store(i64::MAX, Ordering::Relaxed);
    pull.done().await.unwrap();
    assert_eq!(files(&dir), [1, 2, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_that_dies_leaves_nothing_half_done_and_the_next_pull_is_whole() {
    needs_root!();
    let (dir, registry) = (tempfile::tempdir().unwrap(), Registry::start().unwrap());
    registry.push(&image("one"), "app").unwrap();
    let line = Line::to(registry.addr);
    let reference = Reference::parse(&format!("{}/app", line.addr)).unwrap();
    let images = open(&dir);
    line.left.store(1 << 20, Ordering::Relaxed);
    let error = images.provide(&reference, None, "t1").await.unwrap_err().to_string();
    let expected = format!("No such image: {}:latest: ", reference.familiar_name());
    assert!(error.starts_with(&expected), "{error}");
    assert_eq!((files(&dir)[0], files(&dir)[3], images.list().unwrap().len()), (0, 0, 0));
    line.left.store(i64::MAX, Ordering::Relaxed);
    assert_eq!(images.provide(&reference, None, "t1").await.unwrap().layers.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_registry_opens_to_a_login_alone() {
    needs_root!();
    let dir = tempfile::tempdir().unwrap();
    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let registry = Registry::start_at(free, true).unwrap();
    registry.push(&image("one"), "app").unwrap();
    let reference = Reference::parse(&registry.name("app")).unwrap();
    let images = open(&dir);
    let login = |password: &str| Login {
        user: LOGIN.0.into(),
        password: password.into(),
        ..Login::default()
    };
    for refused in [None, Some(login("guess"))] {
        let error = images.provide(&reference, refused, "t1").await.unwrap_err().to_string();
        assert!(error.contains("pull access denied for"), "{error}");
        assert!(!error.contains("guess"), "{error}");
    }
    images.provide(&reference, Some(login(LOGIN.1)), "t1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_means_one_image_at_a_time_and_tasks_keep_theirs() {
    needs_root!();
    let (dir, registry) = (tempfile::tempdir().unwrap(), Registry::start().unwrap());
    let reference = Reference::parse(&registry.name("app:1")).unwrap();
    let images = open(&dir);
    let mut pinned = Vec::new();
    for text in ["one", "two"] {
        registry.push(&image(text), "app:1").unwrap();
        let described = images.describe(&reference, None).await.unwrap();
        assert_eq!(described.platforms, [Platform::host()]);
        pinned.push(reference.pinned(described.digest.as_str()));
    }
    let tasks = ["t1", "t2"].iter().zip(&pinned).map(|(task, it)| images.provide(it, None, task));
    let ready = futures::future::try_join_all(tasks).await.unwrap();
    for (ready, text) in ready.iter().zip(["one", "two"]) {
        assert_eq!(std::fs::read_to_string(ready.layers[0].join("text")).unwrap(), text);
    }
    assert_eq!(images.list().unwrap().iter().map(|image| image.names.len()).sum::<usize>(), 1);
    images.release("t1").await.unwrap();
    images.release("t2").await.unwrap();
    assert_eq!(images.list().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn images_of_past_updates_go_by_themselves_and_those_that_somebody_pulled_stay() {
    needs_root!();
    // The host's own disk may be nearly full.
    let (disk, registry) = (SmallDisk::new("64m"), Registry::start().unwrap());
    let images = open(disk.path());
    let reference = |tag: &str| Reference::parse(&registry.name(&format!("app:{tag}"))).unwrap();
    for tag in ["1", "2", "3"] {
        registry.push(&image(tag), &format!("app:{tag}")).unwrap();
        images.provide(&reference(tag), None, tag).await.unwrap();
    }
    images.pull(&reference("1"), None).done().await.unwrap();
    images.keep(&reference("1")).unwrap();
    images.release("1").await.unwrap();
    images.release("2").await.unwrap();
    let names = || images.list().unwrap().into_iter().flat_map(|it| it.names).collect::<Vec<_>>();
    let all = ["1", "2", "3"].map(|tag| reference(tag).to_string());
    let (week, day) = (Duration::from_secs(7 * 86_400), Duration::from_secs(86_400));
    let now = SystemTime::now();
    assert!(images.tidy(now + 6 * day, week).await.is_ok());
    assert_eq!(names(), all);
    // The third is in use until then, which counts for the next week.
    assert!(images.tidy(now + 8 * day, week).await.is_ok());
    assert_eq!(names(), [all[0].as_str(), &all[2]]);
    images.release("3").await.unwrap();
    assert!(images.tidy(now + 14 * day, week).await.is_ok());
    assert_eq!(names(), [all[0].as_str(), &all[2]]);
    assert!(images.tidy(now + 15 * day, week).await.is_ok());
    assert_eq!(names(), [all[0].as_str()]);
    assert_eq!(files(disk.path()), [1, 2, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_pruned_is_in_no_use_and_its_room_is_told() {
    needs_root!();
    let (dir, registry) = (tempfile::tempdir().unwrap(), Registry::start().unwrap());
    let images = open(&dir);
    let reference = |tag: &str| Reference::parse(&registry.name(&format!("app:{tag}"))).unwrap();
    for tag in ["1", "2"] {
        registry.push(&image(tag), &format!("app:{tag}")).unwrap();
        images.provide(&reference(tag), None, tag).await.unwrap();
    }
    images.release("1").await.unwrap();
    assert_eq!(images.prune(|_| false).await.unwrap(), Pruned::default());
    let gone = images.find(&reference("1").to_string()).unwrap().image;
    let pruned = images.prune(|_| true).await.unwrap();
    let name = reference("1").familiar();
    assert_eq!(pruned.removed, [[Removed::Untagged(name), Removed::Deleted(gone)]]);
    // The text of one byte: the large layer is the other image's, too.
    assert_eq!((pruned.bytes, files(&dir)), (1, [1, 2, 1, 0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn who_prefers_what_is_here_asks_a_registry_for_the_rest_only() {
    needs_root!();
    let (dir, registry) = (tempfile::tempdir().unwrap(), Registry::start().unwrap());
    let line = Line::to(registry.addr);
    let reference = Reference::parse(&format!("{}/app:1", line.addr)).unwrap();
    let images = open_with(&dir, |options| options.prefer_local = true);
    let mut asked = 0;
    for (task, text) in [("t1", "one"), ("t2", "two")] {
        registry.push(&image(text), "app:1").unwrap();
        let ready = images.provide(&reference, None, task).await.unwrap();
        assert_eq!(std::fs::read_to_string(ready.layers[0].join("text")).unwrap(), "one");
        let connections = line.connections.load(Ordering::Relaxed);
        assert!(if text == "one" { connections > 0 } else { connections == asked });
        asked = connections;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_cannot_be_opened_is_said_to_each_task_and_tried_again() {
    needs_root!();
    let (dir, registry) = (tempfile::tempdir().unwrap(), Registry::start().unwrap());
    registry.push(&image("one"), "app").unwrap();
    let reference = Reference::parse(&registry.name("app")).unwrap();
    let in_the_way = dir.path().join("images");
    std::fs::write(&in_the_way, "").unwrap();
    let images = Images::new(options(&dir));
    let error = images.provide(&reference, None, "t1").await.unwrap_err().to_string();
    assert!(error.starts_with("cannot open the images' directory: "), "{error}");
    let error = images.pull(&reference, None).done().await.unwrap_err().to_string();
    assert!(error.starts_with("cannot open the images' directory: "), "{error}");
    std::fs::remove_file(&in_the_way).unwrap();
    assert_eq!(images.provide(&reference, None, "t1").await.unwrap().layers.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_not_there_is_said_in_dockers_words() {
    needs_root!();
    let (dir, registry) = (tempfile::tempdir().unwrap(), Registry::start().unwrap());
    registry.push(&image("one"), "app:1").unwrap();
    let images = open(&dir);
    let check = async |image: &str, expected: &str| {
        let reference = Reference::parse(&registry.name(image)).unwrap();
        let error = images.provide(&reference, None, "t1").await.unwrap_err().to_string();
        let name = registry.name(image);
        assert_eq!(error, format!("No such image: {name}: {expected}"));
    };
    let name = registry.name("app:2");
    check("app:2", &format!("manifest for {name} not found: manifest unknown")).await;
    assert_eq!(files(&dir), [0, 0, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_that_lies_is_refused_in_one_sentence_and_leaves_nothing() {
    needs_root!();
    let registry = Registry::start().unwrap();
    let check = async |archive: &[u8], expected: &str| {
        let dir = tempfile::tempdir().unwrap();
        registry.push(archive, "app").unwrap();
        let reference = Reference::parse(&registry.name("app")).unwrap();
        let images = open_with(&dir, |options| options.size_max = 4 << 20);
        let error = images.provide(&reference, None, "t1").await.unwrap_err().to_string();
        let name = reference.familiar();
        assert!(error.starts_with(&format!("image {name} cannot be used: ")), "{error}");
        assert!(error.contains(expected) && !error.contains('\n'), "{error}");
        nothing_is_left(&dir).await;
    };
    let with = |layer: Layer| saved("x", &json!({}), &[layer.bytes()]);
    check(&with(Layer::default().file("a/../../b", b"")), "\"a/../../b\" is outside").await;
    // Four kilobytes of gzip.
    let bomb = with(Layer::default().file("zeros", &vec![0; 8 << 20]));
    check(&bomb, "it unpacks to more than 4194304 bytes, which is this node's limit").await;
    let other = saved_for("x", "s390x", &json!({}), &[Layer::default().bytes()]);
    check(&other, "its platform linux/s390x does not match the node's platform ").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_that_was_exchanged_in_the_registry_is_found_out() {
    needs_root!();
    let registry = Registry::start().unwrap();
    registry.push(&image("one"), "app").unwrap();
    let reference = Reference::parse(&registry.name("app")).unwrap();
    let largest = registry.blobs().unwrap().remove(0);
    let mut bytes = std::fs::read(&largest).unwrap();
    let length = bytes.len();
    bytes[length / 2] ^= 1;
    let check = async |bytes: &[u8], expected: &str| {
        std::fs::write(&largest, bytes).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let images = open(&dir);
        let error = images.provide(&reference, None, "t1").await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        nothing_is_left(&dir).await;
    };
    check(&bytes, " is corrupt or was tampered with: its content has the digest sha256:").await;
    let text = format!("size mismatch: the registry has 1000 bytes, expected {length}");
    check(&bytes[..1_000], &text).await;
}
