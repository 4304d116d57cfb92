//! `minijob alloc`: lists the non-terminal allocations.

use proto::error::Kind;
use proto::model::DEFAULT_NAMESPACE;
use proto::time::{Timestamp, now};
use proto::view::AllocView;
use serde_json::Value;

use super::status;
use crate::api_client::{Servers, read, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Table, ago, cells};

const EXAMPLES: &str = "\
Examples:
  minijob alloc             List the allocations of all jobs
  minijob status web.api.0  Show one of them";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {}

/// Non-terminal allocations, both parsed and as the server's original JSON.
#[derive(Default)]
struct AllocList {
    views: Vec<AllocView>,
    raw: Vec<Value>,
}

pub fn main(global: &Global) -> Result<Exit, Failure> {
    let namespace = global.namespace().unwrap_or_default();
    let found = with_servers(global, async |servers| fetch_allocs(&servers, namespace).await)?;
    Out::new(global).print(&serde_json::json!({"items": found.raw}), |out| match &found.views[..] {
        [] => out.line("no allocations; run `minijob status` to list jobs"),
        allocs => out.line(&table(out, allocs, now()).render()),
    })
}

/// Fetches allocations job by job, because the API has no call that lists them all.
async fn fetch_allocs(servers: &Servers, namespace: &str) -> Result<AllocList, Failure> {
    let mut found = AllocList::default();
    for job in read::jobs(servers, namespace).await?.view.items {
        let status = match read::job_status(servers, &job.namespace, &job.name, None).await {
            // The job was purged after it was listed.
            Err(error) if error.kind == Kind::NotFound => continue,
            status => status?,
        };
        let raw = status.to_value()?.get_mut("allocs").and_then(Value::as_array_mut).map(std::mem::take);
        for (raw, view) in raw.unwrap_or_default().into_iter().zip(status.view.allocs) {
            if !view.state.is_terminal() {
                found.raw.push(raw);
                found.views.push(view);
            }
        }
    }
    Ok(found)
}

fn table(out: &Out, allocs: &[AllocView], now: Timestamp) -> Table {
    let mut table = Table::new(out, &["NAMESPACE", "ALLOCATION", "ID", "NODE", "VERSION", "STATE", "SINCE"]);
    for alloc in allocs {
        let state = status::job::state(alloc, alloc.tasks.first().filter(|_| alloc.tasks.len() == 1));
        let name = Cell::strong(&alloc.name);
        let id = format!("{:.8}", alloc.id);
        let since = ago(now, alloc.created_at);
        table.row(cells![&alloc.namespace, name, id, &alloc.node_name, alloc.version, state, since]);
    }
    table.show_column_if("NAMESPACE", allocs.iter().any(|alloc| alloc.namespace != DEFAULT_NAMESPACE));
    table
}
