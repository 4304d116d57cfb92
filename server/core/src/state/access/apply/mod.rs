//! The commands that change members, tokens and secrets.

pub(in crate::state) mod members;
mod secrets;
mod tokens;
