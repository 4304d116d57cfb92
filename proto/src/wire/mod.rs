//! The wire protocol: generated protobuf types, and conversions to and from the model.
//!
//! Decoding treats all input as untrusted. A value that the model cannot represent results in a
//! [`BadMessage`] that names the field.

pub mod agent;
pub mod job;
pub mod monitored;
pub mod status;
pub mod volumes;

/// Maximum size of a gRPC message of the control API.
pub const MESSAGE_BYTES: usize = 8 << 20;

/// The generated types of `api/minijob/v1/*.proto`.
#[allow(missing_docs, clippy::all, clippy::pedantic, clippy::too_many_lines)]
pub mod v1 {
    include!(concat!(env!("OUT_DIR"), "/minijob.v1.rs"));
}

/// The generated types of the standard gRPC health checking protocol.
#[allow(missing_docs, clippy::all, clippy::pedantic, clippy::too_many_lines)]
pub mod health {
    include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
}

/// The version of the agent protocol that this binary speaks.
pub const WIRE_VERSION: u32 = 1;

/// A protobuf message that has a missing or invalid field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("field `{field}` of a message is missing or invalid")]
pub struct BadMessage {
    pub field: &'static str,
}
