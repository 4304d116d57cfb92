//! `minijob up`: installs the server and the agent as systemd services, on this host or over SSH.

#[cfg(feature = "daemons")]
pub mod local;
mod ssh;

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::address;
use crate::exit::{Exit, Failure};
use crate::global::Global;

const EXAMPLES: &str = "\
Examples:
  minijob up --ssh ops@a,ops@b,ops@c --ingress --email ops@example.com
  minijob up --ssh ops@a,ops@d   Add d to the cluster of a
  sudo minijob up                Start a single-node cluster on this host

With --ssh, a newer minijob also upgrades the listed hosts, one at a time.

Without SSH, copy a key from `minijob operator key FILE` to each server, and run:
  sudo minijob up --join 10.0.0.1,10.0.0.2,10.0.0.3 --key-file FILE
`minijob join-token create` prints the command for a host with only an agent.

Running `up` again is safe. It never overwrites /etc/minijob/server.yml or
agent.yml.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Show what would change, and exit
    #[arg(long)]
    pub dry_run: bool,
    /// Restart the running services after the binary was replaced; tasks keep running
    #[arg(long, conflicts_with_all = ["dry_run", "join", "key_file", "join_token", "advertise"])]
    pub restart: bool,
    /// Server addresses; use the same list on every host
    #[arg(long, value_name = "ADDR,..")]
    pub join: Option<String>,
    /// Cluster key, the same on every server; it is copied to /etc/minijob/cluster.key
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Token from `minijob join-token create`, for a host that runs only an agent; it is written to
    /// /etc/minijob/join-token
    #[arg(long, value_name = "TOKEN", requires = "join", conflicts_with = "key_file")]
    pub join_token: Option<pki::JoinToken>,
    /// This host's address, if it is behind NAT or runs a server that is not listed in --join [default: the local
    /// address in --join]
    #[arg(long, value_name = "ADDR[:PORT]", requires = "join", value_parser = address::parse_with_default_port)]
    pub advertise: Option<SocketAddr>,
    #[command(flatten)]
    remote: ssh::Args,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    if !args.remote.ssh.is_empty() {
        return ssh::main(args, global);
    }

    #[cfg(feature = "daemons")]
    return local::main(args, global);
    #[cfg(not(feature = "daemons"))]
    Err(crate::host::needs_daemons("`up` without --ssh").into())
}
