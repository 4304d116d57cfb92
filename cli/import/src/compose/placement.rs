//! Converts `deploy.placement`.

use jobspec::yaml::quote;
use proto::model::{DEFAULT_WEIGHT, Placement, Spread};

use super::project::Project;
use super::value::{Node, Value};

/// Swarm's node attributes and their minijob equivalents.
const ATTRIBUTES: [(&str, &str); 5] = [
    ("node.hostname", "node.hostname"),
    ("node.ip", "node.address"),
    ("node.platform.os", "node.os"),
    ("node.platform.arch", "node.arch"),
    ("node.id", "node.id"),
];

pub(super) fn placement(project: &mut Project<'_>, node: &Node) -> Placement {
    project.check_keys(node, "`placement`", &["constraints", "preferences", "max_replicas_per_node"]);
    let mut placement = Placement::default();
    if let Some(Node { value: Value::List(items), .. }) = node.get("constraints") {
        placement.constraints.extend(items.iter().filter_map(|item| constraint(project, item)));
    }
    if let Some(Node { value: Value::List(items), .. }) = node.get("preferences") {
        placement.spread.extend(items.iter().filter_map(|item| spread(project, item)));
    }
    if let Some(node) = node.get("max_replicas_per_node") {
        match project.integer(node, "max_replicas_per_node", 0, i64::from(u32::MAX)) {
            Some(1) => placement.distinct = Some("node".to_owned()),
            Some(2..) => project.note(node.at, "`max_replicas_per_node` above 1 is ignored: replicas prefer different nodes, but there is no limit per node"),
            _ => {}
        }
    }
    placement
}

/// Translates a Swarm node attribute or label to a minijob expression. `hint` follows the note for an unknown one.
fn node_attribute(project: &mut Project<'_>, node: &Node, name: &str, hint: &str) -> Option<String> {
    if let Some((_, attribute)) = ATTRIBUTES.iter().find(|(swarm_name, _)| *swarm_name == name) {
        return Some((*attribute).to_owned());
    }
    let Some(label) = name.strip_prefix("node.labels.").or_else(|| name.strip_prefix("engine.labels."))
    else {
        project.risk(node.at, format!("the unknown node attribute {} is ignored: {hint}", quote(name)));
        return None;
    };
    let is_plain = !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let attribute = if is_plain && !label.starts_with(|c: char| c.is_ascii_digit()) {
        format!("meta.{label}")
    } else {
        format!("meta[{}]", string_literal(label))
    };
    let reason = format!(
        "{} becomes `{attribute}`; set it on the matching nodes with `minijob agent --meta {label}=...`",
        quote(name)
    );
    project.needs(node.at, format!("nodes with `meta` {label}"), reason);
    Some(attribute)
}

/// Formats a string literal for a constraint expression.
fn string_literal(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

fn constraint(project: &mut Project<'_>, node: &Node) -> Option<String> {
    const EXPECTED: &str = "a condition such as `node.hostname == vm7`";
    let raw = project.text(node, "constraints")?;
    let parts =
        raw.split_once("==").map(|parts| ("==", parts)).or_else(|| Some(("!=", raw.split_once("!=")?)));
    let Some((operator, (name, value))) = parts else {
        return project.expected(node, "constraints", EXPECTED, "");
    };
    let (name, value) = (name.trim(), value.trim());
    if project.is_stack() && (name == "node.id" || (name == "node.ip" && value.contains('/'))) {
        let message = format!(
            "{} cannot be translated: nodes have no Swarm IDs, and addresses must match exactly",
            quote(raw)
        );
        project.error(node.at, message, "use `node.hostname` or `node.labels.NAME`");
    }
    if name == "node.role" && project.is_stack() {
        if !["manager", "worker"].iter().any(|role| value.eq_ignore_ascii_case(role)) {
            return project.reject(
                node.at,
                format!("{} is not a role", quote(value)),
                "use `manager` or `worker`",
            );
        }
        let text = "a node matches both values of `node.role` unless its agent has `--meta swarm_role=manager` or `--meta swarm_role=worker`";
        project.note(node.at, text);
        let wants_manager = value.eq_ignore_ascii_case("manager") == (operator == "==");
        let excluded = if wants_manager { "worker" } else { "manager" };
        return Some(format!("meta.swarm_role != \"{excluded}\""));
    }
    if name == "node.role" {
        let text = format!("{} is ignored: nodes have no roles, so any node can run the service", quote(raw));
        project.note(node.at, text);
        return None;
    }
    if project.is_stack() && value.contains(char::is_uppercase) {
        let text = format!("unlike in Swarm, the comparison with {} is case-sensitive", quote(value));
        project.note(node.at, text);
    }
    let hint = "use `node.hostname`, `node.platform.os` or `node.labels.NAME`";
    let attribute = node_attribute(project, node, name, hint)?;
    Some(format!("{attribute} {operator} {}", string_literal(value)))
}

fn spread(project: &mut Project<'_>, node: &Node) -> Option<Spread> {
    let key = node.get("spread")?;
    let name = project.text(key, "spread")?;
    if !project.options.spread {
        project.note(key.at, "`spread` is ignored: the project runs on one node unless you pass `--spread`");
        return None;
    }
    let attribute = node_attribute(project, key, name, "use `node.labels.NAME`")?;
    Some(Spread { over: attribute, weight: DEFAULT_WEIGHT, targets: Default::default() })
}

#[cfg(test)]
mod tests {
    use super::super::Options;
    use super::super::testing::{convert_with, converted, error_text, task};

    fn convert_placement(placement: &str) -> proto::model::Placement {
        task(&format!("services: {{web: {{image: nginx, deploy: {{placement: {placement}}}}}}}")).0.placement
    }

    #[test]
    fn swarm_constraints_become_expressions() {
        let placement = convert_placement(
            "{constraints: [node.hostname == vm7, 'node.labels.zone != a\"b', node.labels.my-disk==ssd, node.role == manager], \
             preferences: [{spread: node.labels.rack}], max_replicas_per_node: 1}",
        );
        assert_eq!(
            placement.constraints,
            ["node.hostname == \"vm7\"", "meta.zone != \"a\\\"b\"", "meta[\"my-disk\"] == \"ssd\""]
        );
        assert_eq!((placement.spread.len(), placement.distinct.as_deref()), (0, Some("node")));
    }

    #[test]
    fn preferences_need_the_spread_option() {
        let text =
            "services: {web: {image: x, deploy: {placement: {preferences: [{spread: node.labels.rack}]}}}}";
        assert!(converted(text).notes.iter().any(|note| note.differs && note.text.contains("`--spread`")));
        let jobs = convert_with(text, &[], &Options { spread: true, ..Options::default() }).jobs;
        assert_eq!(jobs.expect("valid")[0].groups["web"].placement.spread[0].over, "meta.rack");
    }

    #[test]
    fn required_labels_and_unknown_attributes_are_reported() {
        let text =
            "services: {web: {image: nginx, deploy: {placement: {constraints: [node.labels.zone == a]}}}}";
        let needs: Vec<_> = converted(text).notes.into_iter().filter_map(|note| note.needs).collect();
        assert_eq!(needs, ["nodes with `meta` zone"]);
        let text = "services: {web: {image: nginx, deploy: {placement: {constraints: [colour == red, x]}}}}";
        assert!(converted(text).notes[1].text.contains("unknown node attribute `colour`"));
        assert!(error_text(text).contains("expected a condition"));
    }
}
