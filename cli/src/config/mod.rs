//! The files of the daemons and of people, and what flags and variables make of them: flag over variable over file over default.

pub mod agent; // agent.yml
pub mod contexts; // ~/.config/minijob/contexts.yml
pub mod docker_socket;
pub mod logging;
pub mod server; // server.yml

mod adopt; // `adopt` of agent.yml
mod entry; // a key with its value and where it came from; what differs between two readings
mod file; // finding and reading a file
mod flags;
pub mod networks; // `networks` of agent.yml
mod origin; // where a value came from
mod registries; // `registries` of agent.yml
mod table; // a mapping whose keys are checked
mod values; // paths, addresses, amounts
mod watch; // `watch` of agent.yml

#[cfg(test)]
pub(crate) mod testing; // a file and flags, as a person gives both

pub use adopt::Adopt;
#[cfg(test)]
pub use entry::print;
pub use entry::{changes, log_changes, log_refused, show};
pub use flags::parse_flags;
pub use origin::{Given, Origin};
pub use registries::address as consul_address;
pub use values::Amounts;

use std::path::PathBuf;

/// The directory of the machine's own files.
pub const SYSTEM_DIR: &str = "/etc/minijob";

/// Which file, and whether only to show what would hold.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(skip)]
pub struct Args {
    /// The file that the rest comes from [default: the one in /etc/minijob, where there is one]
    #[arg(long, env = "MINIJOB_CONFIG", value_name = "FILE", hide_env_values = true)]
    pub config: Option<PathBuf>,
    /// Shows what would hold and where each value came from, and ends
    #[arg(long)]
    pub print_config: bool,
}
