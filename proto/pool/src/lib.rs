//! Fair limits for the resources that jobs and tokens share, such as threads, connections and memory.
//!
//! A [`Pool`] is a weighted semaphore that records the [`Owner`] of each [`Permit`]. It applies these rules:
//!
//! - An owner holds at most as many units as stay free. One owner therefore gets at most half of the pool,
//!   two get a third each, and a new owner still finds room.
//! - The jobs of a namespace together hold at most seven times as many units as stay free.
//! - Admins can use a reserve of one eighth beyond the capacity.
//!
//! The first rule is the dynamic threshold of Choudhury and Hahne, which network switches use for shared
//! buffers. It needs no setting per owner. `docs/reference/limits.md` lists the pools.
#![forbid(unsafe_code)]

mod ledger;
mod owner;
mod shared;

pub use owner::Owner;
pub use shared::{Exhausted, Permit, Pool};
