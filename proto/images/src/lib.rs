//! Moves container images between Docker daemons without a registry. All functions block.
//!
//! An image consists of *blobs*: its configuration and its layers. A blob is named by the SHA-256 of its uncompressed
//! content, and is stored and sent with gzip. The configuration lists the layers, so its digest identifies the image,
//! in both of Docker's image stores.
//!
//! A [`Store`] takes the blobs that it lacks from a [`Source`]: a [`SavedImage`], or a [`Link`] to another host.

mod blob;
mod programs;
mod saved;
mod store;
mod transfer;

pub use blob::{ImageConfig, Source, digest_of};
pub use saved::SavedImage;
pub use store::{Store, StoredSource};
pub use transfer::Link;

#[cfg(test)]
mod tests;
