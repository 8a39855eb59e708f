//! The volume store, with real mounts and a real plugin.

use std::process::Command;
use std::time::{Duration, Instant};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use tempfile::TempDir;

use super::*;

fn store() -> (TempDir, Store) {
    let dir = tempfile::tempdir().unwrap();
    let state_dir = dir.path().canonicalize().unwrap().join("state dir");
    let store = Store { state_dir, plugin_dirs: vec![dir.path().to_owned()] };
    (dir, store)
}

fn volume(name: &str, driver: &str, options: &[(&str, &str)]) -> Mount {
    let driver_options = options.iter().map(|&(key, value)| (key.into(), value.into())).collect();
    Mount { source: name.into(), driver: driver.into(), driver_options, ..Mount::default() }
}

/// Runs a test in a mount namespace that ends with it.
fn with_own_mounts(test: impl AsyncFnOnce() + Send) {
    let run = || {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_PRIVATE | MsFlags::MS_REC, none).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(test());
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap());
}

#[tokio::test]
async fn a_named_volume_is_made_once_and_is_removed_only_when_no_task_holds_it() {
    let (_dir, store) = store();
    let labelled = |tier: &str| Mount {
        labels: [("tier".to_owned(), tier.to_owned())].into(),
        ..volume("data", "", &[])
    };
    let path = store.mount("t1", 0, &labelled("one")).await.unwrap().path;
    assert_eq!(path, store.state_dir.join("volumes/data/_data"));
    fs::write(path.join("file"), "kept").unwrap();
    assert_eq!(store.mount("t2", 0, &labelled("two")).await.unwrap().path, path);
    let [listed] = &store.list(true)[..] else { panic!("one volume") };
    assert_eq!((&*listed.labels["tier"], listed.in_use), ("one", true));
    assert!(listed.bytes >= Some(4), "{listed:?}");
    store.release("t1").await.unwrap();
    assert!(matches!(store.remove("data", false).await, Err(VolumeError::InUse(_))));
    store.release("t2").await.unwrap();
    assert_eq!(fs::read_to_string(path.join("file")).unwrap(), "kept");
    store.remove("data", false).await.unwrap();
    assert_eq!((store.list(false), path.exists()), (Vec::new(), false));
    for name in ["data", "..", ""] {
        assert!(matches!(store.remove(name, false).await, Err(VolumeError::NotFound(_))), "{name}");
    }
}

