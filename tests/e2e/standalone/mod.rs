//! `minijob dev` and `minijob supervise`, which need no separate server.

mod alerts;
mod consul;
mod dev;
mod monexec;
mod quick_start;
mod supervise;
