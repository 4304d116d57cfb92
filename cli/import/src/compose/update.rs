//! Converts `deploy.update_config` to the `update` policy of a group.

use proto::model::{Group, Order, Update};

use super::keys;
use super::project::Project;
use super::value::{Node, Span};

/// Reads `update_config`, and returns it with its position. Omitted keys keep minijob's defaults.
pub(super) fn update_config(project: &mut Project<'_>, deploy: &Node) -> Option<(Update, Span)> {
    let (at, config) = (deploy.entry("update_config")?.0.at, deploy.get("update_config")?);
    keys::check_update_config(project, config);
    let mut update = Update::default();
    let max = jobspec::validate::ALLOCATIONS_PER_GROUP;
    if let Some(number) =
        config.get("parallelism").and_then(|node| project.integer(node, "parallelism", 0, max.into()))
    {
        // Zero means all replicas at once.
        update.max_parallel = if number == 0 { max } else { number as u32 };
    }
    if let Some(monitor) = config.get("monitor").and_then(|node| project.duration(node, "monitor")) {
        update.min_healthy_time = monitor;
        // Compose has no deadlines, and minijob's must exceed `min_healthy_time`.
        if monitor >= update.healthy_deadline {
            update.healthy_deadline += monitor;
            update.progress_deadline += monitor;
        }
    }
    update.order = config.get("order").and_then(|node| match project.text(node, "order")? {
        "start-first" => Some(Order::StartFirst),
        "stop-first" => Some(Order::StopFirst),
        _ => project.expected(node, "order", "`start-first` or `stop-first`", ""),
    });
    update.auto_revert =
        config.get("failure_action").and_then(|node| match project.text(node, "failure_action")? {
            "rollback" => Some(true),
            "pause" => Some(false),
            "continue" => {
                project.note(
                    node.at,
                    "`failure_action: continue` is ignored: a failed deployment is rolled back",
                );
                None
            }
            _ => project.expected(node, "failure_action", "`rollback`, `pause` or `continue`", ""),
        });
    Some((update, at))
}

/// Applies the policy of a service to its group, whose ports are known.
pub(super) fn apply(
    project: &mut Project<'_>,
    group: &mut Group,
    (update, at): (Update, Span),
    is_alone: bool,
) {
    if group.kind.is_batch() {
        return project.note(at, "`update_config` is ignored: the service runs to completion");
    }
    // A policy such as `start-first` could be unsafe for the other services, for example for a database.
    if !is_alone {
        return project.note(
            at,
            "`update_config` is ignored: the service is updated together with the others in its group",
        );
    }
    group.update = update;
    // Swarm's routing mesh lets two replicas on a node share a published port.
    let has_static_port = group.ports.values().any(|port| port.number.is_some());
    if group.update.order.take_if(|order| *order == Order::StartFirst && has_static_port).is_some() {
        project.note(at, "`order: start-first` is ignored: two replicas cannot share a host port, so minijob selects the order");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
            ..Update::default()
        };
        assert_eq!(task(&service(&format!("deploy: {{update_config: {config}}}"))).0.update, expected);
        let slow = task(&service("deploy: {replicas: 3, update_config: {parallelism: 0, monitor: 1h}}")).0;
        assert!(slow.update.max_parallel >= slow.count);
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
            (service(&format!("deploy: {{mode: replicated-job, {start_first}}}")), "runs to completion"),
            (
                service(&format!("deploy: {{{start_first}}}")) + "  db: {image: y}\n",
                "together with the others",
            ),
        ] {
            let converted = converted(&text);
            assert!(converted.notes.iter().any(|note| note.text.contains(expected)), "{:?}", converted.notes);
            let jobs = converted.jobs.expect("valid");
            assert!(jobs[0].groups.values().all(|group| group.update == Update::default()), "{text}");
        }
    }
}
