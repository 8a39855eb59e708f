//! Layers as images have them, and as nobody should make them.

use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, symlink};

use tar::{Builder, EntryType, Header};

use super::*;

/// Puts an entry into a tar without a look at its name, as a stranger would.
pub(crate) fn add(tar: &mut Builder<Vec<u8>>, kind: EntryType, name: &str, link: &str, text: &str) {
    let mut header = Header::new_gnu();
    header.as_mut_bytes()[..name.len()].copy_from_slice(name.as_bytes());
    header.as_mut_bytes()[157..157 + link.len()].copy_from_slice(link.as_bytes());
    header.set_entry_type(kind);
    header.set_mode(0o755);
    header.set_mtime(1_000);
    header.set_size(text.len().try_into().unwrap());
    header.set_cksum();
    tar.append(&header, text.as_bytes()).unwrap();
}

/// One entry: kind, name, link or content.
type Line<'a> = (EntryType, &'a str, &'a str);

const FILE: EntryType = EntryType::Regular;
const DIRECTORY: EntryType = EntryType::Directory;
const SYMLINK: EntryType = EntryType::Symlink;
const LINK: EntryType = EntryType::Link;

fn tar(lines: &[Line<'_>]) -> Vec<u8> {
    let mut tar = Builder::new(Vec::new());
    for (kind, name, rest) in lines {
        let (link, text) = if *kind == FILE { ("", *rest) } else { (*rest, "") };
        add(&mut tar, *kind, name, link, text);
    }
    tar.into_inner().unwrap()
}

/// Unpacks into a directory inside of another one, in which nothing else may appear.
struct Bed {
    dir: tempfile::TempDir,
}

impl Bed {
    fn new() -> Option<Self> {
        if !shoal_tests::is_root() {
            eprintln!("SKIPPED: a layer's owners and devices need root");
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("root")).unwrap();
        fs::write(dir.path().join("outside"), "untouched").unwrap();
        Some(Self { dir })
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join("root").join(name)
    }

    fn unpack(&self, bytes: &[u8]) -> Result<u64, String> {
        let budget = Budget::new(1 << 20);
        let result = unpack(&mut Archive::new(bytes), &self.path(""), &budget);
        assert_eq!(fs::read_to_string(self.dir.path().join("outside")).unwrap(), "untouched");
        assert_eq!(self.dir.path().read_dir().unwrap().count(), 2);
        result.map(|unpacked| unpacked.bytes).map_err(|error| error.to_string())
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn is_whiteout(&self, name: &str) -> bool {
        let metadata = fs::symlink_metadata(self.path(name)).unwrap();
        metadata.file_type().is_char_device() && metadata.rdev() == 0
    }

    fn is_opaque(&self, name: &str) -> bool {
        let mut value = [0; 8];
        let length = rustix::fs::lgetxattr(self.path(name), OPAQUE_ATTRIBUTE, &mut value);
        length.is_ok_and(|length| &value[..length] == b"y")
    }
}

#[test]
fn files_keep_their_owners_modes_times_links_and_capabilities() {
    let Some(bed) = Bed::new() else { return };
    let mut tar = Builder::new(Vec::new());
    // What `setcap cap_net_bind_service=ep` writes.
    let capability: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let attributes = [
        ("SCHILY.xattr.security.capability", capability.as_slice()),
        ("SCHILY.xattr.trusted.overlay.redirect", b"/etc".as_slice()),
        ("SCHILY.xattr.user.note", b"kept".as_slice()),
    ];
    tar.append_pax_extensions(attributes).unwrap();
    let mut header = Header::new_ustar();
    header.set_path("bin/tool").unwrap();
    header.set_uid(33);
    header.set_gid(34);
    header.set_mode(0o4711);
    header.set_mtime(1_234);
    header.set_size(4);
    header.set_cksum();
    tar.append(&header, b"tool".as_slice()).unwrap();
    add(&mut tar, LINK, "bin/other", "/bin/tool", "");
    add(&mut tar, SYMLINK, "sbin", "/bin", "");
    assert_eq!(bed.unpack(&tar.into_inner().unwrap()), Ok(4));
    let tool = fs::metadata(bed.path("bin/tool")).unwrap();
    assert_eq!(
        (tool.uid(), tool.gid(), tool.mode() & 0o7777, tool.mtime()),
        (33, 34, 0o4711, 1_234)
    );
    assert_eq!(fs::metadata(bed.path("bin/other")).unwrap().ino(), tool.ino());
    assert_eq!(fs::read_link(bed.path("sbin")).unwrap(), Path::new("/bin"));
    let mut value = [0; 32];
    let mut read = |name: &str| {
        let length = rustix::fs::lgetxattr(bed.path("bin/tool"), name, &mut value).ok()?;
        Some(value[..length].to_vec())
    };
    assert_eq!(read("security.capability").as_deref(), Some(capability.as_slice()));
    assert_eq!(read("trusted.overlay.redirect"), None, "it would mean something to overlayfs");
}

#[test]
fn what_a_layer_takes_away_is_written_as_overlayfs_reads_it() {
    let Some(bed) = Bed::new() else { return };
    let lines: &[Line<'_>] = &[
        (FILE, "etc/.wh.gone", ""),
        (DIRECTORY, "var/", ""),
        (FILE, "var/.wh..wh..opq", ""),
        (FILE, "var/new", "new"),
        // In one layer, what is taken away is that of the layers below, in either order.
        (FILE, ".wh.first", ""),
        (DIRECTORY, "first", ""),
        (FILE, "second/file", ""),
        (FILE, ".wh.second", ""),
        (FILE, ".wh.file", ""),
        (FILE, "file", "replaced"),
        (FILE, ".wh..wh.plnk", ""),
    ];
    assert_eq!(bed.unpack(&tar(lines)), Ok(11));
    assert!(bed.is_whiteout("etc/gone"));
    assert!(bed.is_opaque("var") && bed.is_opaque("first") && bed.is_opaque("second"));
    assert!(!bed.is_opaque("etc") && bed.path("second/file").exists());
    assert_eq!(bed.text("file"), "replaced");
    assert_eq!(bed.path("").read_dir().unwrap().count(), 5);
}

#[test]
fn a_later_entry_takes_the_place_of_an_earlier_one() {
    let Some(bed) = Bed::new() else { return };
    let lines: &[Line<'_>] = &[
        (FILE, "a/b", "1"),
        (FILE, "a/b", "2"),
        (FILE, "c/d", ""),
        (FILE, "c", "file"),
        (SYMLINK, "e", "/a"),
        (DIRECTORY, "e", ""),
        (FILE, "e/f", "3"),
    ];
    assert_eq!(bed.unpack(&tar(lines)), Ok(7));
    assert_eq!(
        (bed.text("a/b"), bed.text("c"), bed.text("e/f")),
        ("2".into(), "file".into(), "3".into())
    );
    assert!(!bed.path("a/f").exists());
}

#[test]
fn no_name_and_no_link_leads_out_of_the_root() {
    let check = |lines: &[Line<'_>], expected: Result<u64, &str>| {
        let Some(bed) = Bed::new() else { return };
        let got = bed.unpack(&tar(lines));
        assert_eq!(got, expected.map_err(str::to_owned), "{lines:?}");
    };
    let outside = "\"../outside\" is outside of the image's root";
    check(&[(FILE, "../outside", "x")], Err(outside));
    check(
        &[(FILE, "a/../../outside", "x")],
        Err("\"a/../../outside\" is outside of the image's root"),
    );
    check(&[(LINK, "a", "../outside")], Err(outside));
    check(
        &[(FILE, "../.wh.outside", "")],
        Err("\"../.wh.outside\" is outside of the image's root"),
    );
    check(&[(FILE, "a/.wh...", "")], Err("\"a/.wh...\" is an invalid whiteout"));
    let text = "\"a\" is a link to \"/etc/passwd\", which is not in the layer";
    check(&[(LINK, "a", "/etc/passwd")], Err(text));
    // Inside, these are names of their own root.
    check(&[(FILE, "/outside", "x"), (FILE, "x/../y", "")], Ok(1));
    check(&[(SYMLINK, "up", "../.."), (FILE, "up/outside", "x")], Ok(1));
    check(&[(SYMLINK, "up", "../outside"), (FILE, "up", "x")], Ok(1));
    check(&[(SYMLINK, "up", ".."), (SYMLINK, "outside", "x"), (DIRECTORY, "up/new", "")], Ok(0));
    let Some(bed) = Bed::new() else { return };
    symlink(bed.dir.path(), bed.path("there")).unwrap();
    bed.unpack(&tar(&[(FILE, "there/outside", "x")])).unwrap_err();
}

#[test]
fn a_layer_that_grows_without_end_is_stopped() {
    let Some(bed) = Bed::new() else { return };
    let limit =
        "it unpacks to more than 1048576 bytes, which is this node's limit (--image-size-max)";
    let large = "x".repeat(2 << 20);
    assert_eq!(bed.unpack(&tar(&[(FILE, "a", &large)])), Err(limit.into()));
    let names: Vec<String> = (0..300).map(|number| format!("d{number}")).collect();
    let lines: Vec<Line<'_>> = names.iter().map(|name| (DIRECTORY, name.as_str(), "")).collect();
    assert_eq!(bed.unpack(&tar(&lines)), Err(limit.into()));
}

#[test]
fn devices_and_pipes_are_made_as_they_are() {
    let Some(bed) = Bed::new() else { return };
    let mut tar = Builder::new(Vec::new());
    let mut header = Header::new_gnu();
    header.set_path("disk").unwrap();
    header.set_entry_type(EntryType::Block);
    header.set_device_major(8).unwrap();
    header.set_device_minor(1).unwrap();
    header.set_gid(6);
    header.set_mode(0o660);
    header.set_cksum();
    tar.append(&header, io::empty()).unwrap();
    add(&mut tar, EntryType::Fifo, "pipe", "", "");
    assert_eq!(bed.unpack(&tar.into_inner().unwrap()), Ok(0));
    let disk = fs::metadata(bed.path("disk")).unwrap();
    assert!(disk.file_type().is_block_device());
    assert_eq!((disk.rdev(), disk.gid()), (rustix::fs::makedev(8, 1), 6));
    assert_eq!(disk.permissions().mode() & 0o777, 0o660);
    assert!(fs::metadata(bed.path("pipe")).unwrap().file_type().is_fifo());
}

#[test]
fn directories_that_no_path_can_name_are_refused_also_below_links() {
    let Some(bed) = Bed::new() else { return };
    let deep = vec!["x".repeat(250); 6].join("/");
    let mut tar = Builder::new(Vec::new());
    let header = |kind| {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(0);
        header
    };
    tar.append_data(&mut header(DIRECTORY), &deep, io::empty()).unwrap();
    tar.append_link(&mut header(SYMLINK), "one", &deep).unwrap();
    tar.append_data(&mut header(DIRECTORY), format!("one/{deep}"), io::empty()).unwrap();
    tar.append_link(&mut header(SYMLINK), "two", format!("one/{deep}")).unwrap();
    let last = format!("two/{deep}");
    tar.append_data(&mut header(DIRECTORY), &last, io::empty()).unwrap();
    let text = format!("cannot write {last:?}: its directories are too deep");
    assert_eq!(bed.unpack(&tar.into_inner().unwrap()), Err(text));
}

#[test]
fn directories_on_the_way_and_attributes_count_for_the_limit() {
    let Some(bed) = Bed::new() else { return };
    let limit =
        "it unpacks to more than 1048576 bytes, which is this node's limit (--image-size-max)";
    let names: Vec<String> =
        (0..30).map(|number| format!("{number}/b/c/d/e/f/g/h/i/file")).collect();
    let lines: Vec<Line<'_>> = names.iter().map(|name| (FILE, name.as_str(), "")).collect();
    assert_eq!(bed.unpack(&tar(&lines)), Err(limit.into()));
    let Some(bed) = Bed::new() else { return };
    let mut tar = Builder::new(Vec::new());
    let value = vec![b'x'; 60 << 10];
    for number in 0..20 {
        tar.append_pax_extensions([("SCHILY.xattr.other.note", value.as_slice())]).unwrap();
        add(&mut tar, FILE, &number.to_string(), "", "");
    }
    assert_eq!(bed.unpack(&tar.into_inner().unwrap()), Err(limit.into()));
}
