//! Groups the Traefik labels of a service by the router, service or middleware that they define.

use std::collections::BTreeMap;

use jobspec::yaml::quote;

use super::first_version;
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

/// The position and the value of each label, by its key in lowercase and without `traefik.`.
type RawLabels = BTreeMap<String, (Span, String)>;

/// The objects of one protocol.
#[derive(Default)]
pub(super) struct Section {
    pub routers: Objects,
    pub services: Objects,
    pub middlewares: Objects,
}

#[derive(Default)]
pub(super) struct Labels {
    pub http: Section,
    pub tcp: Section,
    pub udp: Section,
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
pub(super) fn read(project: &mut Project<'_>, name: &str, service: &Node, requires_enable: bool) -> Labels {
    let mut all = traefik_labels(Some(service));
    if !project.options.traefik_routes
        && let Some((at, _)) = std::mem::take(&mut all).into_values().min()
    {
        project.risk(at, "Traefik labels outside `deploy` become routes only with `--traefik-routes`");
    }
    all.extend(traefik_labels(service.get("deploy")));
    let mut labels = Labels::default();
    if !is_enabled(project, &all, requires_enable) {
        return labels;
    }
    check_routers(project, &all);

    first_version::apply_defaults(&mut all);
    for (key, (at, value)) in all {
        let upgraded = first_version::upgrade(&key, &value);
        let is_upgraded = upgraded.is_some();
        for (key, value) in upgraded.unwrap_or_else(|| vec![(key, value)]) {
            // Traefik 1 has one name for the router of every service, but middlewares are shared by the whole file.
            let scope = is_upgraded.then_some(name);
            add(project, &mut labels, (at, &key, value), scope);
        }
    }

    // A label that is left over from Traefik 1 must not make the service of a newer router ambiguous.
    if labels.http.services.len() > 1 && !labels.http.routers.contains_key(first_version::DEFAULT_SEGMENT) {
        labels.http.services.remove(first_version::DEFAULT_SEGMENT);
    }
    labels
}

fn is_enabled(project: &mut Project<'_>, all: &RawLabels, requires_enable: bool) -> bool {
    if let Some((_, value)) = all.get("enable") {
        return is_true(value);
    }

    if let Some((_, (at, _))) = all.iter().find(|(key, _)| key.ends_with(".rule")) {
        let text = if requires_enable {
            "as in Traefik with `exposedByDefault=false`, the service gets no route without `traefik.enable=true`"
        } else {
            "the router becomes a public route, although Traefik may ignore it; set `traefik.enable` to `true` or `false`"
        };
        project.risk(*at, text);
    }
    !requires_enable
}

fn check_routers(project: &mut Project<'_>, all: &RawLabels) {
    let find = |part: &str| all.iter().find(|(key, _)| key.contains(part)).map(|(_, (at, _))| *at);
    let of_first_version =
        all.iter().find(|(key, _)| key.ends_with("frontend.rule") && !key.contains(".routers."));

    // Each version ignores the other's router, which may lack the access rules.
    if let Some((_, (at, _))) = of_first_version.filter(|_| find("http.routers.").is_some()) {
        let hint = format!("remove the labels of the version that you do not run; {KEEP_TRAEFIK}");
        project.error(*at, "the service has routers for Traefik 1 and for a later version", hint);
    }

    let has_other_use =
        [".rule", "http.services.", ".middlewares."].into_iter().any(|part| find(part).is_some());
    if let Some(at) = find("enable").or(find(".services.")).filter(|_| !has_other_use) {
        project.risk(at, "the service gets no route, because its labels have no router with a `Host` rule");
    }
}

/// Adds a label to its object. `scope` is the service of a label that was upgraded from Traefik 1.
fn add(
    project: &mut Project<'_>,
    labels: &mut Labels,
    (at, key, value): (Span, &str, String),
    scope: Option<&str>,
) {
    let [protocol, kind, name, option] = key.splitn(4, '.').collect::<Vec<_>>()[..] else {
        return report_other(project, at, key, &value);
    };
    let section = match protocol {
        "http" => &mut labels.http,
        "tcp" => &mut labels.tcp,
        "udp" => &mut labels.udp,
        _ => return report_other(project, at, key, &value),
    };
    let scoped =
        |name: &str| scope.map_or_else(|| name.to_owned(), |it| format!("{it}-{name}").to_ascii_lowercase());
    let (objects, name) = match kind {
        "routers" => (&mut section.routers, name.to_owned()),
        "services" => (&mut section.services, name.to_owned()),
        "middlewares" => (&mut section.middlewares, scoped(name)),
        _ => return report_other(project, at, key, &value),
    };

    let object = objects.entry(name).or_insert(Object { at, options: BTreeMap::new() });
    object.at = object.at.min(at);
    if scope.is_none() || option != "middlewares" {
        object.options.insert(option.to_owned(), value);
    } else if !object.list(option).contains(&scoped(&value).as_str()) {
        object.options.entry(option.to_owned()).or_default().push_str(&format!("{},", scoped(&value)));
    }
}

/// Reports a label that defines no router, service or middleware.
fn report_other(project: &mut Project<'_>, at: Span, key: &str, value: &str) {
    const SETTINGS: [&str; 11] = [
        "http",
        "tcp",
        "udp",
        "tls",
        "routers",
        "middlewares",
        "frontend",
        "backend",
        "redirect",
        "weight",
        "domain",
    ];
    let shown = quote(&format!("traefik.{key}"));
    if matches!(key.split('.').collect::<Vec<_>>()[..], ["enable"] | ["docker" | "swarm", _]) {
        return;
    }

    if key.split('.').any(|part| SETTINGS.contains(&part)) {
        let hint = format!("remove the label if the route is safe without it; {KEEP_TRAEFIK}");
        return project.error(at, format!("the label {shown} cannot be translated to a route"), hint);
    }

    // Traefik reads any other label only in a constraint, which may select an instance that is not public.
    let text = format!("{shown} is ignored: every ingress node serves every route");
    if matches!(value, "public" | "traefik-public") || (key.ends_with(".public") && is_true(value)) {
        project.note(at, text);
    } else {
        project.risk(at, text + ", so a private service needs `ipallowlist`");
    }
}

pub(super) fn is_true(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "true" | "t" | "1")
}

fn traefik_labels(holder: Option<&Node>) -> RawLabels {
    let entries = holder.and_then(|it| it.get("labels")).map(Node::entries).unwrap_or_default();
    let labels = entries.iter().filter_map(|(key, value)| {
        let name = key.text.trim().to_ascii_lowercase().strip_prefix("traefik.")?.to_owned();
        Some((name, (key.at, value.text().unwrap_or_default().trim().to_owned())))
    });
    labels.collect()
}
