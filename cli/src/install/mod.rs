//! Installs the server and the agent as systemd services.

mod apply;
mod files;
mod setup;
mod systemd;
mod units;

pub use apply::{apply, install_join_token, install_key};
pub use files::{File, Kind, data_dirs, planned_files, remove_units};
pub use setup::{LocalServer, Setup};
pub use systemd::{Systemd, is_booted};
pub use units::{AGENT, SERVER};
