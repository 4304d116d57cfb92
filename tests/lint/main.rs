//! Checks the structure of the source tree: dependencies between crates, module layers, pure crates and size limits.

mod dependencies;
mod layers;
mod limits;
mod purity;
mod templates;
mod workspace;
