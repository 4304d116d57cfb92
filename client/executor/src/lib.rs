//! The executor: the process that tasks belong to, so that they outlive the agent.
//!
//! ```text
//!   agent ~~socket~~ executor          the agent may die, restart, be upgraded: it only asks
//!                      |
//!                    reaper           parent of the executor and of every task
//!                   /  |  \
//!             executor task task ...   siblings: the executor makes tasks as children of the reaper
//! ```
//! One *reaper* per data directory is forked from the agent before it has threads, without exec, so that it shares the
//! binary's pages. It forks the *executor*, which does the work: protocol, spawning, logs, stops, fences. Tasks are made with
//! `CLONE_PARENT`: their parent is the reaper, which alone reaps. Why so: were the executor the parent, there would
//! be two ways to learn of an end, before and after its first death, and a hand-over between them. Here an executor is a
//! replaceable part: it tells the reaper of every attempt (an opaque record and duplicates of the pipes) *before* the child
//! exists, the child itself tells its pid *before* it executes, and the next executor inherits all of that by fork.
//!
//! What a death costs:
//! - agent: nothing. - executor: the bytes it had read and not written. Ends are in the reaper until collected.
//! - reaper: the executor takes its place and forks an executor of its own; statuses of running tasks are read from their pidfds
//!   where the kernel tells (6.15), else their end is known as lost.
//! - both at once: what the journal knows (every end) is kept; what still runs is ended by the next executor and reported lost,
//!   because nobody reads its output and nobody could tell its end.
//! - the machine: ends of the last seconds may be lost with the disk's cache; nothing of them runs.
//!
//! What can stall it: the executor has one thread, and the kernel may hold that up in a write to a disk that cannot keep up and in
//! the `exec` of a program on a dead network file system. Tasks run on meanwhile; stops and fences are late by as much.
//!
//! Modules in reading order: [`launch`] finds or makes an executor; `reaper`, `link` and `process` are the reaper and its helpers;
//! `service` is the executor's loop, with `token`, `connection`, `requests`, `lifecycle`, `external`, `attempt`, `output`, `restore` and `idle`;
//! `spawn` and `clone` start programs, `isolation`, `mounts` and `pid_namespace` set them apart; `cgroup`, `tree` and `pidfd` find, limit
//! and kill what belongs together; `stats` tells what it uses; `record` and `journal` are memory; [`protocol`] and [`frame`] are the protocol; [`clock`] is time.

#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may fail by panicking"))]

mod cgroup;
pub mod clock;
mod isolation;
mod launch;
mod link;
pub mod logs;
mod process;
pub mod protocol;
mod reaper;
mod service;
mod spawn;

pub use cgroup::Choice;
pub use launch::{Config, Connector, EnsureError, dismiss, ensure, with_short_path};
pub use process::tree::{all as processes, born};
pub use service::Removal;
