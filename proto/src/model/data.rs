//! The identity of the data in a volume. See `docs/design/volumes.md`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ExitReason;

/// Identities by the name or path that each volume has on its node.
pub type DataIds = BTreeMap<String, DataId>;

/// Identifies one copy of a volume's data. It contains no device or inode number, so it survives a reboot, a
/// resized disk and a restored disk image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataId {
    /// The random number in an extended attribute of the volume's directory. `None` for a single file, and on a
    /// file system without extended attributes.
    pub mark: Option<u64>,
    /// The type of the file system, from `statfs`. `None` if the agent cannot access the volume.
    pub file_system: Option<u64>,
}

/// What an agent has found at the place of a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataState {
    /// For a missing volume, this has the file system of its nearest existing parent.
    pub id: DataId,
    pub content: DataContent,
    pub flag: Option<DataFlag>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataContent {
    #[default]
    Missing,
    Empty,
    /// A directory with files, or a Docker volume that the agent cannot access.
    Files,
    /// A single file, a socket or a device.
    NotDirectory,
}

/// A fact about a copy that is stored beside its mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataFlag {
    /// The volume must not be empty. It had files when its last task exited, or the layout of a database while that ran.
    Filled,
    /// The data was moved to another node. Servers that were restored from a snapshot may not know that.
    Superseded,
    /// The volume has old files, and is in use. Its task may delete them all, but that is reported.
    Settled,
}

/// The reason why a volume does not hold the expected data. The text follows the name of the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DataFault {
    #[error("no longer exists")]
    Missing,
    #[error("was emptied or replaced with an empty one")]
    Empty,
    #[error("was replaced with other data")]
    Different,
    #[error("is an old copy of data that was moved to another node")]
    Superseded,
}

/// Returns the name of the node condition that reports the loss of a volume's data under a running task.
#[must_use]
pub fn data_loss_condition(volume: &str) -> String {
    format!("volume data of {volume}")
}

impl DataId {
    const TMPFS: Option<u64> = Some(0x0102_1994);

    /// Returns whether `found` is the same copy. Without a mark, only another type of file system is a difference,
    /// which still detects a network file system that is not mounted.
    #[must_use]
    pub fn matches(self, found: Self) -> bool {
        match (self.file_system, found.file_system) {
            (None, _) | (_, None) => true,
            _ if self.mark.is_some() => self.mark == found.mark,
            (expected, found) => expected == found,
        }
    }
}

impl DataState {
    #[must_use]
    pub const fn has_data(&self) -> bool {
        matches!(self.content, DataContent::Files | DataContent::NotDirectory)
    }

    /// Decides whether a task that last used the copy `expected` may start on this volume.
    ///
    /// # Errors
    /// The difference from that copy.
    pub fn verify(&self, expected: DataId) -> Result<(), DataFault> {
        // Every reboot empties a tmpfs, so its user expects no data.
        if expected.file_system == DataId::TMPFS && self.id.file_system == DataId::TMPFS {
            return Ok(());
        }

        let is_same = expected.matches(self.id);
        match self.content {
            DataContent::Missing => Err(DataFault::Missing),
            DataContent::Empty if !is_same || self.flag == Some(DataFlag::Filled) => Err(DataFault::Empty),
            _ if !is_same => Err(DataFault::Different),
            _ if self.flag == Some(DataFlag::Superseded) => Err(DataFault::Superseded),
            _ => Ok(()),
        }
    }
}

impl ExitReason {
    const DATA_STEP: &str = "data";

    /// Returns the reason for a start that the agent has refused, because a volume does not hold its data.
    #[must_use]
    pub fn data_fault(volume: &str, fault: DataFault) -> Self {
        let message = format!("volume {volume} {fault}");
        Self::StartFailed { step: Self::DATA_STEP.into(), errno: 0, message, job_fault: false }
    }

    #[must_use]
    pub fn is_data_fault(&self) -> bool {
        matches!(self, Self::StartFailed { step, .. } if step == Self::DATA_STEP)
    }
}

#[cfg(test)]
mod tests {
    use super::DataContent::{Empty, Files, Missing, NotDirectory};
    use super::*;

    #[test]
    fn only_the_expected_copy_passes() {
        let [ext4, xfs, nfs] = [0xef53, 0x5846_5342, 0x6969].map(Some);
        let marked = |mark, file_system| DataId { mark: Some(mark), file_system };
        let plain = |file_system| DataId { mark: None, file_system };
        let own = marked(1, ext4);

        for (expected, id, content, flag, fault) in [
            (own, own, Files, Some(DataFlag::Filled), None),
            (own, marked(1, xfs), Files, None, None),
            (own, own, Empty, None, None),
            (own, own, Empty, Some(DataFlag::Filled), Some(DataFault::Empty)),
            (own, own, Files, Some(DataFlag::Superseded), Some(DataFault::Superseded)),
            (own, plain(ext4), Missing, None, Some(DataFault::Missing)),
            (own, plain(ext4), Empty, None, Some(DataFault::Empty)),
            (own, plain(ext4), Files, None, Some(DataFault::Different)),
            (own, marked(2, ext4), Files, None, Some(DataFault::Different)),
            (own, plain(DataId::TMPFS), Empty, None, Some(DataFault::Empty)),
            (plain(nfs), plain(ext4), Empty, None, Some(DataFault::Empty)),
            (plain(ext4), plain(ext4), NotDirectory, None, None),
            (plain(None), plain(None), Missing, None, Some(DataFault::Missing)),
            (marked(1, DataId::TMPFS), plain(DataId::TMPFS), Missing, None, None),
        ] {
            let found = DataState { id, content, flag };
            assert_eq!(found.verify(expected).err(), fault, "{expected:?} {found:?}");
        }
    }
}
