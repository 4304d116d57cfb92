//! The commands that change runs.

mod lifecycle;
mod run_allocs;
mod schedules;
