//! Stores the service catalog, so that names and routes work after a reboot without the servers. On an ingress
//! node, it contains the keys of the routes.

use client_core::catalog::CATALOG_BYTES_MAX;
use proto::catalog::Change;
use proto::encoding::{decode, encode};

use super::data_dir::DataDir;
use super::file::{self, FileError};

const FILE_NAME: &str = "catalog";

/// Returns the stored catalog. It is empty if the file is missing or unusable, because the servers send it again.
#[must_use]
pub fn load(dir: &DataDir) -> Vec<Change> {
    let path = dir.root().join(FILE_NAME);
    let parse = |bytes: Vec<u8>| {
        let body = proto::record::decode(&bytes).ok()?;
        decode(body).ok()
    };
    let reason = match file::read(&path, CATALOG_BYTES_MAX as u64).map(|bytes| bytes.map(parse)) {
        Ok(None) => return Vec::new(),
        Ok(Some(Some(changes))) => return changes,
        Ok(Some(None)) => format!("{} is corrupt", path.display()),
        Err(error) => error.with_cause(),
    };
    tracing::warn!("service names are unavailable until the agent reaches the servers: {reason}");
    Vec::new()
}

/// Stores a complete catalog durably, and returns the size of the file.
///
/// # Errors
/// Fails on an I/O error, in which case the old catalog is intact.
pub fn save(dir: &DataDir, changes: &[Change]) -> Result<usize, FileError> {
    let bytes = proto::record::encode(&encode(&changes));
    file::replace(&dir.root().join(FILE_NAME), &bytes).map(|()| bytes.len())
}

#[cfg(test)]
mod tests {
    use proto::catalog::DEFAULT_RANGE;

    use super::*;

    #[test]
    fn missing_or_corrupt_file_is_an_empty_catalog() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let data = DataDir::open(dir.path()).expect("open data dir");
        assert_eq!(load(&data), []);
        save(&data, &[Change::Reset(DEFAULT_RANGE)]).expect("save");
        assert_eq!(load(&data), [Change::Reset(DEFAULT_RANGE)]);

        let path = dir.path().join(FILE_NAME);
        let mut bytes = std::fs::read(&path).expect("read");
        *bytes.last_mut().expect("the file is not empty") ^= 1;
        std::fs::write(&path, bytes).expect("write");
        assert_eq!(load(&data), []);
    }
}
