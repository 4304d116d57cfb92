//! Reads the sequence of log files of one stream from any position. All functions block.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use executor::logs::files::{self, Stream};
use executor::logs::times;
use proto::time::Timestamp;

use super::reader::{Chunk, Cursor};

pub(crate) const LOG_CHUNK_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct Source {
    pub(super) dir: PathBuf,
    pub(super) task: String,
    pub(super) stream: Stream,
}

/// The number and handle of the most recently read file.
pub(super) type CachedFile = Option<(u64, Arc<File>)>;

impl Source {
    /// Returns the chunk at `cursor`, if any, and the file handle to pass to the next call.
    ///
    /// # Errors
    /// Fails if a file cannot be read. The call can be retried.
    pub(super) fn read(
        &self,
        mut cursor: Cursor,
        mut open: CachedFile,
    ) -> io::Result<(Option<Chunk>, CachedFile)> {
        loop {
            let file = match open.take().filter(|(number, _)| *number == cursor.file) {
                Some((_, file)) => Some(file),
                None => self.open(cursor.file)?,
            };
            if let Some(file) = &file
                && let Some(chunk) = self.chunk(file, cursor)?
            {
                return Ok((Some(chunk), Some((cursor.file, Arc::clone(file)))));
            }

            let numbers = self.numbers()?;
            let Some(&newer) = numbers.iter().find(|&&number| number > cursor.file) else {
                match numbers.last() {
                    Some(&newest) if self.has_begun_again(cursor, file.as_deref(), newest)? => {
                        cursor = Cursor { file: newest, at: 0 };
                        continue;
                    }
                    _ => return Ok((None, file.map(|file| (cursor.file, file)))),
                }
            };

            // The writer may have appended to this file after the first read and before it rotated, so read
            // once more.
            if let Some(file) = &file
                && let Some(chunk) = self.chunk(file, cursor)?
            {
                return Ok((Some(chunk), Some((cursor.file, Arc::clone(file)))));
            }
            cursor = Cursor { file: newer, at: 0 };
        }
    }

    /// Returns whether the stream continues at the start of file `newest`, because the file at `cursor` was
    /// deleted or truncated. A writer that did not have that file open cannot know its number or length.
    fn has_begun_again(&self, cursor: Cursor, file: Option<&File>, newest: u64) -> io::Result<bool> {
        let Some(file) = file else { return Ok(false) };
        // The file may have been removed since it was listed. The next read lists the files again.
        let Ok(on_disk) = std::fs::metadata(self.path(newest)) else { return Ok(false) };
        let opened = file.metadata()?;

        if newest < cursor.file {
            return Ok(on_disk.modified()? > opened.modified()?);
        }
        Ok(!files::is_same_file(&opened, &on_disk) || on_disk.len() < cursor.at)
    }

    fn chunk(&self, file: &File, cursor: Cursor) -> io::Result<Option<Chunk>> {
        let mut bytes = vec![0; LOG_CHUNK_BYTES];
        let count = file.read_at(&mut bytes, cursor.at)?;
        if count == 0 {
            return Ok(None);
        }

        bytes.truncate(count);
        let next = Cursor { at: cursor.at + count as u64, ..cursor };
        Ok(Some(Chunk { stream: self.stream, next, bytes: bytes.into() }))
    }

    pub(super) fn path(&self, number: u64) -> PathBuf {
        files::path(&self.dir, &self.task, self.stream, number)
    }

    /// Opens log file `number`. Returns `None` if the file does not exist.
    pub(super) fn open(&self, number: u64) -> io::Result<Option<Arc<File>>> {
        match File::open(self.path(number)) {
            Ok(file) => Ok(Some(Arc::new(file))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the numbers of the existing log files in ascending order.
    pub(super) fn numbers(&self) -> io::Result<Vec<u64>> {
        files::numbers(&self.dir, &self.task, self.stream)
    }

    /// Returns the position of the first line written at or after `since`, or the end of the stream if there
    /// is none.
    pub(super) fn since(&self, since: Timestamp) -> io::Result<Cursor> {
        let mut end = Cursor::default();
        for number in self.numbers()? {
            let Some(file) = self.open(number)? else { continue };
            if let Some(at) = times::find(&self.path(number), &file, since)? {
                return Ok(Cursor { file: number, at: next_line_start(&file, at)? });
            }
            end = Cursor { file: number, at: file.metadata()?.len() };
        }
        Ok(end)
    }
}

/// Returns the first line start at or after `at`. Returns `at` itself if no line starts within one chunk.
fn next_line_start(file: &File, at: u64) -> io::Result<u64> {
    let Some(before) = at.checked_sub(1) else { return Ok(0) };
    let mut bytes = vec![0; LOG_CHUNK_BYTES];
    let count = file.read_at(&mut bytes, before)?;
    let end = bytes[..count].iter().position(|byte| *byte == b'\n');
    Ok(end.map_or(at, |end| before + end as u64 + 1))
}
