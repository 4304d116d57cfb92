//! Describes where a write placed the allocations of a group.

use proto::ids::JobKey;
use proto::view::GroupPlacement;

use crate::follow::waits;
use crate::output::{Line, Tone};

/// `web: 3 placed on n1 (2), n2 (1)`, of another namespace than the default one `dmz/web: ..`; or what of it is new or stops; and why the rest has no place.
pub(super) fn placed(job: &JobKey, group: &str, placement: &GroupPlacement) -> Vec<Line> {
    let who = if job.name == group { job.to_string() } else { format!("{job}.{group}") };
    let mut lines = Vec::new();
    let parts: Vec<String> = stopping(placement).into_iter().chain(there(placement)).collect();
    if !parts.is_empty() {
        lines.push(Line::new(Tone::Plain, format!("{who}: {}", parts.join(", "))));
    }
    if let Some(waiting) = &placement.waiting {
        let text = waits(waiting, &format!("{} of {}", waiting.count, placement.wanted));
        lines.push(Line::new(Tone::Warn, format!("{who}: {text}")));
    }
    lines
}

fn stopping(placement: &GroupPlacement) -> Option<String> {
    match placement.stops {
        0 => None,
        1 => Some("1 stops".to_owned()),
        stops => Some(format!("{stops} stop")),
    }
}

fn there(placement: &GroupPlacement) -> Option<String> {
    let total: u32 = placement.placed.values().sum();
    let names: Vec<&str> = placement.placed.keys().map(String::as_str).collect();
    let on = match names.as_slice() {
        [only] => (*only).to_owned(),
        _ => {
            let nodes = placement.placed.iter().map(|(node, count)| format!("{node} ({count})"));
            nodes.collect::<Vec<String>>().join(", ")
        }
    };
    let new = total.saturating_sub(placement.stays);
    match (total, new) {
        (0, _) => None,
        (1, 0) if placement.stops > 0 => Some(format!("1 stays on {on}")),
        (_, 0) if placement.stops > 0 => Some(format!("{total} stay on {on}")),
        (_, 0) => Some(format!("{total} placed on {on}")),
        _ if placement.stays > 0 => Some(format!("{total} placed on {on}, {new} of them new")),
        _ => Some(format!("{total} placed on {on}")),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proto::view::Waiting;

    use super::*;

    #[test]
    fn it_is_said_where_things_were_placed_and_why_the_rest_was_not() {
        let texts = |placement: &GroupPlacement| -> Vec<String> {
            placed(&JobKey::new("default", "shop"), "api", placement)
                .into_iter()
                .map(|line| line.text)
                .collect()
        };
        let one = BTreeMap::from([("n1".to_owned(), 3)]);
        let mut placement = GroupPlacement { wanted: 3, placed: one, ..GroupPlacement::default() };
        assert_eq!(texts(&placement), ["shop.api: 3 placed on n1"]);
        let elsewhere = placed(&JobKey::new("dmz", "api"), "api", &placement);
        assert_eq!(elsewhere[0].text, "dmz/api: 3 placed on n1");
        placement.placed.insert("n2".into(), 1);
        placement.waiting =
            Some(Waiting { count: 1, why: "2 of 2 nodes lack memory".into(), advice: "ask for less".into() });
        placement.wanted = 5;
        assert_eq!(
            texts(&placement),
            [
                "shop.api: 4 placed on n1 (3), n2 (1)",
                "shop.api: 1 of 5 waits: 2 of 2 nodes lack memory; ask for less"
            ]
        );
    }

    #[test]
    fn it_is_said_what_a_write_has_stopped_and_what_of_the_rest_is_new() {
        let said = |on_n1: u32, stays: u32, stops: u32| {
            let nodes = (on_n1 > 0).then(|| ("n1".to_owned(), on_n1));
            let placement =
                GroupPlacement { placed: nodes.into_iter().collect(), stays, stops, ..Default::default() };
            let key = JobKey::new("default", "web");
            placed(&key, "web", &placement).into_iter().map(|line| line.text).collect::<Vec<_>>().join("\n")
        };
        assert_eq!(said(1, 1, 2), "web: 2 stop, 1 stays on n1");
        assert_eq!(said(0, 0, 1), "web: 1 stops");
        assert_eq!(said(3, 1, 0), "web: 3 placed on n1, 2 of them new");
        assert_eq!(said(3, 3, 0), "web: 3 placed on n1", "nothing has changed");
        assert_eq!(said(2, 0, 2), "web: 2 stop, 2 placed on n1");
    }
}
