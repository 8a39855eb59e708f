//! Takes the placeholders off an image's `VOLUME`s, in a container that waits for its start.
//!
//! Started as `shoal shim --uncover PID TASK_DIR PLAN`, with an [`Uncover`] in JSON. The task then
//! sees the mount around each `VOLUME`, which is filled from the image if it is empty there.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use nix::mount::{MntFlags, umount2};
use nix::unistd::{chdir, fchdir};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, fstatfs, openat2};
use shoal_images::open_inside;

use super::attach::{attach, bound, done, mount_point};
use super::error::ShimError;
use super::mounting::{MountError, call};
use super::populate::populate_empty;
use super::protocol::{PLACEHOLDER_BYTES, Uncover};
use super::waiting::Waiting;

const DIRECTORY: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

pub(super) fn run(args: impl Iterator<Item = OsString>) -> Result<(), ShimError> {
    let (container, plan): (_, Uncover) = Waiting::find(args)?;
    container.enter()?;
    let all = || {
        // The root without what is mounted on it.
        let image = bound(Path::new("/"), false)?;
        plan.volumes.iter().try_for_each(|volume| uncover(volume, &plan, &image))
    };
    all().map_err(|error| ShimError::Task(error.to_string()))
}

fn uncover(volume: &Path, plan: &Uncover, image: &OwnedFd) -> Result<(), MountError> {
    // What is mounted on the placeholder goes with it, and is put back afterwards.
    let targets = plan.others.iter().chain(&plan.volumes);
    let mut below: Vec<_> = targets.filter(|it| it.starts_with(volume) && *it != volume).collect();
    below.sort();
    below.dedup_by(|inner, outer| inner.starts_with(outer));
    let carried = below.into_iter().map(|it| Ok((it, it.is_dir(), bound(it, true)?)));
    let carried = carried.collect::<Result<Vec<_>, MountError>>()?;
    let what = &format!("uncover the image's volume {}", volume.display());
    // By the working directory, because the container's `/proc` does not know this process.
    call(what, fchdir(done(what, placeholder(volume))?))?;
    call(what, umount2(".", MntFlags::MNT_DETACH).and_then(|()| chdir("/")))?;
    mount_point(volume, true)?;
    if let Ok(original) = open_inside(image, volume, DIRECTORY, ResolveFlags::IN_ROOT) {
        call(what, fchdir(original))?;
        done(what, populate_empty(Path::new("."), volume))?;
    }
    carried.into_iter().try_for_each(|(target, is_directory, tree)| {
        mount_point(target, is_directory)?;
        attach(&tree, target)
    })
}

/// A task that shares the mount could make the path lead to another one, which must stay.
fn placeholder(volume: &Path) -> io::Result<OwnedFd> {
    let found = openat2(CWD, volume, DIRECTORY, Mode::empty(), ResolveFlags::NO_MAGICLINKS)?;
    let disk = fstatfs(&found)?;
    let bytes = i128::from(disk.f_blocks) * i128::from(disk.f_bsize);
    match disk.f_type == libc::TMPFS_MAGIC && bytes == PLACEHOLDER_BYTES.into() {
        true => Ok(found),
        false => Err(io::Error::other("something else is mounted there")),
    }
}
