//! All allocations of this node: one actor each, and one that knows them all.
//!
//! Reading order: `outbox` is what servers have still to learn; `view` what others may know of an allocation; `alloc` is the actor of one;
//! `effects` does what `core` asks for; `manager` starts and finds them; `fence` is until when they may run, `health` asks whether their
//! tasks are well, `services` tells others of them and `additions` what their tasks add, `templates` keeps their files true and `template_restarts` are those that a restart alone would tell of it, `shutdown` ends them all, `gc` how it forgets them, `reattach` its first act, `orphans` what has no record, `log` what
//! is said of it all.

mod additions;
pub mod alloc;
mod effects;
mod fence;
mod gc;
mod health;
mod log;
pub mod manager;
mod orphans;
pub mod outbox;
pub mod reattach;
mod services;
pub mod shutdown;
pub mod template_restarts;
mod templates;
pub mod view;
