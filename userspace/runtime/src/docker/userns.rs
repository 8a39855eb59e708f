//! File owners for the containers of an engine with `userns-remap`.

use std::{fs, io};

use shoal_shim::protocol::File;

/// Translates the files' owners from the user namespace of `pid` to the host's.
pub(super) fn map_owners(files: &mut [File], pid: u32) -> io::Result<()> {
    let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/user")).ok();
    if namespace("self") == namespace(&pid.to_string()) {
        return Ok(());
    }
    let read = |name| fs::read_to_string(format!("/proc/{pid}/{name}"));
    let (uids, gids) = (read("uid_map")?, read("gid_map")?);
    for File { target, uid, gid, .. } in files {
        (*uid, *gid) = host_id(&uids, *uid).zip(host_id(&gids, *gid)).ok_or_else(|| {
            io::Error::other(format!(
                "owner {uid}:{gid} of {} is outside the engine's userns-remap range: use lower IDs",
                target.display()
            ))
        })?;
    }
    Ok(())
}

fn host_id(map: &str, id: u32) -> Option<u32> {
    map.lines().find_map(|line| {
        let mut fields = line.split_whitespace().filter_map(|it| it.parse::<u32>().ok());
        let (inside, outside, count) = (fields.next()?, fields.next()?, fields.next()?);
        outside.checked_add(id.checked_sub(inside).filter(|offset| *offset < count)?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_looked_up_in_all_ranges() {
        let map = "         0     100000       1000\n      1000     300000         10\n";
        let found = [0, 999, 1009, 1010].map(|id| host_id(map, id));
        assert_eq!(found, [Some(100_000), Some(100_999), Some(300_009), None]);
    }
}
