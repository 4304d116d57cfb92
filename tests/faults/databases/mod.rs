//! The recipes of `minijob init`, with real engines under faults.

mod postgres;
mod redis;
