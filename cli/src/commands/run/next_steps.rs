//! The lines that follow the success of a job.

use proto::view::ServiceName;

use super::report::{FollowResult, Report};
use crate::follow::Outcome;

/// The most service names in the output. `minijob service list` has the others.
const NAMES_SHOWN: usize = 3;

pub(super) fn next_steps(report: &Report) -> Vec<String> {
    let key = &report.key;
    if report.result == FollowResult::Finished(Outcome::Scheduled) {
        return vec!["next:".to_owned(), format!("  minijob runs {key}")];
    }
    let follow = if report.is_batch() { "" } else { "-f " };
    let commands =
        ["next:".to_owned(), format!("  minijob status {key}"), format!("  minijob logs {follow}{key}")];
    names(report).into_iter().chain(commands).collect()
}

/// Lists the names at which the other jobs of the namespace can connect.
fn names(report: &Report) -> Option<String> {
    let all = report.last.as_ref()?.groups.values().filter_map(|group| group.service_name.as_ref());
    let mut open = all.filter(|it| it.healthy > 0 && it.has_ports() && !it.private);
    let shown: Vec<String> = open.by_ref().take(NAMES_SHOWN).map(ServiceName::endpoint).collect();
    let more = match open.count() {
        0 => String::new(),
        omitted => format!(" and {omitted} more"),
    };
    (!shown.is_empty()).then(|| format!("{}: tasks reach it at {}{more}", report.key, shown.join(", ")))
}
