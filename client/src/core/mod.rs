//! Every decision of the agent, and nothing else: no clock, no I/O, no tasks, no randomness.
//!
//! Reading order: `spec` is what an allocation runs; `assignments` what to do about what servers want; `restart` and
//! `task_machine` what happens to one task; `course` and `lifecycle` whose turn it is; `fence` until when; `alloc_status` what that makes of the
//! allocation, `registry` what others find of it in Consul, `adoption` what they find there of containers that others started; `retention` is what is kept of it afterwards, `images` of what containers were made of;
//! `units` is how units of systemd are; `take_over` is what becomes of containers that were there before.

pub mod adoption;
pub mod alloc_status;
pub mod assignments;
pub mod checks;
pub mod course;
pub mod fence;
pub mod images;
pub mod lifecycle;
pub mod machine;
pub mod registry;
pub mod restart;
pub mod retention;
pub mod spec;
pub mod supervise;
pub mod take_over;
pub mod task_machine;
pub mod units;
