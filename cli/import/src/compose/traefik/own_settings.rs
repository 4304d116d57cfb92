//! Reads Traefik's own configuration, which a file shows only if it also runs Traefik.

use super::refusal::KEEP_TRAEFIK;
use crate::compose::project::Project;
use crate::compose::value::{Node, Span};

/// Finds a flag or a variable that contains both parts, which are spelled as in a flag and in lowercase.
fn find<'n>(root: &'n Node, section: &str, setting: &str) -> Option<&'n Node> {
    root.find_text(&|text| {
        let text = text.to_ascii_lowercase().replace('_', ".");
        text.split_whitespace().any(|word| word.contains(section) && word.contains(setting))
    })
}

/// Returns whether Traefik ignores the services without `traefik.enable=true`.
pub(super) fn requires_enable_label(root: &Node) -> bool {
    // For a variable, the node is its value.
    let setting =
        find(root, "", ".exposedbydefault").and_then(Node::text).unwrap_or_default().to_ascii_lowercase();
    setting == "false" || setting.contains("exposedbydefault=false")
}

/// Reports the settings that protect or change all routers.
pub(super) fn check(project: &mut Project<'_>, root: &Node, first_router: Span, has_plain_route: bool) {
    if let Some(node) = find(root, "entrypoints.", ".http.middlewares") {
        let hint = format!("list them in the `middlewares` label of each router; {KEEP_TRAEFIK}");
        project.error(node.at, "the middlewares of a Traefik entry point cannot be translated", hint);
    }
    if let Some(node) = find(root, "entrypoints.", ".http.tls.options") {
        let hint = format!("remove the setting if it requires no client certificates; {KEEP_TRAEFIK}");
        project.error(node.at, "the TLS options of a Traefik entry point cannot be translated", hint);
    }

    if let Some(node) = find(root, "providers.", ".constraints") {
        project.risk(
            node.at,
            "Traefik's constraints are ignored: every router of the file becomes a public route",
        );
    }
    if let Some(node) = find(root, "entrypoints.", ".http.redirections").filter(|_| has_plain_route) {
        let text = "the entry point's redirect is ignored: a router without `tls` on port 80 is served without encryption";
        project.risk(node.at, text);
    }

    let text = "Traefik labels become routes, which the nodes in `minijob ingress enable` serve; Traefik's own configuration, such as certificates and the middlewares of its entry points, does not apply";
    project.needs(first_router, "an ingress node", text);
}
