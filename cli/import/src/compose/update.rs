//! Converts `deploy.update_config` to the `update` policy of a group.

use std::time::Duration;

use proto::model::{Group, Healthcheck, OnCrash, Order, Update};

use super::keys;
use super::project::Project;
use super::value::{Node, Span};

/// A `healthcheck` can extend `healthy_deadline` to many minutes, which a service that crashes does not need.
const CRASH_DEADLINE: Duration = Duration::from_secs(60);

/// Returns the policy that is closest to `docker compose up`.
fn defaults() -> Update {
    Update {
        order: Some(Order::StopFirst),
        on_crash: OnCrash::Restart,
        crash_deadline: Some(CRASH_DEADLINE),
        ..Update::default()
    }
}

/// Returns the policy of a service without `update_config`. Swarm monitors a task for 5 seconds, and pauses a failed update.
fn defaults_of(project: &Project<'_>) -> Update {
    match project.is_stack() {
        true => Update { min_healthy_time: Duration::from_secs(5), auto_revert: Some(false), ..defaults() },
        false => defaults(),
    }
}

/// Reads `update_config`, and returns it with its position.
pub(super) fn update_config(project: &mut Project<'_>, deploy: &Node) -> Option<(Update, Span)> {
    let (key, config) = deploy.entry("update_config")?;
    keys::check(project, config, &keys::UPDATE_CONFIG, "`update_config`");
    let mut update = defaults_of(project);
    let max = jobspec::validate::ALLOCATIONS_PER_GROUP;
    if let Some(number) =
        config.get("parallelism").and_then(|node| project.integer(node, "parallelism", 0, max.into()))
    {
        // Zero means all replicas at once.
        update.max_parallel = if number == 0 { max } else { number as u32 };
    }
    if let Some(monitor) = config.get("monitor").and_then(|node| project.duration(node, "monitor")) {
        update.min_healthy_time = monitor;
    }
    let order = config.get("order").and_then(|node| match project.text(node, "order")? {
        "start-first" => Some(Order::StartFirst),
        "stop-first" => Some(Order::StopFirst),
        _ => project.expected(node, "order", "`start-first` or `stop-first`", ""),
    });
    update.order = order.or(update.order);
    update.auto_revert = config.get("failure_action").map_or(update.auto_revert, |node| {
        match project.text(node, "failure_action")? {
            "rollback" => Some(true),
            "pause" => Some(false),
            "continue" => {
                let text = "`failure_action: continue` is ignored: a failed deployment is rolled back";
                project.note(node.at, text);
                None
            }
            _ => project.expected(node, "failure_action", "`rollback`, `pause` or `continue`", ""),
        }
    });
    Some((update, key.at))
}

/// Sets the policy of a complete group. `configs` holds the `update_config` of each service that has one.
pub(super) fn apply(project: &mut Project<'_>, group: &mut Group, configs: Vec<(Update, Span)>) {
    let mut update = defaults_of(project);
    let containers = || group.tasks.values().filter_map(|task| task.container());
    let is_unique = group.reserved_ports().next().is_some() || group.single_copy_reason().is_some();
    for (config, at) in configs {
        if group.kind.is_batch() {
            project.note(at, "`update_config` is ignored: the service runs to completion");
        } else if group.tasks.len() > 1 {
            project
                .note(at, "`update_config` is ignored: services that share a network are updated together");
        } else if is_unique && config.order == Some(Order::StartFirst) {
            project.risk(at, "`order: start-first` is ignored: two containers cannot share a host port, a name or an address");
            update = Update { order: update.order, ..config };
        } else {
            update = config;
        }
    }
    if group.kind.is_batch() {
        return;
    }
    // Compose has no deadlines, so they must not expire before Docker reports a result.
    let checks: Duration = containers().filter_map(|it| it.healthcheck.as_ref()).map(time_to_unhealthy).sum();
    let needed = checks + update.min_healthy_time;
    if needed >= update.healthy_deadline {
        update.healthy_deadline += needed;
        update.progress_deadline += needed;
    }
    group.update = update;
}

/// Returns how long Docker may take to report a container as unhealthy, up to one year.
fn time_to_unhealthy(check: &Healthcheck) -> Duration {
    // Docker's default interval and timeout.
    const DEFAULT: Duration = Duration::from_secs(30);
    let attempt = check.interval.unwrap_or(DEFAULT) + check.timeout.unwrap_or(DEFAULT);
    let total = check.start_period.unwrap_or_default() + attempt * (check.retries.unwrap_or(3) + 1);
    total.min(Duration::from_hours(365 * 24))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{converted, error_text, task};
    use super::*;

    fn service(keys: &str) -> String {
        format!("services:\n  web: {{image: x, {keys}}}\n")
    }

    #[test]
    fn update_config_becomes_the_update_policy() {
        let config = "{order: start-first, parallelism: 2, monitor: 30s, failure_action: pause}";
        let expected = Update {
            order: Some(Order::StartFirst),
            max_parallel: 2,
            min_healthy_time: Duration::from_secs(30),
            auto_revert: Some(false),
            ..defaults()
        };
        assert_eq!(task(&service(&format!("deploy: {{update_config: {config}}}"))).0.update, expected);
        let slow = task(&service("deploy: {replicas: 3, update_config: {parallelism: 0, monitor: 1h}}")).0;
        assert!(slow.update.max_parallel >= slow.count);
        let patient = task(&service("healthcheck: {start_period: 10m, interval: 1m, retries: 20}")).0;
        assert!(patient.update.healthy_deadline > Duration::from_mins(30), "{:?}", patient.update);
        assert_eq!(patient.update.crash_deadline, Some(Duration::from_secs(60)));
        let invalid = error_text(&service("deploy: {update_config: {order: first}}"));
        assert!(invalid.contains("expected `start-first` or `stop-first`"), "{invalid}");
    }

    #[test]
    fn settings_without_an_equivalent_get_a_note() {
        let start_first = "update_config: {order: start-first}";
        for (text, expected) in [
            (service("deploy: {update_config: {delay: 5s}}"), "`delay` is ignored"),
            (service("deploy: {update_config: {failure_action: continue}}"), "continue` is ignored"),
            (service(&format!("ports: ['80:80'], deploy: {{mode: global, {start_first}}}")), "a host port"),
            (service(&format!("container_name: web, deploy: {{{start_first}}}")), "a name"),
            (service(&format!("deploy: {{mode: replicated-job, {start_first}}}")), "runs to completion"),
            (
                service(&format!("deploy: {{{start_first}}}"))
                    + "  db: {image: y, network_mode: 'service:web'}\n",
                "updated together",
            ),
        ] {
            let converted = converted(&text);
            assert!(converted.notes.iter().any(|note| note.text.contains(expected)), "{:?}", converted.notes);
            let jobs = converted.jobs.expect("valid");
            assert!(
                jobs[0].groups.values().all(|group| group.kind.is_batch() || group.update == defaults()),
                "{text}"
            );
        }
    }
}
