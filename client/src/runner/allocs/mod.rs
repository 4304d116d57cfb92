//! Allocation runners: one actor per allocation ([`alloc`]) and a [`manager`] that owns them.

mod additions;
pub mod alloc;
mod data;
mod effects;
mod fence;
pub mod foreign_writers;
mod gc;
mod handle;
mod health;
mod hold;
pub mod limits;
mod log;
pub mod manager;
mod names;
pub mod one_off;
pub mod orphans;
pub mod outbox;
mod ports;
mod problems;
pub mod reattach;
mod resume;
mod secrets;
mod services;
pub mod shutdown;
mod stop_order;
mod templates;
pub mod view;
