//! What nodes run beside minijob's work, and look at.

use proto::model::{Neighbour, NeighbourState};
use proto::time::Timestamp;
use proto::view::NeighbourView;

use crate::api_client::{Servers, read};
use crate::exit::Failure;
use crate::output::{Cell, Out, Table, Tone, ago};

/// Shows them below the jobs, where there are any; `failing`: only those that are down.
pub(super) async fn show(
    out: &mut Out,
    servers: &Servers,
    failing: bool,
    now: Timestamp,
) -> Result<(), Failure> {
    // The job list has already been printed, so a failure of this second request does not fail the command.
    let Ok(found) = read::neighbours(servers).await else { return Ok(()) };
    let found = found.view.items;
    let is_shown = |one: &&NeighbourView| !failing || one.neighbour.state == NeighbourState::Down;
    let shown: Vec<&NeighbourView> = found.iter().filter(is_shown).collect();
    if shown.is_empty() {
        return Ok(());
    }
    out.line("")?;
    let all = shown.into_iter().map(|one| (one.node_name.as_str(), &one.neighbour));
    let table = table(out, all, now);
    out.line(&table)
}

/// Shows those of a name; none: nothing has it.
///
/// # Errors
/// The server's refusal.
pub(super) async fn named(
    out: &mut Out,
    servers: &Servers,
    name: &str,
    now: Timestamp,
) -> Result<Option<()>, Failure> {
    let Ok(found) = read::neighbours(servers).await else { return Ok(None) };
    let found: Vec<NeighbourView> =
        found.view.items.into_iter().filter(|one| one.neighbour.name == name).collect();
    if found.is_empty() {
        return Ok(None);
    }
    if out.json {
        out.document(&serde_json::json!({"items": found}))?;
    } else {
        let table = table(out, found.iter().map(|one| (one.node_name.as_str(), &one.neighbour)), now);
        out.line(&table)?;
    }
    Ok(Some(()))
}

/// Puts them into a table, each with the name of its node.
pub(in crate::commands) fn table<'a>(
    out: &Out,
    all: impl Iterator<Item = (&'a str, &'a Neighbour)>,
    now: Timestamp,
) -> String {
    let mut table = Table::new(out, &["NOT RUN BY MINIJOB", "KIND", "NODE", "STATE", "SINCE", "WHY"]);
    for (node, one) in all {
        let tone = match one.state {
            NeighbourState::Running => Tone::Good,
            NeighbourState::Changing => Tone::Warn,
            NeighbourState::Down => Tone::Bad,
        };
        table.row(vec![
            Cell::toned(Tone::Strong, &one.name),
            one.kind.word().into(),
            node.into(),
            Cell::toned(tone, one.state.word()),
            ago(now, one.since).into(),
            one.why.as_str().into(),
        ]);
    }
    table.render()
}
