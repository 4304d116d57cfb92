//! `deploy.placement`: where a service may run.

use jobspec::yaml::quote;
use proto::model::{DEFAULT_WEIGHT, Placement, Spread};

use super::project::Project;
use super::value::{Node, Value};

/// What swarm calls the facts of a node, and what they are here.
const FACTS: [(&str, &str); 5] = [
    ("node.hostname", "node.hostname"),
    ("node.ip", "node.address"),
    ("node.platform.os", "node.os"),
    ("node.platform.arch", "node.arch"),
    ("node.id", "node.id"),
];

/// Reads `placement`.
pub(super) fn placement(project: &mut Project<'_>, node: &Node) -> Placement {
    project.known_keys(node, "`placement`", &["constraints", "preferences", "max_replicas_per_node"]);
    let mut placement = Placement::default();
    if let Some(Node { value: Value::List(items), .. }) = node.get("constraints") {
        for item in items {
            placement.constraints.extend(constraint(project, item));
        }
    }
    if let Some(Node { value: Value::List(items), .. }) = node.get("preferences") {
        placement.spread.extend(items.iter().filter_map(|item| spread(project, item)));
    }
    if let Some(node) = node.get("max_replicas_per_node") {
        match project.whole(node, "max_replicas_per_node", 0, i64::from(u32::MAX)) {
            Some(1) => placement.distinct = Some("node".to_owned()),
            Some(2..) => project.note(node.at, "`max_replicas_per_node` is left out: replicas go to different nodes first, and a node takes any number"),
            _ => {}
        }
    }
    placement
}

/// Returns the fact of a node that swarm means.
fn fact(project: &mut Project<'_>, node: &Node, name: &str) -> Option<String> {
    if let Some((_, fact)) = FACTS.iter().find(|(theirs, _)| *theirs == name) {
        return Some((*fact).to_owned());
    }
    let label = name.strip_prefix("node.labels.").or_else(|| name.strip_prefix("engine.labels."))?;
    let is_plain = !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let fact = if is_plain && !label.starts_with(|c: char| c.is_ascii_digit()) {
        format!("meta.{label}")
    } else {
        format!("meta[{}]", text(label))
    };
    let why = format!(
        "{} is `{fact}` here, which the agents of such nodes say: `minijob agent --meta {label}=...`",
        quote(name)
    );
    project.needs(node.at, format!("nodes with `meta` {label}"), why);
    Some(fact)
}

/// A text as expressions have it.
fn text(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

fn constraint(project: &mut Project<'_>, node: &Node) -> Option<String> {
    const WHAT: &str = "a condition such as `node.hostname == vm7`";
    let written = project.text(node, "constraints")?;
    let parts = written
        .split_once("==")
        .map(|parts| ("==", parts))
        .or_else(|| Some(("!=", written.split_once("!=")?)));
    let Some((operator, (name, value))) = parts else {
        return project.expected(node, "constraints", WHAT, "");
    };
    let (name, value) = (name.trim(), value.trim());
    if name == "node.role" {
        let text = format!(
            "{} is left out: servers have no part in where work goes, and any node may take it",
            quote(written)
        );
        project.note(node.at, text);
        return None;
    }
    match fact(project, node, name) {
        Some(fact) => Some(format!("{fact} {operator} {}", text(value))),
        None => {
            let hint = "`node.hostname`, `node.platform.os` and `node.labels.NAME` are";
            project.fault(node.at, format!("{} is nothing that is known of a node", quote(name)), hint);
            None
        }
    }
}

fn spread(project: &mut Project<'_>, node: &Node) -> Option<Spread> {
    let over = node.get("spread")?;
    let name = project.text(over, "spread")?;
    let Some(fact) = fact(project, over, name) else {
        let hint = "`node.labels.NAME` is";
        project.fault(over.at, format!("{} is nothing that is known of a node", quote(name)), hint);
        return None;
    };
    Some(Spread { over: fact, weight: DEFAULT_WEIGHT, targets: Default::default() })
}

#[cfg(test)]
mod tests {
    use super::super::testing::{converted, faults, task};

    fn placed(placement: &str) -> proto::model::Placement {
        task(&format!("services: {{web: {{image: nginx, deploy: {{placement: {placement}}}}}}}")).0.placement
    }

    #[test]
    fn conditions_of_swarm_become_expressions() {
        let placement = placed(
            "{constraints: [node.hostname == vm7, 'node.labels.zone != a\"b', node.labels.my-disk==ssd, node.role == manager], \
             preferences: [{spread: node.labels.rack}], max_replicas_per_node: 1}",
        );
        assert_eq!(
            placement.constraints,
            ["node.hostname == \"vm7\"", "meta.zone != \"a\\\"b\"", "meta[\"my-disk\"] == \"ssd\""]
        );
        assert_eq!(
            (placement.spread[0].over.as_str(), placement.distinct.as_deref()),
            ("meta.rack", Some("node"))
        );
    }

    #[test]
    fn what_is_needed_or_unknown_is_said() {
        let text =
            "services: {web: {image: nginx, deploy: {placement: {constraints: [node.labels.zone == a]}}}}";
        let needs: Vec<_> = converted(text).notes.into_iter().filter_map(|note| note.needs).collect();
        assert_eq!(needs, ["nodes with `meta` zone"]);
        let said =
            faults("services: {web: {image: nginx, deploy: {placement: {constraints: [colour == red, x]}}}}");
        assert!(
            said.contains("`colour` is nothing that is known") && said.contains("expected a condition"),
            "{said}"
        );
    }
}
