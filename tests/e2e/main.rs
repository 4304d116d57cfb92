//! End-to-end tests of the built binary with real processes and real peers on one host. They need root; run them with `tests/run`.

mod alerts;
mod cluster;
mod deployments;
mod discovery;
mod docker;
mod history;
mod jobs;
mod logs;
mod recovery;
mod runs;
mod scheduling;
mod security;
mod standalone;
mod ui;
