//! The recipes of `minijob init`, with real engines under faults.

pub mod bucket;
pub mod postgres;
mod redis;
