//! One module per page. Its template is in `templates/pages`.

pub mod access;
pub mod alerts;
pub mod alloc;
pub mod cluster;
pub mod editor;
pub mod error;
mod inbox;
pub mod job;
pub mod job_header;
pub mod jobs;
pub mod login;
pub mod logs;
pub mod node;
pub mod nodes;
pub mod overview;
pub mod search;
pub mod services;
pub mod usage;
pub mod versions;
