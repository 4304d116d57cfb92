//! The leader's loops. Each reads the state, decides with `server_core` and proposes commands. They stop when
//! leadership ends.

pub mod alerts;
mod controller_loop;
mod epoch;
mod external_services;
mod job_health;
mod liveness;
mod scheduled_backups;
mod scheduler_loop;
mod template_restarts;
mod timer;

pub use epoch::{Duties, Overrides, run};
pub use scheduled_backups::{Counts, Scheduled};
