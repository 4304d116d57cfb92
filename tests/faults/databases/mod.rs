//! The recipes of `minijob init`, with real engines under faults.

pub mod bucket;
mod postgres;
mod redis;
