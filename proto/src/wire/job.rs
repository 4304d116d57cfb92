//! Jobs and groups in gRPC messages, in the [`crate::encoding`] of the model.
//!
//! Decoding checks only the types. Call `jobspec::validate::validate` on a job from an untrusted source.

use super::{BadMessage, v1};
use crate::encoding::{decode, encode};
use crate::model::{Group, Job, Resources};

#[must_use]
pub fn to_wire(job: &Job) -> v1::Job {
    v1::Job { msgpack: encode(job).into() }
}

/// Decodes a job. Time and memory are proportional to the size of the message.
///
/// # Errors
/// [`BadMessage`] if the bytes are not an encoded job.
pub fn from_wire(job: v1::Job) -> Result<Job, BadMessage> {
    decode(&job.msgpack).map_err(|_| BadMessage { field: "job" })
}

/// Encodes one group, for an agent.
#[must_use]
pub fn group_to_wire(group: &Group) -> v1::Group {
    v1::Group { msgpack: encode(group).into() }
}

/// # Errors
/// [`BadMessage`] if the bytes are not an encoded group.
pub fn group_from_wire(group: v1::Group) -> Result<Group, BadMessage> {
    decode(&group.msgpack).map_err(|_| BadMessage { field: "group" })
}

/// Returns the size of the encoded job in bytes.
#[must_use]
pub fn stored_size(job: &Job) -> usize {
    encode(job).len()
}

#[must_use]
pub fn resources_to_wire(resources: Resources) -> v1::Resources {
    v1::Resources { cpu_millis: resources.cpu_millis, memory_bytes: resources.memory_bytes }
}

#[must_use]
pub fn resources_from_wire(resources: v1::Resources) -> Resources {
    Resources { cpu_millis: resources.cpu_millis, memory_bytes: resources.memory_bytes }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::JobKey;
    use crate::model::{JobType, Task, TaskFile};

    fn job(task: Task) -> Job {
        let group = Group::new(JobType::Service, [("web".to_owned(), task)]);
        Job::new(JobKey::new("default", "web"), JobType::Service, [("web".to_owned(), group)])
    }

    /// Decodes a job that has one more field.
    fn with_field(name: &str, value: &[u8]) -> Result<Job, BadMessage> {
        let mut bytes = encode(&job(Task::new("/bin/web")));
        bytes[0] += 1; // The number of entries of the outer map.
        bytes.extend(encode(&name));
        bytes.extend(value);
        from_wire(v1::Job { msgpack: bytes.into() })
    }

    #[test]
    fn unknown_fields_are_ignored() {
        assert_eq!(with_field("future", &encode(&[1, 2])), Ok(job(Task::new("/bin/web"))));
    }

    #[test]
    fn deep_nesting_and_false_lengths_are_errors() {
        // Nested arrays, nested maps, and an array, a map, a string and a binary value that claim 4 GiB.
        assert!(with_field("future", &[&[0x91; 1_000_000][..], &[0]].concat()).is_err());
        assert!(with_field("future", &[0x81; 1_000_000]).is_err());
        for marker in [0xdd, 0xdf, 0xdb, 0xc6] {
            for name in ["future", "meta", "origin"] {
                assert!(with_field(name, &[marker, 0xff, 0xff, 0xff, 0xff]).is_err());
            }
        }
    }

    #[test]
    fn truncated_jobs_are_errors() {
        let whole = to_wire(&job(Task::new("/bin/web"))).msgpack;
        for length in 0..whole.len() {
            assert!(from_wire(v1::Job { msgpack: whole.slice(..length) }).is_err());
        }
    }

    #[test]
    fn files_are_stored_at_their_own_size() {
        let file = TaskFile { to: "a".into(), content: vec![0xff; 100_000].into(), mode: 0o644, owner: None };
        let job = job(Task { files: vec![file], ..Task::new("/bin/web") });
        assert!(stored_size(&job) < 100_700, "{}", stored_size(&job));
        assert_eq!(from_wire(to_wire(&job)), Ok(job));
    }
}
