//! Describes why Traefik labels cannot be translated.

pub(super) const KEEP_TRAEFIK: &str = "to keep using Traefik for this file, pass `--traefik-consul`";

/// The reason why a router cannot become a route, and the remedy.
pub(super) struct Refusal(pub String, pub &'static str);
