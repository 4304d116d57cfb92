//! The decisions of the ingress: which route a request belongs to, and who its client is.

pub mod client;
pub mod matching;
