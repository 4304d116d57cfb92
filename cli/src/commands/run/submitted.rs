//! The result of a submission, from which a command follows the deployment.

use proto::ids::{JobKey, JobVersion};
use proto::view::WriteResult;

/// A job that the servers have accepted.
#[derive(Clone, Debug)]
pub struct Submitted {
    pub key: JobKey,
    /// The server's reply.
    pub written: WriteResult,
    /// The job's current version, if it has failed and the submission starts its fallback.
    pub failed_version: Option<JobVersion>,
    /// Whether another job of the same command waits until this job has completed.
    pub is_prerequisite: bool,
}

impl Submitted {
    pub const fn new(key: JobKey, written: WriteResult) -> Self {
        Self { key, written, failed_version: None, is_prerequisite: false }
    }
}
