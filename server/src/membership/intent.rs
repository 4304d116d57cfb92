//! The bootstrap intent: the decision to form or join a specific cluster. It is written to disk before the server acts
//! on it, and never changes.

use std::io;
use std::path::{Path, PathBuf};

use proto::encoding::{decode, encode};
use server_core::membership::bootstrap::RecordIntent;

const FILE: &str = "forming";
/// The file header. The number is the format version.
const MAGIC: &[u8] = b"minijob-forming-1\n";

/// An error reading the bootstrap intent. The server must not start, because it could choose a conflicting
/// intent.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the bootstrap intent in {} ({reason}); if this server belongs to no cluster, empty its data directory", path.display())]
pub struct IntentError {
    path: PathBuf,
    reason: String,
}

pub(super) fn read(data_dir: &Path) -> Result<Option<RecordIntent>, IntentError> {
    let path = data_dir.join(FILE);
    let unreadable = |reason: String| IntentError { path: path.clone(), reason };
    let bytes = match std::fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(unreadable(error.to_string())),
    };
    let record = bytes.strip_prefix(MAGIC).ok_or_else(|| unreadable("invalid header".into()))?;
    let body = proto::record::decode(record).map_err(|damage| unreadable(damage.to_string()))?;
    decode(body).map(Some).map_err(|_| unreadable("written by a newer minijob".into()))
}

/// Writes the bootstrap intent atomically. Blocks on disk I/O.
pub(super) fn write(data_dir: &Path, intent: &RecordIntent) -> io::Result<()> {
    let record = proto::record::encode(&encode(intent));
    proto::fs::write_atomic(&data_dir.join(FILE), &[MAGIC, record.as_slice()].concat(), 0o600)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intent_round_trips_and_truncated_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(dir.path()).unwrap(), None);
        write(dir.path(), &RecordIntent::Join(7)).unwrap();
        assert_eq!(read(dir.path()).unwrap(), Some(RecordIntent::Join(7)));
        let path = dir.path().join(FILE);
        let whole = std::fs::read(&path).unwrap();
        for cut in 0..whole.len() {
            std::fs::write(&path, &whole[..cut]).unwrap();
            assert!(read(dir.path()).is_err(), "{cut} bytes of {}", whole.len());
        }
    }
}
