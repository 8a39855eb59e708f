//! The snapshot: all objects at one index, and what Raft must know about it.
//!
//! As bytes it goes to slow followers and into backups. On the disk the same bytes are sealed, in
//! pieces, and replaced whole: at every moment one whole snapshot is there. The checksum tells
//! damaged bytes from good ones before anything of them is used.
//!
//! Bytes, little endian: magic, version `u32`, CRC-32 of the rest `u32`, length of the head `u32`,
//! head (postcard `SnapshotMeta`), objects (protobuf `Snapshot`). File: magic, version `u32`, the
//! data key's id `u32`, and the stream that `shoal_identity::stream` seals with these as context.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use prost::Message;
use shoal_control::Store;
use shoal_identity::{StreamError, StreamOpener, StreamSealer};

use crate::consensus::types::{SnapshotMeta, invalid};
use crate::error::ManagerError;
use crate::storage::files::{self, Disk, Os};
use crate::storage::format::{self, Unsupported};
use crate::storage::vault::Vault;

pub mod older;

/// Name in the state directory.
pub const FILE: &str = "snapshot";
const MAGIC: &[u8; 8] = b"SHOALSNP";
/// Magic, version, checksum and the head's length.
const FIXED: usize = 20;
const FILE_MAGIC: &[u8; 8] = b"SHOALSNF";
/// Version of the file. The bytes in it have their own: see [`crate::storage::format`].
const FILE_VERSION: u32 = 1;
/// Magic, version and the data key's id.
const FILE_HEADER: usize = 16;
/// Longest bytes that are taken from elsewhere, all of them into memory: a store of a million tasks
/// is smaller, and neither a peer nor a file may fill the memory.
pub const LARGEST: usize = 1 << 30;
/// Read and sealed at once.
const PIECE: usize = 1 << 20;

/// An encoding or file of another release.
#[derive(Debug, thiserror::Error)]
#[error("of version {found}, this release reads {known}")]
pub struct OtherVersion {
    found: u32,
    known: u32,
}

/// Writes a snapshot as bytes.
///
/// # Errors
/// The head cannot be encoded.
pub fn encode(meta: &SnapshotMeta, store: &Store) -> io::Result<Vec<u8>> {
    let head = postcard::to_vec(meta).map_err(io::Error::other)?;
    let head_length = u32::try_from(head.len()).map_err(io::Error::other)?;
    let required_level = store.required_level();
    let mut bytes = MAGIC.to_vec();
    bytes.extend(format::of_level(required_level).to_le_bytes());
    bytes.extend([0; 4]);
    bytes.extend(head_length.to_le_bytes());
    bytes.extend(head);
    // One object after the other is the message with all of them, and needs no second copy.
    shoal_api::Snapshot { index: store.index(), ..<_>::default() }.encode(&mut bytes)?;
    for object in store.objects() {
        shoal_api::Snapshot { objects: vec![object], ..<_>::default() }.encode(&mut bytes)?;
    }
    shoal_api::Snapshot { required_level, ..<_>::default() }.encode(&mut bytes)?;
    let sum = crc32fast::hash(&bytes[16..]);
    bytes[12..16].copy_from_slice(&sum.to_le_bytes());
    Ok(bytes)
}

/// Reads what [`encode`] wrote.
///
/// # Errors
/// Not a snapshot, of another version, or damaged.
pub fn decode(bytes: &[u8]) -> io::Result<(SnapshotMeta, Store)> {
    let damaged = || invalid("the snapshot is corrupt");
    if bytes.len() < FIXED || !bytes.starts_with(MAGIC) {
        return Err(invalid("not a snapshot"));
    }
    let word = |at: usize| {
        let word = bytes[at..at + 4].try_into().expect("four bytes make a word");
        u32::from_le_bytes(word)
    };
    format::check(word(8)).map_err(invalid)?;
    if crc32fast::hash(&bytes[16..]) != word(12) {
        return Err(damaged());
    }
    let head_length = usize::try_from(word(16)).map_err(invalid)?;
    let (head, objects) = bytes[FIXED..].split_at_checked(head_length).ok_or_else(damaged)?;
    let meta = postcard::from_bytes(head).map_err(invalid)?;
    let objects = shoal_api::Snapshot::decode(objects).map_err(invalid)?;
    if objects.objects.iter().any(|object| object.kind().is_none()) {
        return Err(invalid("the snapshot has an object of a newer release"));
    }
    Ok((meta, Store::restore(objects)))
}

