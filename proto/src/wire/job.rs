//! The encoding of a [`Job`] on the wire and on disk: the serde form of the model, as MessagePack with field names.
//!
//! Equal jobs have equal bytes, because the model uses only ordered collections. As in protobuf, a reader ignores unknown
//! fields. A new field therefore needs `#[serde(default, skip_serializing_if = "is_default")]`, and renaming a field or a
//! variant changes the format.
//!
//! Decoding checks only the types. Call `jobspec::validate::validate` on a job from an untrusted source.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{BadMessage, v1};
use crate::model::{Group, Job, Resources};

/// Bounds the recursion while unknown fields are skipped. A job needs about ten levels.
const MAX_DEPTH: usize = 32;

/// Encodes a job.
#[must_use]
pub fn to_wire(job: &Job) -> v1::Job {
    v1::Job { msgpack: encode(job).into() }
}

/// Decodes a job. Time and memory are proportional to the size of the message.
///
/// # Errors
/// [`BadMessage`] if the bytes are not an encoded job.
pub fn from_wire(job: v1::Job) -> Result<Job, BadMessage> {
    decode(&job.msgpack, "job")
}

/// Encodes one group, for an agent.
#[must_use]
pub fn group_to_wire(group: &Group) -> v1::Group {
    v1::Group { msgpack: encode(group).into() }
}

/// Decodes one group.
///
/// # Errors
/// [`BadMessage`] if the bytes are not an encoded group.
pub fn group_from_wire(group: v1::Group) -> Result<Group, BadMessage> {
    decode(&group.msgpack, "group")
}

/// Returns the size of the encoded job in bytes.
#[must_use]
pub fn stored_size(job: &Job) -> usize {
    encode(job).len()
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).expect("the model serializes to memory without errors")
}

fn decode<T: DeserializeOwned>(bytes: &[u8], field: &'static str) -> Result<T, BadMessage> {
    let mut decoder = rmp_serde::Deserializer::from_read_ref(bytes);
    decoder.set_max_depth(MAX_DEPTH);
    T::deserialize(&mut decoder).map_err(|_| BadMessage { field })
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
        let file = TaskFile { to: "a".into(), content: vec![0xff; 100_000].into(), mode: 0o644 };
        let job = job(Task { files: vec![file], ..Task::new("/bin/web") });
        assert!(stored_size(&job) < 100_700, "{}", stored_size(&job));
        assert_eq!(from_wire(to_wire(&job)), Ok(job));
    }
}
