//! The decisions of the ingress: which route a request belongs to, who its client is, and which copies serve it.

pub mod client;
pub mod health;
pub mod matching;
