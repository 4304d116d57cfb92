//! Tests that run whole servers in this process.

mod cluster;
mod enrollment;
mod single_server;

use super::*;
