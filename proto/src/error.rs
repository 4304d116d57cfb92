//! API errors: the list of error kinds and their mapping to HTTP statuses, gRPC codes and exit codes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $as_str:literal, fn $new:ident, http $http:literal, grpc $grpc:ident, exit $exit:literal;)*) => {
        /// The category of an API error.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
        pub enum Kind {
            $($(#[$doc])* #[serde(rename = $as_str)] $name,)*
        }

        impl Kind {
            /// Returns the name used in JSON.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $as_str,)* }
            }
            #[must_use]
            pub const fn http_status(self) -> u16 {
                match self { $(Self::$name => $http,)* }
            }
            #[cfg(feature = "grpc")]
            const fn grpc_code(self) -> tonic::Code {
                match self { $(Self::$name => tonic::Code::$grpc,)* }
            }
            /// Returns the CLI exit code for this kind of error.
            #[must_use]
            pub const fn exit_code(self) -> u8 {
                match self { $(Self::$name => $exit,)* }
            }
            /// Parses the name used in JSON.
            #[must_use]
            pub fn from_name(as_str: &str) -> Option<Self> {
                match as_str { $($as_str => Some(Self::$name),)* _ => None }
            }
        }

        impl Error {
            $(pub fn $new(message: impl Into<String>) -> Self {
                Self::new(Kind::$name, message)
            })*
        }
    };
}

kinds! {
    /// The request is malformed.
    Invalid = "invalid", fn invalid, http 400, grpc InvalidArgument, exit 2;
    /// The object does not exist.
    NotFound = "not_found", fn not_found, http 404, grpc NotFound, exit 3;
    /// The object was modified concurrently, or a request ID was reused with a different body.
    Conflict = "conflict", fn conflict, http 409, grpc Aborted, exit 1;
    /// A job of the same name exists, and may belong to another project.
    NameTaken = "name_taken", fn name_taken, http 409, grpc AlreadyExists, exit 1;
    /// The request is valid but not allowed in the current state.
    Refused = "refused", fn refused, http 422, grpc FailedPrecondition, exit 1;
    /// The token is missing, unknown or expired.
    Unauthenticated = "unauthenticated", fn unauthenticated, http 401, grpc Unauthenticated, exit 5;
    /// The caller lacks the required permission.
    Forbidden = "forbidden", fn forbidden, http 403, grpc PermissionDenied, exit 5;
    /// Another server is the leader.
    NotLeader = "not_leader", fn not_leader, http 421, grpc Unavailable, exit 4;
    /// There is no leader, a queue is full, or the outcome is unknown. The request can be retried.
    Unavailable = "unavailable", fn unavailable, http 503, grpc Unavailable, exit 4;
    /// The request or response exceeds a size limit.
    TooLarge = "too_large", fn too_large, http 413, grpc ResourceExhausted, exit 2;
    /// A bug in minijob.
    Internal = "internal", fn internal, http 500, grpc Internal, exit 1;
}

impl Kind {
    /// Returns whether the request has failed authentication or authorization.
    #[must_use]
    pub const fn is_denial(self) -> bool {
        matches!(self, Self::Unauthenticated | Self::Forbidden)
    }
}

/// An API error. The format is the same on every transport.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, JsonSchema)]
#[error("{message}")]
pub struct Error {
    pub kind: Kind,
    /// Human-readable description of the error.
    pub message: String,
    /// One line per individual problem, if there are several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<String>,
    /// Suggested next step. May be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub hint: String,
    /// Whether a write may have been applied despite the error.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outcome_unknown: bool,
}

impl Error {
    pub fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            details: Vec::new(),
            hint: String::new(),
            outcome_unknown: false,
        }
    }

    #[must_use]
    pub const fn with_unknown_outcome(mut self) -> Self {
        self.outcome_unknown = true;
        self
    }

    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = hint.into();
        self
    }

    #[must_use]
    pub fn details(mut self, details: Vec<String>) -> Self {
        self.details = details;
        self
    }
}

/// The gRPC trailer that carries an [`Error`] as JSON.
#[cfg(feature = "grpc")]
const TRAILER: &str = "minijob-error-bin";

#[cfg(feature = "grpc")]
impl From<Error> for tonic::Status {
    fn from(error: Error) -> Self {
        let mut status = Self::new(error.kind.grpc_code(), &error.message);
        let body = serde_json::to_vec(&error).unwrap_or_default();
        status.metadata_mut().insert_bin(TRAILER, tonic::metadata::MetadataValue::from_bytes(&body));
        status
    }
}

#[cfg(feature = "grpc")]
impl From<&tonic::Status> for Error {
    /// Decodes the error from the trailer. A status without one, such as from a proxy or a closed connection,
    /// maps to the closest kind.
    fn from(status: &tonic::Status) -> Self {
        let trailer = status.metadata().get_bin(TRAILER).and_then(|value| value.to_bytes().ok());
        if let Some(error) = trailer.and_then(|body| serde_json::from_slice(&body).ok()) {
            return error;
        }
        let kind = match status.code() {
            tonic::Code::InvalidArgument => Kind::Invalid,
            tonic::Code::NotFound => Kind::NotFound,
            tonic::Code::PermissionDenied => Kind::Forbidden,
            tonic::Code::Unauthenticated => Kind::Unauthenticated,
            tonic::Code::OutOfRange | tonic::Code::ResourceExhausted => Kind::TooLarge,
            tonic::Code::Unavailable | tonic::Code::DeadlineExceeded | tonic::Code::Cancelled => {
                Kind::Unavailable
            }
            _ => Kind::Internal,
        };
        // A proxy can fail after it has passed the request on.
        let outcome_unknown = matches!(kind, Kind::Unavailable | Kind::Internal);
        Self { outcome_unknown, ..Self::new(kind, status.message()) }
    }
}

/// Returns the last error in the chain of sources.
pub fn root_cause<'e>(error: &'e (dyn std::error::Error + 'static)) -> &'e (dyn std::error::Error + 'static) {
    error.source().map_or(error, root_cause)
}

/// Returns the message of an error without the `(os error N)` suffix.
pub fn io_message(error: &dyn std::error::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or(&text).to_owned()
}

#[cfg(feature = "grpc")]
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_round_trips_through_grpc_status() {
        let error = Error::new(Kind::Refused, "job `a` is stopped")
            .hint("minijob start a")
            .details(vec!["one".into(), "two".into()]);
        let status: tonic::Status = error.clone().into();
        assert_eq!(status.code(), tonic::Code::FailedPrecondition);
        assert_eq!(Error::from(&status), error);
    }

    #[test]
    fn status_without_trailer_maps_to_closest_kind() {
        let status = tonic::Status::unavailable("tcp connect error");
        assert_eq!(Error::from(&status).kind, Kind::Unavailable);
    }
}
