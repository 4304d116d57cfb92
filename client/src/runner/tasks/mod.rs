//! Prepares and runs a single task.
//!
//! [`prepare`] builds the driver's start request from the task's variables, user, files, templates and
//! volumes. [`perform`] sends requests to the driver. [`preflight`] checks a start without performing it.

pub mod additions;
pub mod artifacts;
pub mod container;
pub mod data;
pub mod dirs;
pub mod env_files;
pub mod environment;
pub mod files;
mod hidden_dirs;
mod name_service;
pub mod node_settings;
mod one_off;
pub mod perform;
pub mod preflight;
pub mod prepare;
mod privileges;
pub mod renderings;
pub mod secrets;
mod template_env;
pub mod templates;
pub mod user;
pub mod variables;
pub mod volumes;
