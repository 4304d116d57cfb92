//! Reads and writes the content of a file in blocks, and keeps its holes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use rustix::fs::{FallocateFlags, SeekFrom, StatVfs};
use rustix::io::Errno;

pub(in crate::volumes) const BLOCK: usize = 256 << 10;
const PAGE: usize = 4096;
/// A copy leaves this much space, or 5% of a small file system, to the other tasks of the node.
const RESERVE_BYTES: u64 = 256 << 20;

/// Returns the bytes that a copy may add to a file system.
pub(in crate::volumes) fn available(disk: &StatVfs) -> u64 {
    let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
    free.saturating_sub(RESERVE_BYTES.min(total / 20))
}

/// Fills `block`, with zeros beyond the end of the file. Returns `false` and reads nothing if the block lies in a hole.
pub(in crate::volumes) fn read_block(file: &File, offset: u64, block: &mut [u8]) -> io::Result<bool> {
    match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Ok(data) if data >= offset + block.len() as u64 => return Ok(false),
        // No data follows the offset.
        Err(Errno::NXIO) => return Ok(false),
        // The block has data, or the file system cannot find holes.
        _ => {}
    }

    let mut filled = 0;
    while filled < block.len() {
        match file.read_at(&mut block[filled..], offset + filled as u64)? {
            0 => break,
            count => filled += count,
        }
    }
    block[filled..].fill(0);
    Ok(true)
}

/// Writes a block within the file's length. In a sparse file, pages of zeros become holes.
pub(in crate::volumes) fn write_block(
    file: &File,
    offset: u64,
    block: &[u8],
    is_sparse: bool,
) -> io::Result<()> {
    if available(&rustix::fs::fstatvfs(file)?) < block.len() as u64 {
        return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk is almost full"));
    }

    let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    if !is_sparse || rustix::fs::fallocate(file, hole, offset, block.len() as u64).is_err() {
        return file.write_all_at(block, offset);
    }

    // The whole block is a hole now.
    for (page, page_offset) in block.chunks(PAGE).zip((offset..).step_by(PAGE)) {
        if *page != [0; PAGE][..page.len()] {
            file.write_all_at(page, page_offset)?;
        }
    }
    Ok(())
}
