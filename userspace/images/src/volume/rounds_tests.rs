//! Rounds between real directories, which GNU tar compares.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{XattrFlags, removexattr, setxattr};
use shoal_api::volume_change::Change;
use shoal_api::{VolumeBlocks, VolumeEntry, VolumeRoundStart};
use shoal_tests::lab::wait_for;
use tempfile::{TempDir, tempdir, tempdir_in};

use super::tests::{ROOM, collected, directory, sh};
use super::*;

struct Move {
    source: TempDir,
    copy: TempDir,
    sender: Sender,
    receiver: Receiver,
}

impl Move {
    fn of(source: TempDir) -> Self {
        let (copy, ledgers) = (tempdir().unwrap(), std::env::temp_dir());
        let sender = Sender::new(7, &ledgers);
        Self { source, sender, receiver: Receiver::new(copy.path().into(), ledgers), copy }
    }

    fn send(&mut self) -> Vec<u8> {
        let root = self.source.path();
        collected(|sink| self.sender.round(root, Labels::new(), None, false, sink)?.finish())
    }

    /// Runs a round, compares the two directories, and returns the round's size.
    #[track_caller]
    fn round(&mut self) -> usize {
        let round = self.send();
        assert!(self.receiver.round(&*round, &|| Ok(ROOM)).unwrap().is_verified);
        assert!(snapshot(&self.copy) == snapshot(&self.source), "the copy differs");
        round.len()
    }

    /// Waits until the change time of a file is relied on.
    fn settle(&self, name: &str) {
        let changed = self.source.path().join(name).metadata().unwrap().ctime().unsigned_abs();
        wait_for("the change time to age", Duration::from_secs(10), || {
            anyhow::ensure!(SystemTime::now() > UNIX_EPOCH + Duration::from_secs(changed + 3));
            Ok(())
        })
        .unwrap();
    }
}

/// All that a volume keeps, apart from where its holes are.
fn snapshot(dir: &TempDir) -> Vec<u8> {
    sh(
        dir,
        "tar -c --sort=name --xattrs --xattrs-include='*' \
             --pax-option=delete=atime,delete=ctime,exthdr.name=x,exthdr.mtime=0 .",
    )
}

