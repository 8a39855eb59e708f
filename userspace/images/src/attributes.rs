//! Which extended attributes images and volumes keep, and how they are read from a file.

use std::io;
use std::os::fd::AsFd;

use rustix::fs::{fgetxattr, flistxattr, getxattr, listxattr};
use rustix::io::{Errno, Result};

/// Attributes that an image may bring; others would mean something to this host or to overlayfs.
pub(crate) const ATTRIBUTES: [&str; 4] =
    ["user.", "security.capability", "system.posix_acl_access", "system.posix_acl_default"];
/// The kernel's limit for an attribute's value, and for the list of a file's attributes.
pub(crate) const ATTRIBUTE_MAX: usize = 64 << 10;

/// Names and values, ordered by name.
pub(crate) type Attributes = Vec<(String, Vec<u8>)>;

/// Whether a volume keeps an attribute. Those of overlayfs are data here, as with Docker in Docker.
pub(crate) fn keeps(attribute: &str) -> bool {
    ATTRIBUTES.iter().chain(&["trusted.overlay."]).any(|known| attribute.starts_with(known))
}

/// What a volume keeps of an open file or directory.
pub(crate) fn of_open(file: impl AsFd) -> io::Result<Attributes> {
    read(|names| flistxattr(&file, names), |name, value| fgetxattr(&file, name, value))
}

/// The same for a file that must not be opened, such as a device.
pub(crate) fn of_path(path: &str) -> io::Result<Attributes> {
    read(|names| listxattr(path, names), |name, value| getxattr(path, name, value))
}

fn read(
    list: impl Fn(&mut [u8]) -> Result<usize>,
    get: impl Fn(&str, &mut [u8]) -> Result<usize>,
) -> io::Result<Attributes> {
    // Most files have none, and need no buffer. Any name is longer than one byte.
    if matches!(list(&mut [0]), Ok(0) | Err(Errno::NOTSUP)) {
        return Ok(Vec::new());
    }
    let (mut buffer, mut attributes) = (vec![0; ATTRIBUTE_MAX], Vec::new());
    let length = list(&mut buffer)?;
    let names = String::from_utf8(buffer[..length].to_vec())
        .map_err(|_| io::Error::other("the name of an extended attribute is not UTF-8"))?;
    for name in names.split('\0').filter(|name| keeps(name)) {
        match get(name, &mut buffer) {
            // A task has removed it meanwhile.
            Err(Errno::NODATA) => {}
            length => attributes.push((name.to_owned(), buffer[..length?].to_vec())),
        }
    }
    attributes.sort();
    Ok(attributes)
}
