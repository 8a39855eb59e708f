//! Archives of real directories, against GNU tar.

use std::process::Command;
use std::sync::mpsc;

use rustix::fs::{XattrFlags, setxattr};
use tempfile::{TempDir, tempdir};

use super::format::{BLOCK, Manifest};
use super::*;

pub(super) const ROOM: u64 = 1 << 30;

pub(super) fn sh(dir: &TempDir, script: &str) -> Vec<u8> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    output.stdout
}

pub(super) fn directory(script: &str) -> TempDir {
    let dir = tempdir().unwrap();
    sh(&dir, script);
    dir
}

/// All that is written to the sink.
pub(super) fn collected(write: impl FnOnce(Sink) -> std::io::Result<()>) -> Vec<u8> {
    let (sender, pieces) = mpsc::channel();
    write(Box::new(move |piece| sender.send(piece).map_err(std::io::Error::other))).unwrap();
    pieces.into_iter().collect::<Vec<_>>().concat()
}

fn export_with(dir: &TempDir, checksum: Checksum) -> Vec<u8> {
    let (labels, survey) =
        ([("tier".into(), "a\nb".into())].into(), Survey::of(dir.path()).unwrap());
    collected(|sink| pack(dir.path(), labels, &survey, checksum, sink)?.finish())
}

fn export(dir: &TempDir) -> Vec<u8> {
    export_with(dir, Checksum::Xxh3)
}

fn refusal(archive: &[u8], room_bytes: u64) -> ImportError {
    unpack(archive, tempdir().unwrap().path(), room_bytes, false).unwrap_err()
}

/// GNU tar's archive of all that a volume keeps.
fn snapshot(dir: &TempDir) -> Vec<u8> {
    sh(
        dir,
        "tar -cS --sparse-version=0.0 --sort=name --xattrs --xattrs-include='*' \
             --pax-option=delete=atime,delete=ctime,exthdr.name=x,exthdr.mtime=0 .",
    )
}

#[test]
fn every_kind_of_file_survives_also_through_gnu_tar() {
    shoal_tests::needs_root!();
    let source = directory(
        r#"long=$(printf %0200d 0); mkdir -p dir/$long acl; echo a >dir/$long/$long; echo b >acl/old
        echo c >setuid; chown 3000000:70 setuid .; chmod 4751 setuid; chmod 2750 .
        ln dir/$long/$long hard; ln -s /etc/$long soft; chown -h 5:6 soft; mkfifo fifo
        mknod whiteout c 0 0; touch .wh.x .wh..wh..opq "$(printf 'a\nb\377')"
        truncate -s 1G sparse hole; echo d >>sparse; truncate -s 9G sparse; touch -d @-1.25 old"#,
    );
    let set = |path: &str, name: &str, value: &[u8]| {
        setxattr(source.path().join(path), name, value, XattrFlags::empty()).unwrap();
    };
    let entries = [1, 2, 4, 16, 32].map(|tag| [tag, 0, 6, 0, 9, 0, 0, 0]);
    let acl = [&[2, 0, 0, 0], entries.as_flattened()].concat();
    set(".", "user.a=%3D", b"\0\n");
    set("dir", "trusted.overlay.opaque", b"y");
    set("fifo", "system.posix_acl_access", &acl);
    set("acl", "system.posix_acl_default", &acl);
    let (archive, expected) = (export(&source), snapshot(&source));
    assert!(archive.len() < 1 << 20, "holes take no room");

    let copy = tempdir().unwrap();
    assert_eq!(unpack(&*archive, copy.path(), ROOM, false).unwrap()["tier"], "a\nb");
    assert!(snapshot(&copy) == expected);

    let copy = tempdir().unwrap();
    unpack(&*zstd::encode_all(&*expected, 1).unwrap(), copy.path(), ROOM, false).unwrap();
    assert!(snapshot(&copy) == expected);

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, archive).unwrap();
    let extract = "tar --warning=no-timestamp --xattrs --xattrs-include='*' -xf";
    assert!(snapshot(&directory(&format!("{extract} {}", file.path().display()))) == expected);
}

