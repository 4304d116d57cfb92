//! Groups the Traefik labels of a service by the router, service or middleware that they define.

use std::collections::BTreeMap;

use jobspec::yaml::quote;

use super::refusal::KEEP_TRAEFIK;
use crate::compose::project::Project;
use crate::compose::value::{Node, Span};

pub(super) const PORT_OPTION: &str = "loadbalancer.server.port";

/// A router, a Traefik service or a middleware.
#[derive(Clone)]
pub(super) struct Object {
    /// The position of its first label.
    pub at: Span,
    /// The values by the rest of the label's key in lowercase, such as `tls.certresolver`.
    pub options: BTreeMap<String, String>,
}

/// Objects by their name in lowercase.
pub(super) type Objects = BTreeMap<String, Object>;

#[derive(Default)]
pub(super) struct Labels {
    pub routers: Objects,
    pub services: Objects,
    pub middlewares: Objects,
}

impl Object {
    pub fn get(&self, option: &str) -> Option<&str> {
        self.options.get(option).map(String::as_str)
    }

    /// Returns the entries of a comma-separated option.
    pub fn list(&self, option: &str) -> Vec<&str> {
        self.get(option).unwrap_or_default().split(',').map(str::trim).filter(|it| !it.is_empty()).collect()
    }
}

/// Returns the key in [`Objects`] for a reference such as `auth@docker`. An object of another provider matches no key.
pub(super) fn local_name(reference: &str) -> String {
    reference.trim_end_matches("@docker").trim_end_matches("@swarm").to_ascii_lowercase()
}

/// Reads `deploy.labels`, and with `--traefik-routes` also `labels`.
pub(super) fn read(project: &mut Project<'_>, service: &Node) -> Labels {
    let mut all = traefik_labels(Some(service));
    if !project.options.traefik_routes
        && let Some((at, _)) = std::mem::take(&mut all).into_values().min()
    {
        project.note(at, "Traefik labels outside `deploy` become routes only with `--traefik-routes`");
    }
    all.extend(traefik_labels(service.get("deploy")));
    let mut labels = Labels::default();
    if all.get("enable").is_some_and(|(_, value)| !is_true(value)) {
        return labels;
    }
    for (key, (at, value)) in all {
        let (objects, name, option, value) = match key.splitn(4, '.').collect::<Vec<_>>()[..] {
            ["http", "routers", name, option] => (&mut labels.routers, name, option, value),
            ["http", "services", name, option] => (&mut labels.services, name, option, value),
            ["http", "middlewares", name, option] => (&mut labels.middlewares, name, option, value),
            // Traefik 1 has one router and one service.
            ["frontend", "rule"] => (&mut labels.routers, "frontend", "rule", upgrade_rule(&value)),
            ["frontend", "entrypoints"] => (&mut labels.routers, "frontend", "entrypoints", value),
            ["port"] => (&mut labels.services, "backend", PORT_OPTION, value),
            ["enable" | "backend"] | ["docker" | "swarm", _] => continue,
            ["constraint-label" | "tags"] => {
                project
                    .note(at, format!("`traefik.{key}` is ignored: every ingress node serves every route"));
                continue;
            }
            ["tcp" | "udp", .., option] => {
                if matches!(option, "rule" | "entrypoints") {
                    project.note(at, "TCP and UDP routers are ignored: publish the port in `ports` instead");
                }
                continue;
            }
            _ => {
                let message =
                    format!("the label {} cannot be translated to a route", quote(&format!("traefik.{key}")));
                let hint = format!("remove the label if the route is safe without it; {KEEP_TRAEFIK}");
                project.error(at, message, hint);
                continue;
            }
        };
        let object = objects.entry(name.to_owned()).or_insert(Object { at, options: BTreeMap::new() });
        object.at = object.at.min(at);
        object.options.insert(option.to_owned(), value);
    }
    labels
}

pub(super) fn is_true(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "true" | "t" | "1")
}

/// Returns the labels by their key in lowercase, without `traefik.`.
fn traefik_labels(holder: Option<&Node>) -> BTreeMap<String, (Span, String)> {
    let entries = holder.and_then(|it| it.get("labels")).map(Node::entries).unwrap_or_default();
    let labels = entries.iter().filter_map(|(key, value)| {
        let name = key.text.trim().to_ascii_lowercase().strip_prefix("traefik.")?.to_owned();
        Some((name, (key.at, value.text().unwrap_or_default().trim().to_owned())))
    });
    labels.collect()
}

/// Converts a rule of Traefik 1, such as `Host:a,b;PathPrefix:/api`, to the current syntax.
fn upgrade_rule(rule: &str) -> String {
    let matcher = |text: &str| {
        let (name, arguments) = text.split_once(':').unwrap_or((text, ""));
        format!("{name}(`{}`)", arguments.replace(',', "`, `"))
    };
    rule.replace(' ', "").split_terminator(';').map(matcher).collect::<Vec<_>>().join(" && ")
}
