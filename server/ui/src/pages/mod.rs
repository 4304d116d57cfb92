//! One module per page. Its template is in `templates/pages`.

pub mod alerts;
pub mod alloc;
pub mod cluster;
pub mod editor;
pub mod error;
pub mod job;
pub mod job_header;
pub mod jobs;
pub mod login;
pub mod logs;
pub mod node;
pub mod nodes;
pub mod overview;
pub mod services;
pub mod usage;
pub mod versions;