#[test]
fn a_truncated_or_altered_archive_is_refused() {
    let source = directory("echo ZZZ >a; echo b >b");
    for checksum in Checksum::ALL {
        let mut archive = export_with(&source, checksum);
        unpack(&*archive, tempdir().unwrap().path(), ROOM, false).unwrap();
        for length in (0..archive.len()).step_by(BLOCK / 2) {
            assert!(
                matches!(refusal(&archive[..length], ROOM), ImportError::Archive(_)),
                "{length}"
            );
        }
        *archive.iter_mut().find(|byte| **byte == b'Z').unwrap() = b'Y';
        assert!(matches!(refusal(&archive, ROOM), ImportError::Checksum));
    }
    for cut in ["tar -c a b | head -c 1024", "tar -cz a b | head -c -4"] {
        assert!(matches!(refusal(&sh(&source, cut), ROOM), ImportError::Archive(_)), "{cut}");
    }
}

#[test]
fn too_little_space_is_known_from_the_manifest_or_the_first_large_file() {
    let source = directory("head -c 100000 /dev/urandom >a");
    for archive in [export(&source), sh(&source, "tar -c a")] {
        assert!(matches!(refusal(&archive[..1024], 50_000), ImportError::NoSpace { .. }));
    }
}

#[test]
fn nothing_is_written_outside_of_the_volume() {
    let outside = directory("touch file");
    let source = directory(&format!("touch a; ln -s {} link", outside.path().display()));
    let above = sh(&source, "tar -cP --transform=s,a,../a, a");
    assert!(matches!(refusal(&above, ROOM), ImportError::Outside(_)));
    let through_link = sh(&source, "tar -c link link/file; rm link/file");
    refusal(&through_link, ROOM);
    assert_eq!(sh(&outside, "ls"), b"");
}

#[test]
fn only_an_export_may_empty_a_volume() {
    let empty = tempdir().unwrap();
    let import =
        |archive: &[u8], replaces| unpack(archive, tempdir().unwrap().path(), ROOM, replaces);
    for script in ["tar -c mistyped 2>/dev/null || true", "tar -cz -T /dev/null"] {
        for replaces in [false, true] {
            assert!(matches!(import(&sh(&empty, script), replaces), Err(ImportError::Empty)));
        }
    }
    let of_directory = sh(&empty, "tar -c .");
    assert!(matches!(import(&of_directory, true), Err(ImportError::Empty)));
    import(&of_directory, false).unwrap();
    import(&export(&empty), true).unwrap();
}

#[test]
fn labels_that_a_runtime_acts_on_or_that_are_too_long_are_not_imported() {
    let long = "x".repeat(LABELS_MAX_BYTES);
    let kept = [("com.docker.stack.namespace", "app"), ("tier", "db")];
    let dropped = [("a", &*long), ("com.docker.volume.anonymous", ""), ("shoal.import", "")];
    let labels = |pairs: &[(&str, &str)]| {
        Labels::from_iter(pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())))
    };
    // An export of 0.3.0 has them all.
    let manifest = Manifest { labels: labels(&[&kept[..], &dropped].concat()), disk_bytes: 0 };
    let empty = tempdir().unwrap();
    let archive = collected(|sink| {
        pack::pack_with(empty.path(), &manifest, Checksum::Sha256, sink)?.finish()
    });
    assert_eq!(unpack(&*archive, empty.path(), ROOM, false).unwrap(), labels(&kept));
}

#[test]
fn an_export_needs_no_memory_for_the_whole_path_of_each_name() {
    const FILES: usize = 5_000;
    let source = tempdir().unwrap();
    let deep = source.path().join(vec!["d".repeat(250); 15].join("/"));
    std::fs::create_dir_all(&deep).unwrap();
    for number in 0..FILES {
        let first = deep.join(format!("a{number}"));
        std::fs::write(&first, "").unwrap();
        std::fs::hard_link(&first, deep.join(format!("b{number}"))).unwrap();
    }
    let peak_kib = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        line.trim_end_matches("kB").trim().parse::<usize>().unwrap()
    };
    let before = peak_kib();
    let survey = Survey::of(source.path()).unwrap();
    pack(source.path(), Labels::new(), &survey, Checksum::Xxh3, Box::new(|_| Ok(())))
        .unwrap()
        .finish()
        .unwrap();
    // A path has almost 4 KiB.
    assert!(peak_kib() - before < 2 * FILES, "{} KiB", peak_kib() - before);
}