/// Replaces the snapshot in `directory`.
///
/// # Errors
/// The disk refused; the old snapshot is untouched then.
pub fn save(directory: &Path, vault: &Vault, bytes: &[u8]) -> io::Result<()> {
    save_as(&Os, &directory.join(FILE), vault, bytes)
}

/// Replaces the file at `path` by a sealed snapshot.
///
/// # Errors
/// As [`save`].
pub fn save_as<D: Disk>(disk: &D, path: &Path, vault: &Vault, bytes: &[u8]) -> io::Result<()> {
    let (id, key) = vault.newest();
    let mut header = FILE_MAGIC.to_vec();
    header.extend(FILE_VERSION.to_le_bytes());
    header.extend(id.to_le_bytes());
    files::replace_with(disk, path, |file| {
        let mut out = header.clone();
        let mut sealer = StreamSealer::new(&key, rand::random(), &header, &mut out);
        for piece in bytes.chunks(PIECE) {
            sealer.push(piece, &mut out);
            file.write_all(&out)?;
            out.clear();
        }
        sealer.finish(&mut out);
        file.write_all(&out)
    })
}

/// The bytes of the snapshot in `directory`, if there is one.
///
/// # Errors
/// It cannot be read, is damaged, or not sealed by this vault.
pub fn load(directory: &Path, vault: &Vault) -> io::Result<Option<Vec<u8>>> {
    let mut file = match File::open(directory.join(FILE)) {
        Ok(file) => file,
        Err(missing) if missing.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(failure) => return Err(failure),
    };
    let mut header = [0; FILE_HEADER];
    let whole = file.read_exact(&mut header);
    if whole.is_err() || !header.starts_with(FILE_MAGIC) {
        return Err(invalid("not a snapshot"));
    }
    let word = |at: usize| {
        let word = header[at..at + 4].try_into().expect("four bytes make a word");
        u32::from_le_bytes(word)
    };
    if word(8) != FILE_VERSION {
        return Err(invalid(OtherVersion { found: word(8), known: FILE_VERSION }));
    }
    let key = vault.key(word(12));
    let key = key.ok_or_else(|| invalid("encrypted with a key that this manager does not have"))?;
    let mut opener = StreamOpener::new(&key, &header);
    let (mut sealed, mut bytes) = (vec![0; PIECE], Vec::new());
    loop {
        let read = file.read(&mut sealed)?;
        if read == 0 {
            opener.finish(&mut bytes).map_err(broken)?;
            return Ok(Some(bytes));
        }
        opener.push(&sealed[..read], &mut bytes).map_err(broken)?;
    }
}

fn broken(reason: StreamError) -> io::Error {
    invalid(reason)
}

