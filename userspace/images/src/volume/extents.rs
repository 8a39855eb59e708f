//! Reads the content of a file that may have holes, and may shrink meanwhile.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use rustix::fs::{SeekFrom, Statx, seek};
use rustix::io::Errno;

use super::format::BLOCK;
use crate::archive::Part;

/// So many parts of a sparse file fit in the 1 MiB that readers allow its map.
const PARTS_MAX: usize = 24_000;

/// What is filled of a file. Where there are too many holes, the smallest count as filled.
pub(super) fn parts(file: &File, stat: &Statx) -> io::Result<Vec<Part>> {
    let (mut parts, mut end, size) = (Vec::new(), 0, stat.stx_size);
    if stat.stx_blocks * 512 >= size {
        return Ok(vec![Part { offset: 0, length: size }]);
    }
    while end < size {
        let offset = match seek(file, SeekFrom::Data(end)) {
            Ok(offset) if offset < size => offset,
            Ok(_) | Err(Errno::NXIO) => break,
            Err(errno) => return Err(errno.into()),
        };
        end = match seek(file, SeekFrom::Hole(offset)) {
            // A task has truncated the file since the last call.
            Err(Errno::NXIO) => break,
            hole => hole?.min(size),
        };
        parts.push(Part { offset, length: end - offset });
    }
    let mut hole_min = BLOCK as u64;
    while parts.len() > PARTS_MAX {
        hole_min *= 2;
        parts.dedup_by(|next, part| {
            let is_near = next.offset - (part.offset + part.length) < hole_min;
            if is_near {
                part.length = next.offset + next.length - part.offset;
            }
            is_near
        });
    }
    Ok(parts)
}

/// Fills a buffer from an offset on. What the file has lost since its size was read is zeros.
pub(super) fn read_padded(file: &File, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buffer.is_empty() {
        match file.read_at(buffer, offset)? {
            0 => break,
            length => (buffer, offset) = (&mut buffer[length..], offset + length as u64),
        }
    }
    buffer.fill(0);
    Ok(())
}
