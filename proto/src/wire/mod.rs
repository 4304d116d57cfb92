//! The wire contract: generated types, and conversions to and from the model, one file per `.proto`.
//!
//! Decoding never trusts: what a model type cannot hold is a [`BadMessage`] that names the field.

pub mod agent;
pub mod job;
pub mod neighbour;
pub mod status;

/// Maximum size of a gRPC message of the control API.
pub const MESSAGE_BYTES: usize = 8 << 20;

/// The generated types of `api/minijob/v1/*.proto`.
#[allow(missing_docs, clippy::all, clippy::pedantic, clippy::too_many_lines)]
pub mod v1 {
    include!(concat!(env!("OUT_DIR"), "/minijob.v1.rs"));
}

/// How any server of gRPC says whether it is well.
#[allow(missing_docs, clippy::all, clippy::pedantic, clippy::too_many_lines)]
pub mod health {
    include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
}

/// The version of the agent protocol that this binary speaks.
pub const WIRE_VERSION: u32 = 1;

/// A message that decodes as protobuf and yet makes no sense.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("field `{field}` of a message is missing or makes no sense")]
pub struct BadMessage {
    /// Which field.
    pub field: &'static str,
}

/// Returns the value, or says which field lacks one.
fn need<T>(value: Option<T>, field: &'static str) -> Result<T, BadMessage> {
    value.ok_or(BadMessage { field })
}
