//! The HTTP/JSON endpoints of `docs/reference/api.md`. Each one decodes its request, calls a handler and encodes the result.

pub(super) mod alerts;
pub(super) mod deployments;
mod failure;
pub(super) mod jobs;
pub(super) mod join_tokens;
pub(super) mod members;
pub(super) mod nodes;
pub(super) mod openapi;
pub(super) mod probes;
mod query;
pub(super) mod reads;
pub(super) mod reschedule_pause;
pub(super) mod runs;
pub(super) mod secrets;
pub(super) mod settings;
pub(super) mod streams;
pub(super) mod tasks;
pub(super) mod tokens;
pub(super) mod versions;
pub(super) mod volumes;

pub(super) use failure::HttpError;
pub(super) use query::Body;
