//! Archives of `docker save` and OCI layouts, whole and damaged.

use std::os::unix::fs::MetadataExt as _;
use std::{fs, io};

use serde_json::json;
use shoal_tests::images::{Layer, digest, saved, saved_for};
use shoal_tests::needs_root;

use super::*;
use crate::archive::Archive;

fn load_all(store: &Store, bytes: &[u8]) -> Result<Vec<Loaded>, String> {
    load(store, bytes, &Platform::host(), 1 << 20).map_err(|error| error.to_string())
}

/// A layout with one image below an index, as BuildKit writes it.
fn layout(layer: &[u8], name: &str) -> Vec<u8> {
    let host = Platform::host();
    let config = json!({ "os": host.os, "architecture": host.architecture,
        "rootfs": { "type": "layers", "diff_ids": [digest(layer)] } });
    let mut archive = Layer::default().file("oci-layout", b"{\"imageLayoutVersion\":\"1.0.0\"}");
    let mut blob = |bytes: &[u8]| {
        let digest = digest(bytes);
        let name = format!("blobs/{}", digest.replace(':', "/"));
        archive = std::mem::take(&mut archive).file(&name, bytes);
        json!({ "mediaType": "x", "digest": digest, "size": bytes.len() })
    };
    let config = blob(config.to_string().as_bytes());
    let mut layer = blob(layer);
    layer["mediaType"] = json!("application/vnd.oci.image.layer.v1.tar");
    let manifest = json!({ "schemaVersion": 2, "config": config, "layers": [layer] });
    let mut listed = blob(manifest.to_string().as_bytes());
    listed["platform"] = json!(host);
    let list = json!({ "schemaVersion": 2, "manifests": [
        { "digest": digest(b"x"), "size": 1, "platform": { "os": "linux", "architecture": "none" } },
        listed,
    ] });
    let mut index = blob(list.to_string().as_bytes());
    index["annotations"] = json!({ "org.opencontainers.image.ref.name": name });
    let index = json!({ "schemaVersion": 2, "manifests": [index] });
    archive.file("index.json", index.to_string().as_bytes()).bytes()
}

#[test]
fn archives_of_both_kinds_are_loaded_with_their_names() {
    needs_root!();
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path().join("images")).unwrap();
    let layer = Layer::default().file("file", b"content").bytes();
    let loaded =
        load_all(&store, &saved("team/web:1", &json!({}), std::slice::from_ref(&layer))).unwrap();
    assert_eq!(loaded[0].names, ["team/web:1"]);
    let loaded = load_all(&store, &layout(&layer, "h:5000/web:2")).unwrap();
    assert_eq!(loaded[0].names, ["h:5000/web:2"]);
    let nameless = load_all(&store, &layout(&layer, "2")).unwrap();
    assert_eq!(nameless, [Loaded { image: loaded[0].image.clone(), names: Vec::new() }]);
    let names: Vec<_> = store.names().into_keys().collect();
    assert_eq!(names, ["docker.io/team/web:1", "h:5000/web:2", loaded[0].image.as_str()]);
    let zipped = zstd::encode_all(&*layout(&layer, "z:1"), 1).unwrap();
    assert_eq!(load_all(&store, &zipped).unwrap()[0].names, ["z:1"]);
}

#[test]
fn what_a_layout_has_beside_an_image_for_this_host_is_passed_over() {
    needs_root!();
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path().join("images")).unwrap();
    let layer = Layer::default().file("file", b"content").bytes();
    // As cosign makes one.
    let signed = json!({ "rootfs": { "type": "layers", "diff_ids": [digest(b"<notes/>")] } });
    let signed = signed.to_string();
    let signature = json!({ "schemaVersion": 2,
        "config": { "digest": digest(signed.as_bytes()), "size": signed.len() },
        "layers": [{ "mediaType": "application/vnd.dev.cosign.simplesigning.v1+json",
            "digest": digest(b"<notes/>"), "size": 8 }] });
    let signature = signature.to_string();
    let load = |beside: &[serde_json::Value], with_image: bool| {
        let bytes = layout(&layer, "web:1");
        let mut archive = Archive::new(&*bytes);
        let mut with = Layer::default();
        while let Some(entry) = archive.next().unwrap() {
            let mut content = Vec::new();
            io::Read::read_to_end(&mut archive, &mut content).unwrap();
            let name = String::from_utf8(entry.path).unwrap();
            if name == "index.json" {
                let mut index: serde_json::Value = serde_json::from_slice(&content).unwrap();
                let listed = index["manifests"].as_array_mut().unwrap();
                listed.retain(|_| with_image);
                listed.extend_from_slice(beside);
                content = index.to_string().into_bytes();
            }
            with = with.file(&name, &content);
        }
        for blob in [b"<notes/>".as_slice(), signature.as_bytes(), signed.as_bytes()] {
            with = with.file(&format!("blobs/{}", digest(blob).replace(':', "/")), blob);
        }
        load_all(&store, &with.bytes())
    };
    let notes = json!({ "mediaType": "application/xml", "digest": digest(b"<notes/>"), "size": 8 });
    // Its blobs need not be there.
    let other = json!({ "digest": digest(b"other"), "size": 5,
        "platform": { "os": "linux", "architecture": "s390x" } });
    assert_eq!(load(&[notes.clone(), other.clone()], true).unwrap()[0].names, ["web:1"]);
    let signs = json!({ "digest": digest(signature.as_bytes()), "size": signature.len() });
    assert_eq!(load(std::slice::from_ref(&signs), true).unwrap().len(), 1);
    assert!(load(&[signs], false).unwrap_err().contains("its layers are not archives"));
    assert!(load(&[other], false).unwrap_err().contains("no matching manifest for linux/"));
    assert!(load(&[notes], false).unwrap_err().contains("its manifest cannot be read"));
}

