//! Stores the newest assignment position that this agent has seen.
//!
//! The position is saved before any stop from the same message is applied, so an agent restart cannot make an
//! older state look new. If the disk fails, the agent continues with the position in memory, because ignoring
//! a stop request is worse than the risk of applying an outdated one after a restart.

use std::path::PathBuf;

use client_core::assignments::{Position, position_from_wire, position_to_wire};
use prost::Message;
use proto::wire::v1;

use super::data_dir::DataDir;
use super::file::{self, FileError};

/// The maximum size of the file, which holds three numbers and a checksum.
const POSITION_BYTES: u64 = 256;

#[derive(Debug, thiserror::Error)]
pub enum PositionError {
    #[error("cannot read the newest position")]
    Read { source: FileError },
    /// The file is corrupt. Continuing without it could let an outdated server stop running tasks.
    #[error("{} is corrupt; delete it if you are sure that this agent connects to the current servers", path.display())]
    Corrupt { path: PathBuf },
}

/// Returns the stored position, or `None` if the agent has never contacted a server.
///
/// # Errors
/// Fails if the file exists but is unreadable or corrupt.
pub fn load(dir: &DataDir) -> Result<Option<Position>, PositionError> {
    let path = dir.root().join("position");
    let bytes = file::read(&path, POSITION_BYTES).map_err(|source| PositionError::Read { source })?;
    let Some(bytes) = bytes else { return Ok(None) };
    let parse = || {
        let body = proto::record::decode(&bytes).ok()?;
        position_from_wire(v1::Position::decode(body).ok()).ok()
    };
    parse().map(Some).ok_or(PositionError::Corrupt { path })
}

/// Stores a position durably.
///
/// # Errors
/// Fails on an I/O error, in which case the old position is intact.
pub fn save(dir: &DataDir, position: Position) -> Result<(), FileError> {
    let body = position_to_wire(position).encode_to_vec();
    let bytes = proto::record::encode(&body);
    file::replace(&dir.root().join("position"), &bytes)
}

#[cfg(test)]
mod tests {
    use proto::ids::{ClusterEpoch, Revision};

    use super::*;

    #[test]
    fn position_round_trips_and_corruption_is_detected() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let data = DataDir::open(dir.path()).expect("open data dir");
        assert_eq!(load(&data).expect("load"), None);
        let position = Position {
            cluster_epoch: ClusterEpoch(9),
            leader_epoch: Revision(300),
            revision: Revision(70_000),
        };
        save(&data, position).expect("save");
        assert_eq!(load(&data).expect("load"), Some(position));

        let path = dir.path().join("position");
        let mut bytes = std::fs::read(&path).expect("read");
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        std::fs::write(&path, bytes).expect("write");
        assert!(matches!(load(&data), Err(PositionError::Corrupt { .. })));
    }
}
