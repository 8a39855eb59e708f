//! The store over crashes, and what it keeps.

use std::os::unix::fs::MetadataExt as _;

use shoal_tests::images::{Layer, digest};
use shoal_tests::needs_root;

use super::*;
use crate::names::{EXACTNESS_S, Meaning, bring};
use crate::small_disk::SmallDisk;

fn id(bytes: &[u8]) -> Digest {
    Digest::parse(&digest(bytes)).unwrap()
}

fn file(bytes: &[u8]) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    io::Seek::rewind(&mut file).unwrap();
    file
}

fn put(store: &Store, layer: &[u8]) -> Digest {
    store.put_layer(&id(layer), file(layer), &Budget::new(1 << 20)).unwrap();
    id(layer)
}

fn image(store: &Store, layers: &[Digest]) -> Digest {
    let json = serde_json::json!({ "rootfs": { "diff_ids": layers } });
    store.put_config(json.to_string().as_bytes()).unwrap()
}

fn name(store: &Store, name: &str, image: &Digest) {
    let meaning = Meaning { image: image.clone(), manifest: None, used_s: None };
    store.change(|names| names.insert(name.to_owned(), meaning)).unwrap();
}

/// What is in the store, by directory.
fn count(store: &Store) -> [usize; 3] {
    [BLOBS, LAYERS, NEW].map(|name| store.dir.join(name).read_dir().unwrap().count())
}

#[test]
fn a_layer_is_the_same_however_it_is_compressed() {
    needs_root!();
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path().join("images")).unwrap();
    let layer = Layer::default().file("file", b"content").bytes();
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&layer).unwrap();
    let zstd = zstd::encode_all(&*layer, 1).unwrap();
    // Notes of other tools in front, which are to be skipped.
    let noted = [&[0x50, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, 1, 2], &*zstd].concat();
    for packed in [layer.clone(), gzip.finish().unwrap(), zstd, noted] {
        store.put_layer(&id(&layer), file(&packed), &Budget::new(1 << 20)).unwrap();
        assert_eq!(fs::read(store.layer(&id(&layer)).join("file")).unwrap(), b"content");
        assert_eq!(store.layer_bytes(&id(&layer)), 7);
        store.sweep();
        assert!(!store.has_layer(&id(&layer)), "nobody uses it");
    }
}

#[test]
fn a_layer_that_is_not_what_it_should_be_leaves_nothing() {
    needs_root!();
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path().join("images")).unwrap();
    let layer = Layer::default().file("file", &[7; 4_000]).bytes();
    let check = |bytes: &[u8], expected: &str| {
        let error = store.put_layer(&id(&layer), file(bytes), &Budget::new(1 << 20)).unwrap_err();
        let error = error.to_string();
        assert!(error.ends_with(expected), "{error}");
        assert_eq!(count(&store), [0, 0, 0]);
    };
    check(&layer[..2_000], "it is truncated");
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
    gzip.write_all(&layer).unwrap();
    check(&gzip.finish().unwrap()[..2_000], "it is truncated");
    check(b"hello", "it is truncated");
    let other = Layer::default().file("file", &[8; 4_000]).bytes();
    check(&other, &format!("its content has the digest {}", id(&other)));
}

#[test]
fn what_a_name_or_a_task_uses_stays_and_the_rest_goes() {
    needs_root!();
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path().join("images")).unwrap();
    let layer = |text: &str| put(&store, &Layer::default().file("file", text.as_bytes()).bytes());
    let (shared, old, new) = (layer("shared"), layer("old"), layer("new"));
    let before = image(&store, &[shared.clone(), old.clone()]);
    let after = image(&store, &[shared.clone(), new.clone()]);
    name(&store, "a", &before);
    store.hold("t1", &before).unwrap();
    name(&store, "a", &after);
    store.sweep();
    assert_eq!(count(&store), [2, 3, 0], "a task still runs from the old one");
    assert!(store.release("t1").unwrap() && !store.release("t1").unwrap());
    let using = store.using.clone().try_read_owned().unwrap();
    store.sweep();
    assert_eq!(count(&store), [2, 3, 0], "somebody is at work");
    drop(using);
    store.sweep();
    assert_eq!(count(&store), [1, 2, 0]);
    assert!(store.has_layer(&shared) && store.has_layer(&new) && !store.has_layer(&old));
    store.change(Names::clear).unwrap();
    store.sweep();
    assert_eq!(count(&store), [0, 0, 0]);
}

