//! User and groups of a task: `USER[:GROUP]`, resolved by the image's own files.
//!
//! Only `/etc/passwd` and `/etc/group` are read; an image's name services are programs, and are not
//! run. Numbers need no entry. Words and rules are those of Docker's engine.
//!
//! Source: passwd(5), group(5); moby/sys, user.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;

/// Largest file of users or groups that is read.
const FILE_BYTES: u64 = 10 << 20;
/// Largest number of a user or group.
const MAX_ID: u32 = i32::MAX.cast_unsigned();

/// Who a task runs as.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// All groups, the first one among them.
    pub(super) groups: Vec<u32>,
    /// Home directory.
    pub(super) home: String,
}

/// Why there is no such user or group.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum UserError {
    #[error("unable to find user {0}: no matching entries in passwd file")]
    NoUser(String),
    #[error("unable to find group {0}: no matching entries in group file")]
    NoGroup(String),
    #[error("uids and gids must be in range 0-2147483647")]
    Range,
    #[error("{0} has more than {mib} MiB: remove entries from it", mib = FILE_BYTES >> 20)]
    TooLarge(String),
}

/// A line of `/etc/passwd`.
struct User<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
    home: &'a str,
}

/// A line of `/etc/group`.
struct Group<'a> {
    name: &'a str,
    gid: u32,
    members: &'a str,
}

/// Finds the user and the groups in the files of this process's root.
///
/// * `user` - `USER[:GROUP]`; empty means number 0.
/// * `more` - names or numbers of further groups.
pub(super) fn look_up(user: &str, more: &[String]) -> Result<Identity, UserError> {
    find(user, more, &text_of("/etc/passwd")?, &text_of("/etc/group")?)
}

/// * `passwd`, `group` - the files' content; empty when there are none.
fn find(user: &str, more: &[String], passwd: &str, group: &str) -> Result<Identity, UserError> {
    let (name, group_name) = user.split_once(':').unwrap_or((user, ""));
    let number = if name.is_empty() { Some(0) } else { id(name)? };
    let found = users(passwd)
        .find(|user| number.map_or_else(|| user.name == name, |number| user.uid == number));
    let mut identity = match (&found, number) {
        (Some(user), _) => Identity {
            uid: user.uid,
            gid: user.gid,
            groups: Vec::new(),
            home: user.home.to_owned(),
        },
        (None, Some(uid)) => Identity { uid, gid: 0, groups: Vec::new(), home: String::new() },
        (None, None) => return Err(UserError::NoUser(name.to_owned())),
    };
    if identity.home.is_empty() {
        identity.home = "/".to_owned();
    }
    if !group_name.is_empty() {
        identity.gid = group_id(group_name, group)?;
    } else if let Some(user) = &found {
        let member = |group: &Group<'_>| group.members.split(',').any(|one| one == user.name);
        identity.groups.extend(groups(group).filter(member).map(|group| group.gid));
    }
    for one in more {
        identity.groups.push(group_id(one, group)?);
    }
    identity.groups.insert(0, identity.gid);
    identity.groups.sort_unstable();
    identity.groups.dedup();
    Ok(identity)
}

/// A file of the image, empty where there is no regular one: the task may have put a FIFO or a link
/// to a device there. Names of people in it may have any encoding.
fn text_of(path: &str) -> Result<String, UserError> {
    let read = || -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if fs::metadata(path)?.is_file() {
            // The task may replace the file at any moment.
            let flags = libc::O_NONBLOCK | libc::O_NOCTTY;
            let file = File::options().read(true).custom_flags(flags).open(path)?;
            file.take(FILE_BYTES + 1).read_to_end(&mut bytes)?;
        }
        Ok(bytes)
    };
    let bytes = read().unwrap_or_default();
    if bytes.len() as u64 > FILE_BYTES {
        return Err(UserError::TooLarge(path.to_owned()));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn group_id(name: &str, file: &str) -> Result<u32, UserError> {
    let number = id(name)?;
    let named = || groups(file).find(|group| group.name == name).map(|group| group.gid);
    number.or_else(named).ok_or_else(|| UserError::NoGroup(name.to_owned()))
}

/// A number, or `None` for a name.
fn id(text: &str) -> Result<Option<u32>, UserError> {
    if text.is_empty() || !text.bytes().all(|digit| digit.is_ascii_digit()) {
        return Ok(None);
    }
    text.parse().ok().filter(|id| *id <= MAX_ID).map(Some).ok_or(UserError::Range)
}

fn users(file: &str) -> impl Iterator<Item = User<'_>> {
    file.lines().filter_map(|line| {
        let mut fields = line.split(':');
        let (name, _password) = (fields.next()?, fields.next()?);
        let (uid, gid) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        Some(User { name, uid, gid, home: fields.nth(1).unwrap_or_default() })
    })
}

