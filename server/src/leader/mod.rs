//! The leader's loops. Each reads the state, decides with `server_core` and proposes commands. They stop when
//! leadership ends.

mod clock;
mod controller_loop;
mod epoch;
mod external_services;
mod fitness;
mod job_health;
mod liveness;
mod preparer;
mod scheduler_loop;
mod watchdog;

pub use epoch::{LeaderContext, run};
pub use scheduler_loop::JOBS_PER_DECISION;