#[test]
fn the_next_start_removes_what_a_crash_left_and_keeps_the_rest() {
    needs_root!();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("images");
    let store = Store::open(path.clone()).unwrap();
    let layer = put(&store, &Layer::default().file("file", b"kept").bytes());
    let kept = image(&store, std::slice::from_ref(&layer));
    name(&store, "kept", &kept);
    // What a killed daemon leaves: a layer half unpacked, and one that no image names yet.
    let half = store.scratch().unwrap();
    fs::write(half.path().join("half"), "").unwrap();
    std::mem::forget(half);
    put(&store, &Layer::default().file("file", b"early").bytes());
    // What a failing disk leaves.
    name(&store, "lost", &image(&store, &[id(b"no such layer")]));
    let inode = || fs::metadata(path.join(NEW)).unwrap().ino();
    let before = inode();
    drop(store);
    let store = Store::open(path.clone()).unwrap();
    assert_eq!(count(&store), [1, 1, 0]);
    assert_eq!(inode(), before, "a full disk has no room for another directory");
    assert_eq!(store.names().into_keys().collect::<Vec<_>>(), ["kept"]);
    assert_eq!(fs::read(store.layer(&layer).join("file")).unwrap(), b"kept");
    assert_eq!(store.config(&kept).unwrap().layers(), [layer]);
}

#[test]
fn a_full_disk_leaves_nothing_half_done() {
    needs_root!();
    let disk = SmallDisk::new("256k");
    let store = Store::open(disk.path().join("images")).unwrap();
    let layer = Layer::default().file("a", b"small").file("b", &[1; 400_000]).bytes();
    let error = store.put_layer(&id(&layer), file(&layer), &Budget::new(1 << 20)).unwrap_err();
    assert!(error.to_string().contains("No space left on device"), "{error}");
    assert_eq!(count(&store), [0, 0, 0]);
    put(&store, &Layer::default().file("a", b"small").bytes());
}

#[test]
fn a_full_disk_is_opened_and_rid_of_what_is_broken() {
    needs_root!();
    let disk = SmallDisk::new("1m");
    let path = disk.path().join("images");
    let store = Store::open(path.clone()).unwrap();
    let layer = put(&store, &Layer::default().file("file", &[1; 100_000]).bytes());
    name(&store, "lost", &image(&store, &[layer, id(b"no such layer")]));
    drop(store);
    disk.fill();
    let store = Store::open(path).unwrap();
    assert_eq!((count(&store), store.names().len()), ([0, 0, 0], 0));
}

#[test]
fn a_sweep_reads_no_configuration_twice() {
    needs_root!();
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path().join("images")).unwrap();
    let kept = image(&store, &[put(&store, &Layer::default().file("file", b"kept").bytes())]);
    name(&store, "kept", &kept);
    store.sweep();
    fs::write(store.dir.join(BLOBS).join(kept.hex()), "unreadable").unwrap();
    store.sweep();
    assert_eq!(count(&store), [1, 1, 0], "who reads it again finds no layers in it");
}

/// An image of some size by name, which a task brought at the beginning of the epoch.
fn brought(store: &Store, name: &str, bytes: usize) -> Digest {
    let layer = Layer::default().file(name, &vec![1; bytes]).bytes();
    let image = image(store, &[put(store, &layer)]);
    let (name, its_image) = (name.to_owned(), image.clone());
    store.change(|names| bring(names, name, its_image, id(b"manifest"), 0)).unwrap();
    image
}

#[test]
fn on_a_nearly_full_disk_images_that_no_task_uses_go_early_and_others_stay() {
    needs_root!();
    let disk = SmallDisk::new("1m");
    let store = Store::open(disk.path().join("images")).unwrap();
    let names = || store.names().into_keys().collect::<Vec<_>>();
    name(&store, "given", &brought(&store, "given", 230_000));
    store.hold("t1", &brought(&store, "used", 230_000)).unwrap();
    brought(&store, "old", 230_000);
    let (soon, never) = (EXACTNESS_S, u64::MAX);
    assert!(store.tidy(soon, never).unwrap());
    assert_eq!(names(), ["given", "old", "used"]);
    // To the last byte: there is no room for a new list of names either.
    disk.fill();
    assert!(store.tidy(soon, never).unwrap());
    assert_eq!(names(), ["given", "used"]);
    assert_eq!(count(&store), [2, 2, 0]);
    disk.fill();
    assert!(!store.tidy(soon, never).unwrap(), "there is nothing left to remove");
    assert_eq!(names(), ["given", "used"]);
}