fn bytes_read() -> u64 {
    let io = fs::read_to_string("/proc/thread-self/io").unwrap();
    io.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[test]
fn every_kind_of_change_reaches_the_copy() {
    shoal_tests::needs_root!();
    let mut moving = Move::of(directory(
        "mkdir -p a/b/c a.b acl; seq 50000 >a/big; echo x >a/b/c/deep; echo y >a.b/y; ln a/big link
        ln -s a soft; mkfifo fifo; mknod null c 1 3; echo s >setuid; chmod 4755 setuid
        truncate -s 1M sparse; echo end >>sparse",
    ));
    let entries = [1, 2, 4, 16, 32].map(|tag| [tag, 0, 6, 0, 9, 0, 0, 0]);
    let acl = [&[2, 0, 0, 0], entries.as_flattened()].concat();
    let attributes = [
        ("acl", "system.posix_acl_default", &*acl),
        ("a/big", "user.a=%3D", b"1"),
        ("a.b/y", "system.posix_acl_access", &acl),
    ];
    let paths = attributes.map(|(path, ..)| moving.source.path().join(path));
    for (path, (_, name, value)) in paths.iter().zip(attributes) {
        setxattr(path, name, value, XattrFlags::empty()).unwrap();
    }
    moving.round();
    sh(&moving.source, "echo new >moved; mv moved acl/without");
    moving.round();
    for (path, (_, name, _)) in paths.iter().zip(attributes) {
        removexattr(path, name).unwrap();
    }
    moving.round();
    for change in [
        "printf Z | dd of=a/big bs=1 seek=100000 conv=notrunc status=none",
        "echo more >>a/big; echo t >>setuid; chmod 4755 setuid",
        "truncate -s 5000 a/big",
        "truncate -s 300000 a/big",
        "seq 50000 >a/big; fallocate -p -o 16384 -l 65536 a/big",
        "printf Z | dd of=sparse bs=1 seek=500000 conv=notrunc status=none",
        "truncate -s 0 sparse; truncate -s 1048580 sparse",
        "ln a/big 0first",
        "cp a/big own; mv own link; echo apart >>link",
        "rm 0first",
        "chown -h 5:6 soft a/b; chmod 700 .; touch -d @5 a/b/c",
        "mv a/b z; ln -s /etc a/b",
        "rm a/b; mkdir a/b; echo p >a/b/passwd",
        "rm -r z; echo file >z; rm soft fifo null; mkdir soft",
        "rm -r ./*",
    ] {
        sh(&moving.source, change);
        moving.round();
    }
}

#[test]
fn a_round_sends_the_changed_blocks_and_reads_only_the_changed_files() {
    let mut moving = Move::of(directory("head -c 4M /dev/urandom >idle; seq 100000 >busy"));
    moving.settle("busy");
    assert!(moving.round() > 4 << 20);
    assert!(moving.round() < 1 << 10);
    // The size and the modification time stay as they were.
    let rewrite = "touch -r busy ../$$.time; printf Z | dd of=busy bs=1 seek=70000 conv=notrunc \
                   status=none; touch -r ../$$.time busy; rm ../$$.time";
    sh(&moving.source, rewrite);
    let before = bytes_read();
    let round = moving.send();
    let read = bytes_read() - before;
    assert!((8 << 10..9 << 10).contains(&round.len()), "{} bytes were sent", round.len());
    let is_on_disk = moving.source.path().metadata().unwrap().dev() >> 8 != 0;
    assert!(read < 1 << 20 || !is_on_disk, "{read} bytes were read");
    assert!(moving.receiver.round(&*round, &|| Ok(ROOM)).unwrap().is_verified);
    assert!(snapshot(&moving.copy) == snapshot(&moving.source));
}

#[test]
fn a_write_to_a_dirty_page_of_a_memory_map_is_not_missed() {
    const WRITER: &str = "import mmap, sys
file = open('db', 'r+b'); pages = mmap.mmap(file.fileno(), 0)
for line in sys.stdin: pages[0] = pages[0] + 1; print(flush=True)";
    for source in [tempdir().unwrap(), tempdir_in("/dev/shm").unwrap()] {
        sh(&source, "head -c 8192 /dev/zero >db");
        let mut python = Command::new("python3");
        python.args(["-c", WRITER]).current_dir(&source).stdin(Stdio::piped());
        let mut python = python.stdout(Stdio::piped()).spawn().unwrap();
        let (mut asks, mut hears) =
            (python.stdin.take().unwrap(), python.stdout.take().map(BufReader::new).unwrap());
        let mut write = || {
            writeln!(asks).unwrap();
            assert_eq!(hears.read_line(&mut String::new()).unwrap(), 1);
        };
        let mut moving = Move::of(source);
        write();
        moving.settle("db");
        moving.round();
        moving.round();
        write();
        moving.round();
        assert_eq!(fs::read(moving.copy.path().join("db")).unwrap()[0], 2);
        drop(asks);
        python.wait().unwrap();
    }
}

#[test]
fn rounds_beside_a_writer_end_in_an_exact_copy() {
    let mut moving = Move::of(tempdir().unwrap());
    let churn = "for i in $(seq 150); do d=d$((i % 3)); f=f$((i % 7)); mkdir -p $d/e; seq $((i * 99)) >$d/$f
        ln -f $d/$f $d/e/$f; truncate -s $((i * 50)) $d/$f; cp $d/$f t; mv t $f
        if [ $((i % 11)) = 0 ]; then rm -r $d; ln -s $f $d; ls >/dev/null; rm $d; fi; done";
    let mut writer =
        Command::new("sh").args(["-ec", churn]).current_dir(&moving.source).spawn().unwrap();
    while writer.try_wait().unwrap().is_none() {
        let round = moving.send();
        moving.receiver.round(&*round, &|| Ok(ROOM)).unwrap();
    }
    assert!(writer.wait().unwrap().success());
    moving.round();
}

#[test]
fn a_copy_that_was_altered_on_the_target_is_not_verified() {
    let alterations =
        ["printf X | dd of=a conv=notrunc status=none", "rm a", "touch b", "chmod 400 a"];
    let moves = alterations.map(|alteration| (alteration, Move::of(directory("echo text >a"))));
    for (alteration, mut moving) in moves {
        moving.settle("a");
        moving.round();
        moving.round();
        sh(&moving.copy, alteration);
        let round = moving.send();
        let is_verified =
            moving.receiver.round(&*round, &|| Ok(ROOM)).is_ok_and(|it| it.is_verified);
        // Where change times are not relied on, the round repairs the metadata.
        let is_equal = sh(&moving.copy, "ls -l; cat ./* </dev/null 2>&1 || true")
            == sh(&moving.source, "ls -l; cat ./*");
        assert_eq!(is_verified, is_equal, "{alteration}");
    }
}

#[test]
fn a_truncated_or_oversized_round_is_refused() {
    let round = Move::of(directory("seq 20000 >a")).send();
    let receive =
        |round: &[u8], room| Move::of(tempdir().unwrap()).receiver.round(round, &|| Ok(room));
    for length in [0, 3, 40, round.len() / 2, round.len() - 1] {
        assert!(
            matches!(receive(&round[..length], ROOM), Err(ImportError::Archive(_))),
            "{length}"
        );
    }
    assert!(matches!(receive(&round, 50_000), Err(ImportError::NoSpace { .. })));
}

#[test]
fn a_later_round_needs_room_only_for_what_it_adds() {
    let mut moving = Move::of(directory("mkdir a; seq 100000 >a/big; touch $(seq -f a/%g 300)"));
    moving.round();
    sh(&moving.source, "mv a b");
    let copy = moving.copy.path().to_owned();
    let used = |path: &str| copy.join(path).metadata().map_or(0, |it| it.blocks() * 512);
    let room = || Ok(900_000 - used("a/big") - used("b/big"));
    let round = moving.send();
    assert!(moving.receiver.round(&*round, &room).unwrap().is_verified);
}

#[test]
fn a_source_cannot_write_outside_of_the_copy_or_to_a_device() {
    shoal_tests::needs_root!();
    let outside = directory("echo kept >file");
    let entry =
        |path: &str, mode| VolumeEntry { path: path.into(), mode, size: 1, ..<_>::default() };
    let link = |path, mode, to: &str| VolumeEntry {
        link: format!("{}{to}", outside.path().display()).into(),
        ..entry(path, mode)
    };
    let patch = |path| Change::Entry(VolumeEntry { patch: true, ..entry(path, 0o100_644) });
    let null = VolumeEntry { device_major: 1, device_minor: 3, ..entry("null", 0o020_666) };
    let blocks = |offset| Change::Blocks(VolumeBlocks { offset, length: 1 });
    for changes in [
        vec![Change::Remove("../file".into())],
        vec![Change::Remove(".".into())],
        vec![Change::Entry(link("soft", 0o120_777, "")), Change::Remove("soft/file".into())],
        vec![Change::Entry(link("soft", 0o120_777, "/file")), patch("soft"), blocks(0)],
        vec![Change::Entry(link("hard", 0, "/file")), patch("hard"), blocks(0)],
        vec![Change::Entry(null), patch("null"), blocks(0)],
        vec![Change::Entry(entry("short", 0o100_644)), blocks(1)],
        vec![blocks(0)],
    ] {
        let (start, mut round) = (Change::Start(VolumeRoundStart::default()), Vec::new());
        for change in [&[start], &changes[..], &[Change::Digest(0)]].concat() {
            let data: &[u8] = if matches!(change, Change::Blocks(_)) { b"X" } else { b"" };
            rounds::write(&mut round, change, data).unwrap();
        }
        Move::of(tempdir().unwrap()).receiver.round(&*round, &|| Ok(ROOM)).unwrap_err();
        assert_eq!(sh(&outside, "cat file"), b"kept\n", "{changes:?}");
    }
}
