//! Translates Swarm's Go templates, such as `{{.Node.Hostname}}`, to text and to placeholders that the agent replaces.

use std::collections::BTreeMap;

use jobspec::yaml::quote;

use crate::compose::converted::Service;
use crate::compose::project::Project;
use crate::compose::swarm::STACK_LABEL;
use crate::compose::value::{Node, Span};
use crate::escape_interpolation;

/// The values that the templates of one service can use.
pub(super) struct Context {
    /// `STACK_SERVICE`.
    name: String,
    labels: BTreeMap<String, String>,
    /// The placeholder for the slot. A global service has the node in its place.
    slot: &'static str,
}

impl Context {
    pub fn new(project: &mut Project<'_>, node: &Node, service: &Service) -> Self {
        let mut labels = node.get("deploy").map(|it| project.string_map(it, "labels")).unwrap_or_default();
        labels.insert(STACK_LABEL.to_owned(), project.info.name.clone());
        let image = service.task.container().map(|it| it.image.clone());
        labels.extend(image.map(|image| ("com.docker.stack.image".to_owned(), image)));
        let slot = if service.replicas.is_some() { "${alloc.number}" } else { "${node.name}" };
        Self { name: format!("{}_{}", project.info.name, service.name), labels, slot }
    }

    /// Replaces the templates in a value. Records an error for each one that has no translation.
    pub fn translate(&self, project: &mut Project<'_>, at: Span, mut text: &str) -> String {
        let mut translated = String::new();
        while let Some((before, rest)) = text.split_once("{{")
            && let Some((action, after)) = rest.split_once("}}")
        {
            let shown = quote(&format!("{{{{{action}}}}}"));
            if matches!(action.trim(), ".Node.ID" | ".Service.ID") {
                project.note(at, format!("{shown} becomes a name, because there are no Swarm IDs"));
            }
            translated.push_str(before);
            match self.value(action.trim()) {
                Some(value) => translated.push_str(&value),
                None => {
                    let hint = "use a plain field such as `{{.Node.Hostname}}`, `{{.Service.Name}}` or `{{.Task.Slot}}`";
                    project.error(at, format!("the template {shown} is not supported"), hint);
                }
            }
            text = after;
        }
        translated + text
    }

    fn value(&self, action: &str) -> Option<String> {
        let label = |key: &str| escape_interpolation(self.labels.get(key).map_or("", String::as_str));
        Some(match action.split_whitespace().collect::<Vec<_>>()[..] {
            [".Node.Hostname"] => "${attr.hostname}".to_owned(),
            [".Node.ID"] => "${node.name}".to_owned(),
            [".Node.Platform.OS"] => "${attr.os}".to_owned(),
            [".Node.Platform.Architecture"] => "${attr.arch}".to_owned(),
            [".Service.Name" | ".Service.ID"] => self.name.clone(),
            [".Task.ID"] => "${alloc.id}".to_owned(),
            [".Task.Slot"] => self.slot.to_owned(),
            [".Task.Name"] => format!("{}.{}.${{alloc.id}}", self.name, self.slot),
            ["index", ".Service.Labels", key] => label(key.strip_prefix('"')?.strip_suffix('"')?),
            _ => return None,
        })
    }
}
