//! Request handlers, shared by gRPC and HTTP. Each takes the [`Cluster`](crate::cluster::Cluster) and a
//! [`Caller`].
//!
//! Reads use this server's state. Writes succeed only on the leader.

mod alerts;
mod allocs;
mod audit;
mod backup;
mod blocking;
mod deployments;
mod events;
mod exec;
mod external_services;
mod images;
mod jobs;
mod join_tokens;
mod keys;
pub mod logs;
mod loss;
mod loss_cache;
mod members;
mod nodes;
mod prometheus;
mod reschedule_pause;
mod resolve;
pub mod runs;
pub mod secrets;
mod servers;
mod service;
pub(crate) mod settings;
mod signal;
mod stats;
pub mod tokens;
mod uptime;
mod versions;
mod volumes;
mod wait;

pub use alerts::{acknowledge_alert, list_alerts, list_chats, mute_alerts, put_alerts, test_channel};
pub use allocs::{alloc_status, restart_alloc, why};
pub use audit::list_audit;
pub(super) use backup::RESTORE_PART_TIMEOUT;
pub use backup::{RestoreOptions, restore_snapshot, save_snapshot};
pub use blocking::panicked;
pub use deployments::{change_deployment, deployment, list_deployments};
pub(super) use events::EVENTS_PER_LIST;
pub use events::{EventsQuery, events};
pub use exec::exec;
pub use external_services::list_monitored;
pub use images::renew_images;
pub use jobs::{PutJob, authorize_job, job_status, list_jobs, parse_jobs, put_job, stop_job};
pub use join_tokens::{JoinTokenLimits, create_join_token, list_join_tokens, revoke_join_token};
pub use keys::{key_status, set_operator_token};
pub use loss::{LostNodes, plan_loss};
pub use loss_cache::LossCache;
pub use members::{list_members, reinstate_member, revoke_member};
pub use nodes::{
    Drain, cancel_drain, drain_node, explain_node, list_nodes, list_running, node_status, purge_node,
    set_eligibility, stop_unknown,
};
pub use prometheus::scrape_targets;
pub use reschedule_pause::resume_rescheduling;
pub use servers::{list_servers, remove_server};
pub use service::set_service;
pub use settings::{list_settings, set_settings, setting};
pub use signal::{RunningTask, TaskQuery, signal};
pub use stats::{add_progress, add_usage};
pub use uptime::list_uptime;
pub use versions::{
    export_job, job_history, plan_job, restart_job, revert_job, scale_job, shorten_export, start_job,
};
pub use volumes::{list_volumes, move_volume, release_volume, remove_volume};
pub use wait::Wait;

pub use crate::caller::{Caller, Capability};
