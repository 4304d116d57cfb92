//! Translates the TCP routers that forward a whole port.

use jobspec::yaml::quote;
use proto::model::Route;
use proto::model::route::parse_network;

use super::backend;
use super::entry_points::EntryPoints;
use super::labels::{Object, Objects, PORT_OPTION, Section, local_name};
use super::refusal::Refusal;
use crate::compose::converted::Service;

pub(super) const PUBLISH_INSTEAD: &str = "remove the router, and publish the port in `ports`";

/// Adds a route for each entry point of a router. `defined` has the TCP middlewares of the file.
pub(super) fn add_routes(
    (name, router): (&str, &Object),
    (section, defined): (&Section, &Objects),
    entry_points: &EntryPoints,
    service: &mut Service,
) -> Result<(), Refusal> {
    const KNOWN: [&str; 5] = ["rule", "entrypoints", "middlewares", "service", "priority"];
    let backend = backend::find(name, router, &section.services)?;

    let is_known = |option: &&String| {
        KNOWN.contains(&option.as_str()) || (*option == "tls" && router.get("tls") == Some("false"))
    };
    let of_backend = backend.into_iter().flat_map(|it| it.options.keys()).filter(|it| *it != PORT_OPTION);
    if let Some(option) = router.options.keys().filter(|it| !is_known(it)).chain(of_backend).next() {
        return Err(Refusal(format!("a TCP route has no equivalent of {}", quote(option)), PUBLISH_INSTEAD));
    }
    if !matches!(router.get("rule"), Some("HostSNI(`*`)" | "HostSNI(\"*\")")) {
        return Err(Refusal(
            "a TCP route cannot choose a service by its host name".to_owned(),
            PUBLISH_INSTEAD,
        ));
    }

    let port_of = |name: &str| entry_points.port(name).filter(|port| !matches!(port, 80 | 443));
    let ports: Option<Vec<u16>> = router.list("entrypoints").into_iter().map(port_of).collect();
    let Some(ports) = ports.filter(|ports| !ports.is_empty()) else {
        let reason = "its entry point has no known port other than 80 and 443".to_owned();
        return Err(Refusal(
            reason,
            "set `entrypoints` to the number of the public port, as in `entrypoints=2222`",
        ));
    };

    let target = backend::target_port(backend, service)?;
    for port in ports {
        let mut route = Route::new_tcp(port);
        for reference in router.list("middlewares") {
            apply_middleware(defined, reference, &mut route).ok_or_else(|| {
                let reason = format!("its middleware {} has no exact translation", quote(reference));
                Refusal(reason, "use one `ipallowlist`, and define it in this file")
            })?;
        }
        backend::attach(service, router.at, target, route)?;
    }
    Ok(())
}

fn apply_middleware(defined: &Objects, reference: &str, route: &mut Route) -> Option<()> {
    let middleware = defined.get(&local_name(reference))?;
    for option in middleware.options.keys() {
        let networks = middleware.list(option);
        let is_allow_list = matches!(option.as_str(), "ipallowlist.sourcerange" | "ipwhitelist.sourcerange");
        if !is_allow_list || networks.is_empty() || !route.allow_ips.is_empty() {
            return None;
        }
        route.allow_ips = networks.into_iter().map(parse_network).collect::<Option<_>>()?;
    }
    Some(())
}
