//! Prints the result of a command that changes the state, and where it placed the allocations.

use proto::error::Error;
use proto::ids::JobKey;
use proto::view::{GroupPlacement, Placement, WriteResult};

use crate::exit::{Exit, Failure};
use crate::follow::waiting_line;
use crate::output::{Line, Out, Tone};

/// Prints the result of a write as JSON, or as `summary` followed by the placements of `job`, if there is
/// one.
pub(super) fn show(
    out: &mut Out,
    written: &WriteResult,
    job: &JobKey,
    summary: &str,
) -> Result<Exit, Failure> {
    out.print(written, |out| {
        out.line(summary)?;
        let Some(placement) = written.placement.as_ref().filter(|_| written.changed) else { return Ok(()) };
        job_placement_lines(job, placement).iter().try_for_each(|line| out.toned(line.tone, &line.text))
    })
}

/// Adds to the error for the job `key` what a command has done to each of its jobs. It has finished the first `done`
/// of `all`. `verb` is a past participle, such as `stopped`.
pub(super) fn interrupted_at(
    mut error: Error,
    key: &JobKey,
    all: &[JobKey],
    done: usize,
    verb: &str,
) -> Error {
    let (total, is_unknown) = (all.len(), error.outcome_unknown);
    let list = |keys: &[JobKey]| keys.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let (finished, rest) = (&all[..done], &all[done + usize::from(is_unknown)..]);
    if total > 1 {
        error.message = format!("{key}: {}", error.message);
    }
    error
        .details
        .extend((done > 0).then(|| format!("already {verb}: {} ({done} of {total})", list(finished))));
    error.details.extend(is_unknown.then(|| format!("may or may not have been {verb}: {key}")));
    if rest.len() < total {
        error.details.extend((!rest.is_empty()).then(|| format!("not {verb}: {}", list(rest))));
    } else if total > 1 {
        error.details.push(format!("none of the {total} jobs was {verb}"));
    }
    error
}

/// Describes the placement of each group. If the job has several, the unchanged ones share one line.
pub(super) fn job_placement_lines(job: &JobKey, placement: &Placement) -> Vec<Line> {
    let is_unchanged = |group: &GroupPlacement| {
        let is_running = group.desired > 0 && group.unchanged == group.desired;
        placement.groups.len() > 1 && is_running && group.stopped == 0
    };
    let (unchanged, others): (Vec<_>, Vec<_>) = placement.groups.iter().partition(|(_, it)| is_unchanged(it));
    let names: Vec<&str> = unchanged.iter().map(|(name, _)| name.as_str()).collect();
    let first = (!names.is_empty())
        .then(|| Line::new(Tone::Plain, format!("{job}: unchanged: {}", names.join(", "))));
    let others = others.iter().flat_map(|(name, group)| placement_lines(job, name, group));
    first.into_iter().chain(others).collect()
}

/// Describes a group's placement, such as `web: 3 placed on n1 (2), n2 (1)`. Also reports stopped allocations
/// and why any are waiting. Jobs outside the default namespace are shown as `dmz/web`.
fn placement_lines(job: &JobKey, group: &str, placement: &GroupPlacement) -> Vec<Line> {
    let subject = proto::names::group_name(&job.to_string(), group);
    let mut lines = Vec::new();
    let again = placement.started_again.then(|| "starting again".to_owned());
    let parts: Vec<String> =
        [again, stopping_text(placement), placed_text(placement)].into_iter().flatten().collect();
    if !parts.is_empty() {
        lines.push(Line::new(Tone::Plain, format!("{subject}: {}", parts.join(", "))));
    }
    lines.extend(placement.waiting.as_ref().map(|it| waiting_line(&subject, it, placement.desired)));
    lines
}

fn stopping_text(placement: &GroupPlacement) -> Option<String> {
    match placement.stopped {
        0 if placement.removed => Some("removed".to_owned()),
        _ if placement.removed => Some("removed, stopping".to_owned()),
        0 => None,
        stops => Some(format!("stopping {stops}")),
    }
}

fn placed_text(placement: &GroupPlacement) -> Option<String> {
    let total: u32 = placement.placed.values().sum();
    let names: Vec<&str> = placement.placed.keys().map(String::as_str).collect();
    let on = match names.as_slice() {
        [only] => (*only).to_owned(),
        _ => {
            let nodes = placement.placed.iter().map(|(node, count)| format!("{node} ({count})"));
            nodes.collect::<Vec<String>>().join(", ")
        }
    };
    let new = total.saturating_sub(placement.unchanged);
    match (total, new) {
        (0, _) => None,
        (_, 0) if placement.stopped > 0 => Some(format!("{total} unchanged on {on}")),
        (_, 0) => Some(format!("{total} placed on {on}")),
        _ if placement.unchanged > 0 => Some(format!("{total} placed on {on}, {new} of them new")),
        _ => Some(format!("{total} placed on {on}")),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proto::view::Waiting;

    use super::*;

    #[test]
    fn reports_placed_nodes_and_waiting_reason() {
        let texts = |placement: &GroupPlacement| -> Vec<String> {
            placement_lines(&JobKey::new("default", "shop"), "api", placement)
                .into_iter()
                .map(|line| line.text)
                .collect()
        };
        let one = BTreeMap::from([("n1".to_owned(), 3)]);
        let mut placement = GroupPlacement { desired: 3, placed: one, ..GroupPlacement::default() };
        assert_eq!(texts(&placement), ["shop.api: 3 placed on n1"]);
        let elsewhere = placement_lines(&JobKey::new("dmz", "api"), "api", &placement);
        assert_eq!(elsewhere[0].text, "dmz/api: 3 placed on n1");
        placement.placed.insert("n2".into(), 1);
        placement.waiting = Some(Waiting {
            count: 1,
            message: "2 of 2 nodes lack memory".into(),
            advice: "ask for less".into(),
            is_for_own_group: false,
        });
        placement.desired = 5;
        assert_eq!(
            texts(&placement),
            [
                "shop.api: 4 placed on n1 (3), n2 (1)",
                "shop.api: 1 of 5 not placed: 2 of 2 nodes lack memory; ask for less"
            ]
        );
    }

    #[test]
    fn reports_stopped_and_new_allocations() {
        let text = |on_n1: u32, unchanged: u32, stopped: u32| {
            let nodes = (on_n1 > 0).then(|| ("n1".to_owned(), on_n1));
            let placement = GroupPlacement {
                placed: nodes.into_iter().collect(),
                unchanged,
                stopped,
                ..Default::default()
            };
            let key = JobKey::new("default", "web");
            placement_lines(&key, "web", &placement)
                .into_iter()
                .map(|line| line.text)
                .collect::<Vec<_>>()
                .join("\n")
        };
        assert_eq!(text(1, 1, 2), "web: stopping 2, 1 unchanged on n1");
        assert_eq!(text(0, 0, 1), "web: stopping 1");
        assert_eq!(text(3, 1, 0), "web: 3 placed on n1, 2 of them new");
        assert_eq!(text(3, 3, 0), "web: 3 placed on n1", "nothing has changed");
        assert_eq!(text(2, 0, 2), "web: stopping 2, 2 placed on n1");
    }
}
