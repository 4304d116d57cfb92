//! The HTTP/JSON endpoints of `docs/api.md`. Each one decodes its request, calls a handler and encodes the result.

pub(super) mod alerts;
pub(super) mod brake;
mod failure;
pub(super) mod jobs;
pub(super) mod machines;
pub(super) mod members;
pub(super) mod openapi;
pub(super) mod probes;
mod query;
pub(super) mod reach;
pub(super) mod reads;
pub(super) mod settings;
pub(super) mod streams;
pub(super) mod versions;
pub(super) mod volumes;

pub(super) use failure::Failure;
