//! Request handlers, shared by gRPC, HTTP and the web UI. Each operation of [`proto::api`] implements [`Handler`].
//! The streams are functions that take a [`Call`], or its parts.
//!
//! Reads use this server's state. Writes succeed only on the leader.

mod alerts;
mod allocs;
mod audit;
mod backup;
mod blocking;
mod bucket;
mod call;
mod deployments;
mod doctor;
mod events;
mod exec;
mod external_services;
mod image_upload;
mod images;
mod ingress;
mod job_file;
mod jobs;
mod join_tokens;
mod keys;
pub mod logs;
mod loss;
mod loss_cache;
mod members;
mod namespace_removal;
mod namespaces;
mod nodes;
mod one_off;
mod ownership;
mod port_forward;
mod rebalance;
mod registries;
mod replacement;
mod resolve;
mod role_checks;
mod runs;
mod secrets;
mod servers;
mod service;
pub(crate) mod settings;
mod signal;
mod stats;
mod tokens;
mod transfers;
mod uptime;
mod usage;
mod versions;
mod volume_removal;
mod volumes;
mod why_at;

pub use allocs::alloc_status;
pub use audit::list_audit;
pub use backup::{RESTORE_PART_TIMEOUT, RestoreOptions, restore_snapshot, save_snapshot};
pub use blocking::{panicked, run_blocking};
pub(super) use call::parse_request_id;
use call::wait_for;
pub use call::{Call, Handler};
pub(super) use events::EVENTS_PER_LIST;
pub use events::events;
pub use exec::exec;
pub use image_upload::upload_image;
pub use job_file::JobFile;
pub use jobs::job_status;
pub use loss_cache::LossCache;
pub use nodes::{explain_node, list_running};
pub use port_forward::port_forward;
pub use signal::TaskQuery;
pub use stats::add_usage;
pub use transfers::archive;
pub use uptime::job_uptime;
pub use versions::shorten_export;

pub use crate::caller::Caller;
