//! Configuration of the daemons and of the CLI. The order of precedence is flag, environment variable, file,
//! default.

#[cfg(feature = "daemons")]
pub mod agent;
pub mod contexts;
pub mod docker_socket;
pub mod logging;
#[cfg(feature = "daemons")]
pub mod server;

pub mod entry;
mod file;
mod flags;
#[cfg(feature = "daemons")]
pub mod grants;
#[cfg(feature = "daemons")]
pub mod networks;
mod origin;
#[cfg(feature = "daemons")]
mod registrator;
#[cfg(feature = "daemons")]
mod registries;
mod sources;
mod values;
#[cfg(feature = "daemons")]
mod watch;

#[cfg(test)]
pub(crate) mod testing;

#[cfg(test)]
pub use entry::render;
pub use entry::{changes, log_changes, log_overridden, log_reload_error, print_entries};
pub use file::invalid_file;
pub use flags::parse_flags;
pub use origin::{ArgOrigins, Origin};
#[cfg(feature = "daemons")]
pub use registrator::RegistratorConfig;
#[cfg(feature = "daemons")]
pub use registries::{Consul, parse_consul_address as consul_address};
pub use values::{ResourceAmounts, parse_name};

use std::path::PathBuf;

/// The directory of the system-wide configuration files.
pub const SYSTEM_DIR: &str = "/etc/minijob";

// Flags that select or print a daemon's configuration.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(skip)]
pub struct Args {
    /// Read the configuration from this file [default: the daemon's file in /etc/minijob, if it exists]
    #[arg(long, env = "MINIJOB_CONFIG", value_name = "FILE", hide_env_values = true)]
    pub config: Option<PathBuf>,
    /// Print the effective configuration with the source of each value, then exit
    #[arg(long)]
    pub print_config: bool,
}
