//! `minijob adopt`: what would become of a machine's entries in Consul if an agent took Registrator's place.

use std::path::PathBuf;

use client::discovery::registrator::{self, Change, Kind as What};
use proto::error::{Error, Kind};
use serde::Serialize;

use crate::config::agent::{Flags, load};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Table, Tone};
use crate::{config, runtime};

const EXAMPLES: &str = "\
Examples:
  minijob adopt --dry-run                                 goes by /etc/minijob/agent.yml, where there is one
  minijob adopt --dry-run --config agent.yml

What it shows an agent does with `adopt: {containers: true}` in agent.yml, or `minijob agent --standalone`. Then stop Registrator.";

/// What `adopt` is asked.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Changes nothing: an agent does it, and goes on doing it
    #[arg(long)]
    pub dry_run: bool,
    /// The agent's file: `adopt`, `registries` and `docker` of it count [default: /etc/minijob/agent.yml, where there is one]
    #[arg(long, env = "MINIJOB_CONFIG", value_name = "FILE", hide_env_values = true)]
    pub config: Option<PathBuf>,
    /// Consul's agent on this machine [default: what the file says, or 127.0.0.1:8500]
    #[arg(long, env = "MINIJOB_CONSUL", value_name = "ADDR", hide_env_values = true, value_parser = config::consul_address)]
    pub consul: Option<String>,
}

/// The document of `--json`.
#[derive(Serialize)]
struct Document<'a> {
    items: Vec<Item<'a>>,
}

#[derive(Serialize)]
struct Item<'a> {
    id: &'a str,
    service: &'a str,
    address: &'a str,
    change: &'static str,
}

const fn word(kind: What) -> &'static str {
    match kind {
        What::New => "new",
        What::Changed => "changed",
        What::Dangling => "dangling",
        What::Twice => "twice",
        What::Same => "same",
    }
}

/// Runs the command.
///
/// # Errors
/// When the container engine or Consul does not answer.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    if !args.dry_run {
        let hint = "`minijob adopt --dry-run` shows what that would change";
        let message = "an agent announces containers, for as long as it runs: `adopt: {containers: true}` in agent.yml, or `minijob agent --standalone`";
        return Err(Error::new(Kind::Invalid, message).hint(hint).into());
    }
    let file = config::Args { config: args.config.clone(), print_config: false };
    let settings = load(&Flags { file, ..Flags::default() }, global)?;
    let mut consul = settings.registries.value.consul.unwrap_or_default();
    consul.address = args.consul.clone().or(consul.address);
    let consul = consul.resolve(|name| std::env::var(name).ok())?;
    let own = settings.advertise.value.unwrap_or_else(|| "127.0.0.1".into());
    let adopt = settings.adopt.value.resolve(&settings.docker.value.socket, &own);
    let changes = runtime::small(async {
        let changes = registrator::preview(&adopt, consul).await;
        Ok(changes.map_err(|why| Error::new(Kind::Refused, why))?)
    })?;
    show(&changes, &mut Out::new(global))
}

fn show(changes: &[Change], out: &mut Out) -> Result<Exit, Failure> {
    if out.json {
        let items = changes.iter().map(|it| Item {
            id: &it.id,
            service: &it.name,
            address: &it.address,
            change: word(it.kind),
        });
        out.document(&Document { items: items.collect() })?;
        return Ok(Exit::DONE);
    }
    if changes.is_empty() {
        return out
            .line("no container publishes a port, and Consul has no entry of one")
            .map(|()| Exit::DONE);
    }
    let mut table = Table::new(out, &["CHANGE", "ID", "SERVICE", "ADDRESS"]);
    for change in changes {
        let tone = if change.kind == What::Same { Tone::Plain } else { Tone::Warn };
        let address = if change.address.is_empty() { "-" } else { &change.address };
        table.row(vec![
            Cell::toned(tone, word(change.kind)),
            change.id.as_str().into(),
            change.name.as_str().into(),
            address.into(),
        ]);
    }
    out.line(&table.render())?;
    let same = changes.iter().filter(|change| change.kind == What::Same).count();
    out.line(&format!("{same} of {} stay as they are; nothing was changed", changes.len()))
        .map(|()| Exit::DONE)
}
