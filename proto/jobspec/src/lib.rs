//! Parsers for the files that users write: job files, the alert file, and the small languages embedded in them.
//!
//! Nothing in this crate reads a file, a clock or the environment. Callers supply referenced files through
//! [`yaml::FileSource`].
#![forbid(unsafe_code)]

pub mod alertfile;
pub mod envfile;
pub mod expr;
pub mod interpolate;
pub mod jobfile;
pub mod notification;
pub mod registrator;
pub mod template;
#[cfg(test)]
mod testing;
pub mod validate;
pub mod yaml;
