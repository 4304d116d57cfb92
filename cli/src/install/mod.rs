//! Installs the server and the agent as systemd services.

mod apply;
mod files;
mod setup;
mod systemd;

pub use apply::{apply, install_join_token, install_key};
pub use files::{AGENT, File, Kind, SERVER, data_dirs, planned_files, remove_units};
pub use setup::{LocalServer, Setup};
pub use systemd::{Systemd, is_booted};
