//! The lines that follow the success of a job.

use proto::view::ServiceName;

use super::report::{FollowResult, Report};
use crate::commands::ingress::status::describe;
use crate::follow::Outcome;
use crate::output::{Line, Tone};

/// The most service names in the output. `minijob service list` has the others.
const NAMES_SHOWN: usize = 3;

impl Report {
    /// Returns the URLs of a job that has succeeded, and the reasons why they do not work.
    pub fn route_lines(&self) -> Vec<Line> {
        let routes = || self.last.iter().filter(|_| self.error().is_none()).flat_map(|status| &status.routes);
        let mut problems: Vec<_> = routes().filter_map(|route| route.problem.as_ref()).collect();
        problems.dedup();
        let urls = routes().map(|route| Line::new(Tone::Plain, format!("{}: {}", self.key, describe(route))));
        urls.chain(problems.into_iter().map(|problem| Line::new(Tone::Warn, format!("warning: {problem}"))))
            .collect()
    }
}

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