fn groups(file: &str) -> impl Iterator<Item = Group<'_>> {
    file.lines().filter_map(|line| {
        let mut fields = line.split(':');
        let (name, _password) = (fields.next()?, fields.next()?);
        let gid = fields.next()?.parse().ok()?;
        Some(Group { name, gid, members: fields.next().unwrap_or_default() })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_persons_name_in_another_encoding_hides_no_user() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), b"j\xfcrg:x:7:7:J\xfcrg:/:/bin/sh\nweb:x:8:9::/srv:/bin/sh\n")
            .unwrap();
        let passwd = text_of(file.path().to_str().unwrap()).unwrap();
        let identity = find("web", &[], &passwd, "").unwrap();
        assert_eq!((identity.uid, identity.gid), (8, 9));
    }

    #[test]
    fn only_a_regular_file_of_a_limited_size_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let [fifo, endless, large] = ["fifo", "endless", "large"]
            .map(|name| directory.path().join(name).to_str().unwrap().to_owned());
        nix::unistd::mkfifo(&*fifo, nix::sys::stat::Mode::S_IRWXU).unwrap();
        std::os::unix::fs::symlink("/dev/zero", &endless).unwrap();
        File::create(&large).unwrap().set_len(FILE_BYTES + 1).unwrap();
        let too_large = Err(UserError::TooLarge(large.clone()));
        let (sender, texts) = std::sync::mpsc::channel();
        std::thread::spawn(move || sender.send([fifo, endless, large].map(|it| text_of(&it))));
        let texts = texts.recv_timeout(std::time::Duration::from_secs(30)).unwrap();
        assert_eq!(texts, [Ok(String::new()), Ok(String::new()), too_large]);
    }

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\n# remark\nbroken:x\n\
        web:x:33:34:Web:/var/www:/bin/false\n7:x:70:71::/seven:\n";
    const GROUP: &str = "root:x:0:\nweb:x:34:\nlogs:x:40:web,other\ndisk:x:6:root\n";

    fn check(user: &str, more: &[&str], expected: Result<(u32, u32, &[u32], &str), &str>) {
        let more: Vec<String> = more.iter().map(|&one| one.to_owned()).collect();
        let got = find(user, &more, PASSWD, GROUP).map_err(|error| error.to_string());
        let expected = expected.map(|(uid, gid, groups, home)| Identity {
            uid,
            gid,
            groups: groups.to_vec(),
            home: home.to_owned(),
        });
        assert_eq!(got, expected.map_err(str::to_owned), "{user} {more:?}");
    }

    #[test]
    fn a_user_is_found_by_name_or_number_with_its_groups() {
        check("", &[], Ok((0, 0, &[0, 6], "/root")));
        check("web", &[], Ok((33, 34, &[34, 40], "/var/www")));
        check("33", &[], Ok((33, 34, &[34, 40], "/var/www")));
        // A number is one, whoever is called so.
        check("7", &[], Ok((7, 0, &[0], "/")));
        check("1000", &[], Ok((1000, 0, &[0], "/")));
    }

    #[test]
    fn a_group_that_is_named_takes_the_place_of_all_others() {
        check("web:logs", &[], Ok((33, 40, &[40], "/var/www")));
        check("web:1234", &[], Ok((33, 1234, &[1234], "/var/www")));
        check("1000:web", &["logs", "99"], Ok((1000, 34, &[34, 40, 99], "/")));
        check(":web", &[], Ok((0, 34, &[34], "/root")));
    }

    #[test]
    fn who_is_not_there_is_named_in_dockers_words() {
        let user = "unable to find user nobody: no matching entries in passwd file";
        check("nobody", &[], Err(user));
        let group = "unable to find group wheel: no matching entries in group file";
        check("web:wheel", &[], Err(group));
        check("web", &["wheel"], Err(group));
        check("2147483648", &[], Err("uids and gids must be in range 0-2147483647"));
    }
}