#[tokio::test]
async fn a_volume_of_an_earlier_release_is_listed_and_mounted() {
    let (_dir, store) = store();
    fs::create_dir_all(store.dir("old").join(DATA)).unwrap();
    fs::write(store.dir("old").join(METADATA), r#"{"driver":"local","labels":{"a":"b"}}"#).unwrap();
    assert_eq!(store.list(false)[0].labels["a"], "b");
    let mounted = store.mount("t1", 0, &volume("old", "local", &[])).await.unwrap();
    assert_eq!(mounted.path, store.dir("old").join(DATA));
}

#[tokio::test]
async fn a_volume_with_unreadable_metadata_is_neither_mounted_nor_removed() {
    let (_dir, store) = store();
    fs::create_dir_all(store.dir("share").join(DATA)).unwrap();
    fs::write(store.dir("share").join(METADATA), "").unwrap();
    let (mount, listed) = (volume("share", "", &[]), store.list(false).remove(0));
    assert!(listed.error.starts_with("cannot read") && !listed.is_prunable(true), "{listed:?}");
    let mounted = store.mount("t1", 0, &mount).await.map(drop);
    for refused in [mounted, store.check(&mount), store.remove("share", true).await] {
        assert_eq!(refused.unwrap_err().to_string(), listed.error);
    }
    fs::remove_file(store.dir("share").join(METADATA)).unwrap();
    store.remove("share", false).await.unwrap();
}

#[tokio::test]
async fn an_anonymous_volume_with_data_is_listed_and_stays_until_its_task_is_forgotten() {
    let (_dir, store) = store();
    let task = store.task_dir("t1");
    let names = || Vec::from_iter(store.list(false).into_iter().map(|volume| volume.name));
    for number in 1..=3 {
        let path = store.mount("t1", number, &Mount::default()).await.unwrap().path;
        assert_eq!(path, task.join(format!("volumes/{number}/_data")));
        if number > 1 {
            fs::write(path.join("file"), "kept").unwrap();
        }
    }
    fs::create_dir(task.join("layer")).unwrap();
    remove_scratch(&task).unwrap();
    remove_scratch(&task).unwrap();
    assert_eq!(names(), ["t1-2", "t1-3"]);
    let listed = store.list(true).remove(0);
    assert!(listed.anonymous && listed.in_use && listed.idle, "{listed:?}");
    assert_eq!(fs::read_to_string(Path::new(&listed.mountpoint).join("file")).unwrap(), "kept");
    let borrowed = store.mount("t2", 0, &volume("t1-2", "", &[])).await.unwrap_err();
    assert!(borrowed.to_string().contains("is deleted with its task"), "{borrowed}");
    assert!(matches!(store.remove("t1-2", false).await, Err(VolumeError::InUse(_))));
    store.remove("t1-2", true).await.unwrap();
    assert_eq!(names(), ["t1-3"]);
    store.forget("t1").await.unwrap();
    assert_eq!((names().len(), task.read_dir().unwrap().count()), (0, 0));
}

#[test]
fn a_tasks_anonymous_volumes_are_found_with_and_without_options() {
    shoal_tests::needs_root!();
    with_own_mounts(async || {
        let (_dir, store) = store();
        let options = [("type", "tmpfs"), ("device", "tmpfs")];
        let mounts = [Mount::default(), volume("", "", &options), volume("named", "", &[])];
        let mut paths = Vec::new();
        for (number, mount) in mounts.iter().enumerate() {
            paths.push(store.mount("t1", number, mount).await.unwrap().path);
        }
        let found = Vec::from_iter(store.anonymous_dirs("t1").iter().map(|dir| dir.join(DATA)));
        assert_eq!(found, paths[..2]);
        assert_eq!(store.anonymous_dirs("t2").len(), 0);
        store.release("t1").await.unwrap();
    });
}

#[tokio::test]
async fn what_the_drivers_cannot_do_is_refused_and_creates_nothing() {
    let (_dir, store) = store();
    let check = async |mount: Mount, expected: &str| {
        let mounted = store.mount("t1", 0, &mount).await.map(drop);
        for error in [store.check(&mount), mounted].map(|it| it.unwrap_err().to_string()) {
            assert!(error.starts_with(expected), "{error}");
        }
    };
    check(volume("data", "nfs", &[]), "volume plugin \"nfs\" not found").await;
    check(volume("data", "", &[("type", "tmpfs")]), "missing required option: \"device\"").await;
    check(volume("data", "", &[("size", "1g")]), "invalid volume option \"size\"").await;
    check_name("a").unwrap();
    for name in ["../x", "a/b", "-a", "a b", "."] {
        let expected = format!("create {name}: {name:?} includes invalid characters");
        check(volume(name, "", &[]), &expected).await;
    }
    assert!(!store.state_dir.exists());
}

#[tokio::test]
async fn removing_a_bound_volume_leaves_the_users_files() {
    let (dir, store) = store();
    let share = dir.path().join("share");
    let options = [("type", "none"), ("o", "bind,ro"), ("device", share.to_str().unwrap())];
    let bound = volume("", "local", &options);
    assert!(store.check(&bound).unwrap_err().to_string().ends_with("share does not exist"));
    fs::create_dir(&share).unwrap();
    fs::write(share.join("file"), "kept").unwrap();
    let mounted = store.mount("t1", 0, &bound).await.unwrap();
    assert_eq!((&mounted.path, mounted.read_only), (&share, true));
    store.release("t1").await.unwrap();
    assert!(store.list(false)[0].idle);
    store.forget("t1").await.unwrap();
    assert_eq!((store.list(false), share.join("file").exists()), (Vec::new(), true));
}

#[test]
fn a_file_system_is_mounted_once_and_until_its_last_task_has_ended() {
    shoal_tests::needs_root!();
    with_own_mounts(async || {
        // The volumes have been moved to another disk.
        let (dir, store) = store();
        let disk = dir.path().join("disk");
        fs::create_dir(&disk).and_then(|()| fs::create_dir(&store.state_dir)).unwrap();
        mount(Some("tmpfs"), &disk, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        std::os::unix::fs::symlink(&disk, store.state_dir.join(VOLUMES)).unwrap();
        let memory =
            volume("cache", "", &[("type", "tmpfs"), ("device", "tmpfs"), ("o", "size=1m")]);
        let file = store.mount("t1", 0, &memory).await.unwrap().path.join("file");
        fs::write(&file, "shared").unwrap();
        assert!(fs::write(file.with_extension("large"), vec![1; 2 << 20]).is_err());
        store.mount("t2", 0, &memory).await.unwrap();
        store.release("t1").await.unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "shared");
        store.release("t2").await.unwrap();
        assert!(!file.exists());
        store.remove("cache", false).await.unwrap();
        assert_eq!(store.list(false), []);

        let options = [("type", "nosuchfs"), ("device", "x"), ("o", "password=hidden")];
        let error = store.mount("t3", 0, &volume("wrong", "", &options)).await.unwrap_err();
        assert!(
            error.to_string().ends_with("x: this kernel lacks the file system; install its module")
        );
        nix::mount::umount(&disk).unwrap();
    });
}

#[test]
fn rclones_plugin_creates_mounts_and_removes_a_volume() {
    shoal_tests::needs_root!();
    with_own_mounts(async || {
        let (dir, store) = store();
        let (remote, socket) = (dir.path().join("remote"), dir.path().join("rclone.sock"));
        fs::create_dir(&remote).unwrap();
        fs::write(remote.join("file"), "remote").unwrap();
        let mut rclone = Command::new("rclone");
        rclone.args(["serve", "docker", "--no-spec", "--socket-addr"]).arg(&socket);
        rclone.arg("--base-dir").arg(dir.path().join("mounts")).env("HOME", dir.path());
        let _rclone = tokio::process::Command::from(rclone).kill_on_drop(true).spawn().unwrap();
        let deadline = Instant::now() + Duration::from_secs(30);
        while tokio::net::UnixStream::connect(&socket).await.is_err() {
            assert!(Instant::now() < deadline, "rclone does not listen");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let wrong = store.mount("t0", 0, &volume("wrong", "rclone", &[])).await.unwrap_err();
        assert!(wrong.to_string().starts_with("volume plugin rclone: Create: "), "{wrong}");

        let shared = volume("shared", "rclone", &[("remote", remote.to_str().unwrap())]);
        let file = store.mount("t1", 0, &shared).await.unwrap().path.join("file");
        assert_eq!(fs::read_to_string(&file).unwrap(), "remote");
        // A later task need not name the driver.
        store.mount("t2", 0, &volume("shared", "", &[])).await.unwrap();
        store.release("t1").await.unwrap();
        assert!(file.exists());
        store.release("t2").await.unwrap();
        assert!(!file.exists());
        store.remove("shared", false).await.unwrap();
        assert_eq!((store.list(false), remote.join("file").exists()), (Vec::new(), true));
    });
}
