//! The lines that follow the success of a job.

use proto::view::ServiceName;

use super::report::{FollowResult, Report};
use crate::follow::Outcome;

/// The maximum number of service names to print. `minijob service list` shows all of them.
const NAMES_SHOWN: usize = 3;

pub(super) fn next_steps(report: &Report) -> Vec<String> {
    let key = &report.key;
    if report.result == FollowResult::Finished(Outcome::Scheduled) {
        return vec!["next:".to_owned(), format!("  minijob runs {key}")];
    }

    let follow_flag = if report.is_batch() { "" } else { "-f " };
    let commands =
        ["next:".to_owned(), format!("  minijob status {key}"), format!("  minijob logs {follow_flag}{key}")];
    service_names_line(report).into_iter().chain(commands).collect()
}

/// Lists the names at which the other jobs of the namespace can connect.
fn service_names_line(report: &Report) -> Option<String> {
    let status = report.last.as_ref()?;
    let names = status.groups.values().filter_map(|group| group.service_name.as_ref());
    let mut reachable = names.filter(|name| name.healthy > 0 && name.has_ports() && !name.private);
    let shown: Vec<String> = reachable.by_ref().take(NAMES_SHOWN).map(ServiceName::endpoint).collect();
    if shown.is_empty() {
        return None;
    }

    let more = match reachable.count() {
        0 => String::new(),
        omitted => format!(" and {omitted} more"),
    };
    Some(format!("{}: tasks reach it at {}{more}", report.key, shown.join(", ")))
}