/// What a failure to read a snapshot means to whoever starts a manager.
pub fn explain(failure: io::Error, path: &Path) -> ManagerError {
    let path = path.into();
    if let Some(&version) = failure.get_ref().and_then(|it| it.downcast_ref::<Unsupported>()) {
        return ManagerError::Newer { path, version };
    }
    let other = failure.get_ref().and_then(|inner| inner.downcast_ref::<OtherVersion>());
    match other {
        Some(OtherVersion { found, known }) => {
            ManagerError::Version { path, found: *found, known: *known }
        }
        None if failure.kind() == io::ErrorKind::InvalidData => {
            ManagerError::Damaged { path, reason: failure.to_string() }
        }
        None => ManagerError::Io { what: "read", path, source: failure },
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use shoal_api::{Batch, Cluster, Config, Network, Node, Secret, Service, Task};

    use super::*;
    use crate::consensus::types::LogId;

    fn snapshot() -> (SnapshotMeta, Store) {
        let mut store = Store::default();
        let changes = vec![
            Cluster { id: "cluster".into(), ..Cluster::default() }.put(),
            Node { id: "n1".into(), ..Node::default() }.put(),
            Service { id: "s1".into(), ..Service::default() }.put(),
            Task { id: "t1".into(), ..Task::default() }.put(),
            Network { id: "w1".into(), ..Network::default() }.put(),
            Secret { id: "k1".into(), ..Secret::default() }.put(),
            Config { id: "c1".into(), ..Config::default() }.put(),
        ];
        store.apply(5, &Batch { changes, now_ns: 1, ..Batch::default() }).unwrap();
        let last_log_id = Some(LogId { leader_id: 2u64.into(), index: 5 });
        (SnapshotMeta { last_log_id, ..SnapshotMeta::default() }, store)
    }

    #[test]
    fn a_snapshot_survives_the_disk_and_is_not_readable_there() {
        let directory = tempfile::tempdir().unwrap();
        let vault = Vault::create(directory.path(), None).unwrap();
        assert!(load(directory.path(), &vault).unwrap().is_none());
        let (meta, store) = snapshot();
        save(directory.path(), &vault, b"an older one").unwrap();
        save(directory.path(), &vault, &encode(&meta, &store).unwrap()).unwrap();
        let bytes = load(directory.path(), &vault).unwrap().unwrap();
        let (meta_read, store_read) = decode(&bytes).unwrap();
        assert_eq!(meta_read, meta);
        assert_eq!(store_read, store, "objects of every kind are there");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2, "nothing is left behind");
        let sealed = fs::read(directory.path().join(FILE)).unwrap();
        assert!(!sealed.windows(7).any(|window| window == b"cluster"), "it is sealed");
        assert!(bytes.windows(7).any(|window| window == b"cluster"));
    }

    #[test]
    fn objects_one_by_one_are_the_message_with_all_of_them() {
        let (meta, store) = snapshot();
        let bytes = encode(&meta, &store).unwrap();
        assert!(bytes.ends_with(&store.snapshot().encode_to_vec()));
    }

    #[test]
    fn a_file_that_is_damaged_cut_off_or_of_another_version_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let vault = Vault::create(directory.path(), None).unwrap();
        save(directory.path(), &vault, &[7; 300]).unwrap();
        let path = directory.path().join(FILE);
        let good = fs::read(&path).unwrap();
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x10;
            fs::write(&path, &bad).unwrap();
            assert!(load(directory.path(), &vault).is_err(), "byte {at}");
            fs::write(&path, &good[..at]).unwrap();
            assert!(load(directory.path(), &vault).is_err(), "cut to {at}");
        }
        let mut newer = good;
        newer[8] = 4;
        fs::write(&path, newer).unwrap();
        let newer = explain(load(directory.path(), &vault).unwrap_err(), &path).to_string();
        assert!(newer.ends_with("snapshot is of version 4, this release reads 1"), "{newer}");
    }

    #[test]
    fn the_version_follows_the_required_level_and_a_newer_one_is_refused() {
        let (meta, store) = snapshot();
        let at = |required_level| {
            let store = Store::restore(shoal_api::Snapshot { required_level, ..store.snapshot() });
            encode(&meta, &store).unwrap()
        };
        for (level, version) in [(0, 5), (5, 5), (6, 6)] {
            assert_eq!(at(level)[8], version);
            assert_eq!(decode(&at(level)).unwrap().1.required_level(), level);
        }
        let refused = decode(&at(shoal_api::features::LEVEL + 1)).unwrap_err();
        assert!(matches!(explain(refused, Path::new(FILE)), ManagerError::Newer { .. }));
    }

    #[test]
    fn an_unknown_object_is_not_skipped() {
        let (meta, store) = snapshot();
        let mut bytes = encode(&meta, &store).unwrap();
        // An object whose only field has the number 100.
        bytes.extend([0x12, 3, 0xa2, 6, 0]);
        let sum = crc32fast::hash(&bytes[16..]);
        bytes[12..16].copy_from_slice(&sum.to_le_bytes());
        assert!(decode(&bytes).unwrap_err().to_string().contains("newer release"));
    }

    #[test]
    fn a_damaged_snapshot_is_refused_wherever_the_damage_is() {
        let (meta, store) = snapshot();
        let good = encode(&meta, &store).unwrap();
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x10;
            assert!(decode(&bad).is_err(), "byte {at}");
        }
        for length in 0..good.len() {
            assert!(decode(&good[..length]).is_err(), "cut to {length} bytes");
        }
    }
}
