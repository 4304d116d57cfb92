//! One task: performs what `core` asks for.
//!
//! Reading order: `variables` are the names and values a task may use; `env_files` what the node adds to them; `user` whom it runs
//! as; `folders` where, and `files` what it finds there; `volumes` what of the machine its group may use; `node_settings` is what
//! the owner of the node says of it; `container` is what containers have of their own; `prepare` puts them
//! together for the driver, with the files that `templates` makes; `perform` asks the driver until it answers; `additions` is what a task says
//! of itself once it runs.

pub mod additions;
pub mod container;
pub mod env_files;
pub mod files;
pub mod folders;
pub mod node_settings;
pub mod perform;
pub mod prepare;
pub mod templates;
pub mod user;
pub mod variables;
pub mod volumes;
