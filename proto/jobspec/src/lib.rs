//! Parsers for the files that users write: job files, the alert file, and the small languages embedded in them.
//!
//! Callers supply referenced files through [`yaml::FileSource`]. Templates are checked and rendered in a child process
//! ([`sandbox`]), so parsing or validating an input that has templates blocks. Nothing else in this crate does I/O.
#![deny(unsafe_code)]

pub mod alertfile;
pub mod envfile;
pub mod expr;
pub mod interpolate;
pub mod jobfile;
pub mod notification;
pub mod registrator;
pub mod sandbox;
mod sandbox_main;
pub mod schedule;
pub mod template;
#[cfg(test)]
mod testing;
pub mod validate;
pub mod yaml;
