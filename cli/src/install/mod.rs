//! Installs the server and the agent as systemd services.

mod apply;
mod files;
mod setup;
mod systemd;
mod units;

pub use apply::{apply, put_key};
pub use files::{File, Kind, data_dirs, planned, remove_units};
pub use setup::{Own, Setup};
pub use systemd::{Systemd, goes_down, is_booted};
pub use units::{AGENT, SERVER};
