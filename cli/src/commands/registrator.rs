//! `minijob registrator`: previews how a host's Consul entries would change if an agent replaced Registrator.

use std::collections::BTreeMap;
use std::path::PathBuf;

use client::discovery::registrator::{self, Change, ChangeKind};
use proto::error::Error;
use serde::Serialize;

use crate::config::agent::{Flags, load};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Tone, cells};
use crate::{config, runtime};

const EXAMPLES: &str = "\
Examples:
  minijob registrator --dry-run
  minijob registrator --dry-run --config agent.yml

To apply the changes, set `registrator: {containers: true}` in agent.yml or run
`minijob agent --standalone`. Then stop Registrator.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Show the changes without applying them (required)
    #[arg(long)]
    pub dry_run: bool,
    /// Agent configuration file to read `registrator`, `registries` and `docker` from [default:
    /// /etc/minijob/agent.yml, if present]
    #[arg(long, env = "MINIJOB_CONFIG", value_name = "FILE", hide_env_values = true)]
    pub config: Option<PathBuf>,
    /// Address of the local Consul agent [default: from the configuration file, or 127.0.0.1:8500]
    #[arg(long, env = "MINIJOB_CONSUL", value_name = "ADDR", hide_env_values = true, value_parser = config::consul_address)]
    pub consul: Option<String>,
}

#[derive(Serialize)]
struct Item<'a> {
    id: &'a str,
    service: &'a str,
    address: &'a str,
    change: &'static str,
}

const fn change_label(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::New => "new",
        ChangeKind::Changed => "changed",
        ChangeKind::Dangling => "dangling",
        ChangeKind::Duplicate => "duplicate",
        ChangeKind::Unchanged => "same",
    }
}

/// # Errors
/// Fails without `--dry-run`, or if Docker or Consul does not respond.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    if !args.dry_run {
        let hint = "run `minijob registrator --dry-run` to preview the changes";
        let message = "containers are registered by a running agent: set `registrator: {containers: true}` in agent.yml, or run `minijob agent --standalone`";
        return Err(Error::invalid(message).hint(hint).into());
    }
    let file = config::Args { config: args.config.clone(), print_config: false };
    let settings = load(&Flags { file, ..Flags::default() }, global)?;
    let mut consul = settings.registries.value.consul.unwrap_or_default();
    consul.address = args.consul.clone().or(consul.address);
    let consul = consul.resolve(|name| std::env::var(name).ok())?;
    let local_address = settings.advertise.value.unwrap_or_else(|| "127.0.0.1".into());
    let options = settings.registrator.value.resolve(&settings.docker.value.socket, &local_address);
    runtime::exit_on_panic();
    let changes = runtime::single_threaded(async {
        let changes = registrator::preview(&options, consul).await;
        Ok(changes.map_err(Error::refused)?)
    })?;
    let items = changes.iter().map(|it| Item {
        id: &it.id,
        service: &it.name,
        address: &it.address,
        change: change_label(it.kind),
    });
    Out::new(global).print(&BTreeMap::from([("items", items.collect::<Vec<_>>())]), |out| show(&changes, out))
}

fn show(changes: &[Change], out: &mut Out) -> Result<(), Failure> {
    if changes.is_empty() {
        return out.line("no container publishes a port, and Consul has no container entries");
    }
    let rows = changes.iter().map(|change| {
        let tone = if change.kind == ChangeKind::Unchanged { Tone::Plain } else { Tone::Warn };
        let address = if change.address.is_empty() { "-" } else { &change.address };
        cells![Cell::toned(tone, change_label(change.kind)), &change.id, &change.name, address]
    });
    out.table(&["CHANGE", "ID", "SERVICE", "ADDRESS"], rows)?;
    let same = changes.iter().filter(|change| change.kind == ChangeKind::Unchanged).count();
    out.line(&format!("{same} of {} unchanged; dry run, nothing was changed", changes.len()))
}
