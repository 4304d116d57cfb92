//! The operations of the client API, each declared once.
//!
//! A declaration defines the request type and states the response type, the access rule, the mode and the HTTP
//! endpoint. The server's gRPC methods, HTTP endpoints, route table and OpenAPI document follow from it, and so does
//! the typed client of the CLI.
//!
//! An empty `namespace` means the namespace of the caller's token, or else `default`. In a request for a list, it
//! means all namespaces that the token may read.

#[macro_use]
mod declare;

mod access;
pub mod alerts;
pub mod cluster;
mod fields;
#[cfg(feature = "grpc")]
pub mod grpc;
pub mod ingress;
pub mod jobs;
pub mod nodes;
pub mod secrets;
pub mod streams;
pub mod tokens;

use std::fmt::Display;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::Error;

pub use access::{Access, Capability, Mode};
pub use fields::{DurationParam, EncodedJob};

/// A request of the client API. Its JSON form is the request over gRPC.
pub trait Operation: Serialize + DeserializeOwned + Send + 'static {
    /// The gRPC method, as `Service/Method`.
    const RPC: &'static str;
    const SUMMARY: &'static str;
    const ACCESS: Access;
    const MODE: Mode;
    /// `None` for an operation that only gRPC serves.
    const HTTP: Option<HttpRoute>;

    type Response: Serialize + DeserializeOwned + JsonSchema + Send;

    /// The fields that HTTP takes from the query string.
    type Query: DeserializeOwned + JsonSchema + Send;
    /// The fields that HTTP takes from the body.
    type Body: DeserializeOwned + JsonSchema + Send;

    /// Joins the parts of an HTTP request. Also returns its unparsed `request_id`, if it has one.
    /// `path` has the names and the values of the route's placeholders.
    ///
    /// # Errors
    /// `invalid` if a value in the path does not have the type of its field.
    fn from_http(
        path: &[(String, String)],
        query: Self::Query,
        body: Self::Body,
    ) -> Result<(Self, Option<String>), Error>;
}

fn path_field<T: FromStr<Err: Display>>(path: &[(String, String)], name: &str) -> Result<T, Error> {
    let Some((_, value)) = path.iter().find(|(placeholder, _)| placeholder == name) else {
        return Err(Error::internal(format!("the route has no placeholder `{name}`")));
    };
    value.parse().map_err(|error| Error::invalid(format!("invalid {name} `{value}` in the path: {error}")))
}

/// The HTTP endpoint of an operation.
#[derive(Clone, Copy, Debug)]
pub struct HttpRoute {
    /// `get`, `post` or `delete`.
    pub method: &'static str,
    pub path: &'static str,
}

/// A collection to which the `register` function of a module adds that module's operations. The server implements
/// this trait only for operations with a handler, so a missing handler is a compile error.
pub trait Registry<O> {
    fn add(&mut self);
}
