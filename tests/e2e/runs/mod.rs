//! Periodic and parameterized jobs.

mod alerts;
mod commands;
mod faults;
