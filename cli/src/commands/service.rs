//! `minijob service`: lists service names, and sets extra tags and metadata on a running task's service.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use proto::api::jobs::{ListServiceNames, SetService};
use proto::error::Error;
use proto::model::{ReplicationRole, ServiceOverlay};
use proto::view::{ServiceName, ServiceView, SlotName};

use crate::api_client;
use crate::commands::target::job_of;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Tone, cells};

const LIST_EXAMPLES: &str = "\
Examples:
  minijob service list       List the names, addresses and healthy copies
  minijob service list db    Also show the name of each slot of job db

Tasks on any node can connect to these names. PORTS is `any` for a container,
whose TCP ports need no declaration.";

const SET_EXAMPLES: &str = "\
Examples:
  minijob service set db.1 --tag primary
  minijob service set db.1 postgres --tag primary --meta zone=a
  minijob service set db.1    Clear the extra tags and metadata

The values are added to those in the job file and reach Consul within a second.
They survive task restarts and are removed with the allocation.

A task can also set them by writing `service.json` in its directory:
  {\"postgres\": {\"tags\": [\"primary\"], \"meta\": {\"since\": \"09:30\"}}}";

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    pub command: ServiceCommand,
}

#[derive(Debug, clap::Subcommand)]
pub enum ServiceCommand {
    /// List the names under which tasks reach each other
    #[command(after_help = LIST_EXAMPLES)]
    List {
        /// Job whose groups and slots to list [default: all jobs, filtered by --namespace if given]
        #[arg(value_name = "JOB")]
        job: Option<String>,
    },
    /// Replace the extra tags and metadata of a service
    #[command(after_help = SET_EXAMPLES)]
    Set {
        /// Allocation (web.0, shop.api.0 or ID prefix), or a job with one allocation
        #[arg(value_name = "ALLOC")]
        alloc: String,
        /// Registered service name [default: the only service]
        service: Option<String>,
        /// Tag to add (repeatable)
        #[arg(long = "tag", value_name = "TAG")]
        tags: Vec<String>,
        /// Metadata to add (repeatable)
        #[arg(long = "meta", value_name = "KEY=TEXT", value_parser = parse_key_value)]
        meta: Vec<(String, String)>,
    },
}

fn parse_key_value(text: &str) -> Result<(String, String), String> {
    let (key, text) = text.split_once('=').ok_or("expected KEY=TEXT, such as role=primary")?;
    Ok((key.to_owned(), text.to_owned()))
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (alloc, service, tags, meta) = match &args.command {
        ServiceCommand::List { job } => return list(global, job.as_deref()),
        ServiceCommand::Set { alloc, service, tags, meta } => (alloc, service, tags, meta),
    };
    let (namespace, alloc) = global.qualify(alloc);
    let meta: BTreeMap<String, String> = meta.iter().cloned().collect();
    let addition = ServiceOverlay { tags: tags.clone(), meta };
    if let Some(fault) = addition.error() {
        return Err(Error::new(proto::error::Kind::Invalid, fault).into());
    }
    let ServiceOverlay { tags, meta } = addition;
    let service = service.clone().unwrap_or_default();
    let request = SetService { id: alloc.to_owned(), namespace: namespace.to_owned(), service, tags, meta };
    api_client::fetch(global, &request)?.print(global, |out, view| {
        let ServiceView { alloc, task, service, tags, meta } = view;
        let subject = format!("service {service} of task {task}, allocation {alloc}");
        let added = tags.iter().cloned().chain(meta.iter().map(|(key, text)| format!("{key}={text}")));
        match added.collect::<Vec<_>>() {
            added if added.is_empty() => out.line(&format!("{subject}: no extra tags or metadata")),
            added => out.line(&format!("{subject}: added {}", added.join(", "))),
        }
    })
}

fn list(global: &Global, job: Option<&str>) -> Result<Exit, Failure> {
    let (namespace, job) = global.filter(job.map(job_of));
    let request = ListServiceNames { namespace: namespace.to_owned(), job: job.to_owned() };
    api_client::fetch(global, &request)?.print(global, |out, list| {
        if list.items.is_empty() {
            return out.line("no service names; only service and system groups have one");
        }
        out.table(&["NAME", "ADDRESS", "PORTS", "HEALTHY", "OPEN TO"], list.items.iter().flat_map(rows))?;
        let slots: Vec<&SlotName> = list.items.iter().flat_map(|service| &service.slots).collect();
        if !slots.is_empty() {
            out.line("")?;
            out.table(&["SLOT NAME", "ADDRESS", "NODE", "HEALTH"], slots.into_iter().map(slot_row))?;
        }
        list.warnings.iter().try_for_each(|warning| out.warning(warning))
    })
}

/// A group with a `primary` check has a second row for its replicas.
fn rows(service: &ServiceName) -> Vec<Vec<Cell>> {
    let row = |name: &String, address: Ipv4Addr, health: Cell| {
        cells![Cell::strong(name), address, service.show_ports(), health, service.show_callers()]
    };
    let Some(roles) = &service.roles else {
        return vec![row(&service.name, service.address, healthy_count(service.healthy, service.copies))];
    };

    let primary = match &roles.primary {
        Some(alloc) => Cell::toned(Tone::Good, format!("primary {alloc}")),
        None => Cell::toned(Tone::Bad, "no single primary"),
    };
    let expected = service.copies.saturating_sub(1).max(roles.healthy_replicas);
    let replicas = healthy_count(roles.healthy_replicas, expected);
    vec![
        row(&service.name, service.address, primary),
        row(&roles.replicas_name, roles.replicas_address, replicas),
    ]
}

fn healthy_count(healthy: u32, copies: u32) -> Cell {
    let tone = match (healthy, copies) {
        (_, 0) => Tone::Dim,
        (0, _) => Tone::Bad,
        _ if healthy < copies => Tone::Warn,
        _ => Tone::Good,
    };
    Cell::toned(tone, format!("{healthy} of {copies}"))
}

fn slot_row(slot: &SlotName) -> Vec<Cell> {
    let role = slot.replication_role.and_then(ReplicationRole::label);
    let role = role.map(|role| format!(", {role}")).unwrap_or_default();
    let health = match (&slot.node_name, slot.healthy) {
        (None, _) => Cell::toned(Tone::Dim, "no allocation"),
        (_, true) => Cell::toned(Tone::Good, format!("healthy{role}")),
        (_, false) => Cell::toned(Tone::Warn, format!("not healthy{role}")),
    };
    let name = slot.name.clone().unwrap_or_else(|| format!("(none for slot {})", slot.index));
    cells![name, slot.address, slot.node_name.as_deref().unwrap_or_default(), health]
}
