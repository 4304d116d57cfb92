//! Shared code of the fuzz targets: seeds from the real encoders, multi-message inputs and a small cluster.

mod seeds;
mod world;

pub use seeds::{join, parts, seed};
pub use world::{commands, job, status, world};
