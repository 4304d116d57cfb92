//! Resolves a command-line argument to a job or an allocation.

use proto::error::{Error, Kind};
use proto::ids::ID_LEN;
use proto::view::{AllocView, JobStatus};

use crate::api_client::Servers;
use crate::api_client::read::{self, Document};
use crate::global::Global;

/// A job or an allocation named on the command line.
pub enum Target {
    Job(Box<Document<JobStatus>>),
    Alloc(Box<Document<AllocView>>),
}

/// Minimum length of an allocation ID prefix. A shorter unknown name is treated as a mistyped job name.
const MIN_ID_PREFIX_LEN: usize = 4;

/// Resolves `job.group.index` as an allocation. Any other name is tried as a job, then as an allocation ID or
/// ID prefix.
///
/// # Errors
/// Fails if a request fails. If nothing matches, returns the job's [`Kind::NotFound`] error.
pub async fn find(servers: &Servers, global: &Global, text: &str) -> Result<Target, Error> {
    let (namespace, name) = global.qualify(text);
    if name.contains('.') {
        return read::alloc(servers, namespace, name).await.map(Box::new).map(Target::Alloc);
    }
    let missing = match read::job_status(servers, namespace, name, None).await {
        Ok(job) => return Ok(Target::Job(Box::new(job))),
        Err(error) if error.kind == Kind::NotFound && may_be_id(name) => error,
        Err(error) => return Err(error),
    };
    match read::alloc(servers, namespace, name).await {
        Ok(alloc) => Ok(Target::Alloc(Box::new(alloc))),
        Err(error) if error.kind == Kind::NotFound => Err(missing),
        Err(error) => Err(error),
    }
}

fn may_be_id(text: &str) -> bool {
    (MIN_ID_PREFIX_LEN..=ID_LEN).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Parses a job version, such as `12` or `v12`.
///
/// # Errors
/// If the text is not a version number.
pub fn parse_version(text: &str) -> Result<u64, std::num::ParseIntError> {
    text.strip_prefix('v').unwrap_or(text).parse()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plausible_ids_are_looked_up() {
        assert!(may_be_id("0a1b") && may_be_id("0a1b2c3d4e5f6"));
        assert!(!may_be_id("web") && !may_be_id("my-job") && !may_be_id("0a1b2c3d4e5f67"));
    }
}