#[test]
fn directories_that_a_layer_does_not_name_stay_as_the_layers_below_made_them() {
    needs_root!();
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path().join("images")).unwrap();
    let mut below = tar::Builder::new(Vec::new());
    for (name, mode, owner) in [("tmp/", 0o1777, 0), ("home/app/", 0o700, 1000)] {
        let mut header = tar::Header::new_gnu();
        header.set_path(name).unwrap();
        header.set_entry_type(tar::EntryType::Directory);
        header.set_mode(mode);
        header.set_uid(owner);
        header.set_gid(owner);
        header.set_size(0);
        header.set_cksum();
        below.append(&header, io::empty()).unwrap();
    }
    let above = Layer::default().file("home/app/x", b"").file("tmp/.wh.gone", b"");
    let layers = [below.into_inner().unwrap(), above.file("new/x", b"").bytes()];
    load_all(&store, &saved("web", &json!({}), &layers)).unwrap();
    let upper = store.layer(&Digest::of(&layers[1]));
    let seen = ["tmp", "home/app", "home", "new"].map(|name| {
        let directory = fs::metadata(upper.join(name)).unwrap();
        (directory.mode() & 0o7777, directory.uid(), directory.gid())
    });
    assert_eq!(seen, [(0o1777, 0, 0), (0o700, 1000, 1000), (0o755, 0, 0), (0o755, 0, 0)]);
}

#[test]
fn an_archive_that_is_none_or_damaged_is_refused_and_leaves_nothing() {
    needs_root!();
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path().join("images")).unwrap();
    let check = |bytes: &[u8], expected: &str| {
        let error = load_all(&store, bytes).unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert_eq!(store.names().len(), 0);
        store.sweep();
    };
    let layer = Layer::default().file("file", b"content").bytes();
    let good = saved("web", &json!({}), std::slice::from_ref(&layer));
    check(&good[..good.len() / 2], "the archive cannot be loaded: it is truncated");
    check(b"", "it has neither manifest.json nor index.json");
    check(b"\xfd7zXZ\0", "it is compressed with xz: decompress it first, as in `xz -dc FILE | ");
    check(&layer, "it has neither manifest.json nor index.json");
    check(&saved("Web", &json!({}), std::slice::from_ref(&layer)), "invalid image name \"Web\"");
    let foreign = saved_for("web", "s390x", &json!({}), std::slice::from_ref(&layer));
    check(&foreign, "its platform linux/s390x does not match the node's platform linux/");
    let bad = Layer::default().file("../../etc/cron.d/x", b"").bytes();
    check(&saved("web", &json!({}), &[layer.clone(), bad]), "is outside of the image's root");
    // A blob that is not what its name says.
    let text = String::from_utf8_lossy(&layout(&layer, "a:1")).replace("\"none\"", "\"nono\"");
    check(text.as_bytes(), "corrupt");
    let manifest = b"[{\"Config\":\"../../../etc/passwd\",\"Layers\":[]}]";
    let outside = Layer::default().file("manifest.json", manifest).bytes();
    check(&outside, "it has no file \"etc/passwd\"");
}

#[test]
fn a_sweep_during_an_upload_removes_all_unused_layers_but_those_that_it_has_skipped() {
    /// Sweeps when the whole archive has been read.
    struct Sweep<'a>(&'a Store, [&'a Digest; 2]);

    impl io::Read for Sweep<'_> {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            let Self(store, layers) = self;
            assert!(store.forget(&store.names().into_keys().collect())?, "the sweep was put off");
            assert_eq!(layers.map(|layer| store.has_layer(layer)), [true, false]);
            Ok(0)
        }
    }

    needs_root!();
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path().join("images")).unwrap();
    let layers = ["again", "other"].map(|name| Layer::default().file(name, b"content").bytes());
    let [again, other] = layers.each_ref().map(|layer| Digest::of(layer));
    load_all(&store, &saved("old", &json!({}), &layers)).unwrap();
    let archive = layout(&layers[0], "new:1");
    let input = io::Read::chain(&*archive, io::BufReader::new(Sweep(&store, [&again, &other])));
    assert_eq!(load(&store, input, &Platform::host(), 1 << 20).unwrap()[0].names, ["new:1"]);
    assert!(store.has_layer(&again) && !store.has_layer(&other));
}
