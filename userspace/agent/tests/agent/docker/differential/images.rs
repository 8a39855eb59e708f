//! Images in the shapes that real builders give them.

use serde_json::{Value, json};
use tar::{Builder, EntryType, Header};

/// An image's configuration and its layers.
pub(super) type Image = (Value, Vec<Vec<u8>>);

enum Kind<'a> {
    Directory,
    File(&'a [u8]),
    /// A file with the capability `cap_net_raw=ep`.
    Capable(&'a [u8]),
    Symlink(&'a str),
    HardLink(&'a str),
}

use Kind::{Capable, Directory, File, HardLink, Symlink};

/// Each entry has its name as the builder spells it, its mode, and its owner and group.
fn layer(entries: &[(&str, u32, u64, Kind<'_>)]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    for (name, mode, owner, kind) in entries {
        let (entry_type, link, content) = match kind {
            Directory => (EntryType::Directory, "", &[][..]),
            File(content) | Capable(content) => (EntryType::Regular, "", *content),
            Symlink(target) => (EntryType::Symlink, *target, &[][..]),
            HardLink(target) => (EntryType::Link, *target, &[][..]),
        };
        if matches!(kind, Capable(_)) {
            let value = [0x0200_0001_u32, 1 << 13, 0, 0, 0].map(u32::to_le_bytes).concat();
            let attribute = ("SCHILY.xattr.security.capability", &value[..]);
            archive.append_pax_extensions([attribute]).unwrap();
        }
        let mut header = Header::new_ustar();
        // The setters would normalise the names.
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_entry_type(entry_type);
        header.set_mode(*mode);
        header.set_uid(*owner);
        header.set_gid(*owner);
        header.set_mtime(1_000_000_000);
        header.set_size(content.len() as u64);
        header.set_cksum();
        archive.append(&header, content).unwrap();
    }
    archive.into_inner().unwrap()
}

/// Debian's static busybox runs its applets without links to them.
fn shell() -> Vec<u8> {
    std::fs::read("/bin/busybox").unwrap()
}

/// A distribution's base, and steps that remove, replace and repeat.
pub(super) fn buildkit() -> Image {
    let shell = shell();
    let passwd = b"root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/srv:/bin/sh\n";
    let base = layer(&[
        ("bin", 0o777, 0, Symlink("usr/bin")),
        ("etc/", 0o755, 0, Directory),
        ("etc/passwd", 0o644, 0, File(passwd)),
        ("etc/group", 0o644, 0, File(b"root:x:0:\nwheel:x:10:root\napp:x:1000:\naudio:x:29:app\n")),
        ("etc/hosts", 0o644, 0, File(b"")),
        ("opt/", 0o2775, 50, Directory),
        ("opt/gone", 0o644, 0, File(b"x")),
        ("opt/becomes-a-directory", 0o644, 0, File(b"x")),
        ("srv/", 0o755, 0, Directory),
        ("srv/hidden", 0o644, 0, File(b"x")),
        ("tmp/", 0o1777, 0, Directory),
        ("usr/", 0o755, 0, Directory),
        ("usr/bin/", 0o755, 0, Directory),
        ("usr/bin/busybox", 0o755, 0, File(&shell)),
        ("usr/bin/ash", 0o755, 0, HardLink("usr/bin/busybox")),
    ]);
    let step = layer(&[
        ("capable/", 0o755, 0, Directory),
        ("capable/grep", 0o755, 0, Capable(&shell)),
        ("opt/", 0o2775, 50, Directory),
        ("opt/.wh.gone", 0, 0, File(b"")),
        ("opt/becomes-a-directory/", 0o700, 1000, Directory),
        ("srv/", 0o750, 1000, Directory),
        ("srv/.wh..wh..opq", 0, 0, File(b"")),
        ("srv/setuid", 0o4755, 1000, File(b"x")),
    ]);
    let run = json!({
        "User": "app", "WorkingDir": "/made/at/start", "Volumes": { "/srv": {} },
        "Env": ["PATH=/usr/local/bin:/usr/bin", "EMPTY=", "SPACES=a b=c"],
    });
    (run, vec![base, layer(&[]), step, layer(&[]), layer(&[])])
}

/// Names that begin with a dot, a root directory with a mode of its own, and Fedora's closed files.
pub(super) fn buildah() -> Image {
    let base = layer(&[
        ("./", 0o555, 0, Directory),
        ("./bin/", 0o555, 0, Directory),
        ("./bin/busybox", 0o755, 0, File(&shell())),
        ("./etc/", 0o755, 0, Directory),
        ("./etc/mtab", 0o777, 0, Symlink("../proc/self/mounts")),
        ("./etc/passwd", 0o644, 0, File(b"root:x:0:0::/root:/bin/sh\n")),
        ("./etc/resolv.conf", 0o777, 0, Symlink("../run/resolve/stub-resolv.conf")),
        ("./etc/shadow", 0, 0, File(b"root:!::::::\n")),
        ("./run/", 0o755, 0, Directory),
    ]);
    (json!({ "User": "1001:0", "Env": ["container=oci"] }), vec![base])
}

/// Absolute names in a read-only store, neither `/etc` nor `PATH`, and keys as they were typed.
pub(super) fn nix() -> Image {
    let store = layer(&[
        ("/nix/", 0o555, 0, Directory),
        ("/nix/store/", 0o555, 0, Directory),
        ("/nix/store/a1-busybox/", 0o555, 0, Directory),
        ("/nix/store/a1-busybox/busybox", 0o555, 0, File(&shell())),
    ]);
    let links = layer(&[("./bin", 0o777, 0, Symlink("/nix/store/a1-busybox"))]);
    (json!({ "workingDir": "/nix/store", "ENV": ["LANG=C"], "Labels": null }), vec![store, links])
}

/// Files without their parent directories, and a user that only has a number.
pub(super) fn ko() -> Image {
    let base = layer(&[("var/", 0o775, 0, Directory), ("home/nonroot/", 0o700, 65_532, Directory)]);
    let data = layer(&[("/var/run/ko/index.html", 0o555, 0, File(b"x"))]);
    let program = layer(&[("bin/busybox", 0o555, 0, File(&shell()))]);
    (json!({ "User": "65532", "Env": ["KO_DATA_PATH=/var/run/ko"] }), vec![base, data, program])
}

/// The frame of a Debian system, for tasks that mount the host's `/usr`.
pub(super) fn debian() -> Image {
    let frame = layer(&[
        ("bin/busybox", 0o755, 0, File(&shell())),
        ("bin/sh", 0o777, 0, Symlink("busybox")),
        ("etc/group", 0o644, 0, File(b"nogroup:x:65534:\n")),
        ("etc/passwd", 0o644, 0, File(b"nobody:x:65534:65534::/tmp:\n")),
        ("lib", 0o777, 0, Symlink("usr/lib")),
        ("lib32", 0o777, 0, Symlink("usr/lib32")),
        ("lib64", 0o777, 0, Symlink("usr/lib64")),
        ("tmp/", 0o1777, 0, Directory),
    ]);
    (json!({ "User": "nobody", "WorkingDir": "/tmp" }), vec![frame])
}
