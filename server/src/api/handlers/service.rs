//! Sets extra tags and metadata on a running task's service. The agent stores them with the task.

use proto::error::{Error, Kind};
use proto::ids::RequestId;
use proto::model::Addition;
use proto::view::ServiceView;
use proto::wire::v1::{self, ask};
use server_core::state::{Alloc, State};

use super::signal::SIGNAL_TIMEOUT;
use super::signal::running_task;
use super::{Caller, Capability, TaskQuery, logs, resolve};
use crate::cluster::Cluster;
use crate::sessions::{AgentRequest, Hub};

/// Replaces what a running task has added to a service, by the name that registries show; empty: the only one of its allocation. Nothing: it adds
/// nothing any more. The same again changes nothing.
///
/// # Errors
/// Forbidden; invalid for what registries do not take; those of looking it up; `not_leader`; `unavailable` when the node is not connected or does
/// not answer within 5 s.
pub async fn set_service(
    cluster: &Cluster,
    hub: &Hub,
    caller: &Caller,
    request: RequestId,
    query: &TaskQuery,
    service: &str,
    addition: Addition,
) -> Result<ServiceView, Error> {
    caller.need(Capability::Submit)?;
    if let Some(fault) = addition.fault() {
        return Err(Error::new(Kind::Invalid, fault));
    }
    logs::leads(cluster, "tasks are reached")?;
    let state = cluster.snapshot();
    let alloc = resolve::running_alloc(&state, caller, &query.namespace, &query.alloc)?;
    let (name, task) = offered(&state, alloc, service)?;
    let to = running_task(&state, caller, &TaskQuery { task, ..query.clone() })?;
    let Addition { tags, meta } = addition.clone();
    let order = v1::SetService { task: to.task.clone(), service: name.clone(), tags, meta };
    let question = AgentRequest { alloc: to.alloc, request, kind: ask::Kind::SetService(order) };
    hub.ask(to.node, &question, SIGNAL_TIMEOUT).await?;
    let Addition { tags, meta } = addition;
    Ok(ServiceView { alloc: to.alloc, task: to.task, service: name, tags, meta })
}

/// Returns the service of an allocation that is meant, and the task that offers it.
fn offered(state: &State, alloc: &Alloc, asked: &str) -> Result<(String, String), Error> {
    let version = state.jobs.get(&alloc.job).and_then(|record| record.version(alloc.version));
    let group = version.and_then(|version| version.job.groups.get(&*alloc.group));
    let services = group.into_iter().flat_map(|group| {
        let name = |service| group.service_name(&alloc.job.name, service);
        group.services.iter().map(move |service| (name(service), service.task.clone()))
    });
    let mut services: Vec<(String, String)> = services.collect();
    services.sort_unstable();
    let listed = || {
        let names: Vec<&str> = services.iter().map(|(name, _)| name.as_str()).collect();
        format!("it has {}", names.join(", "))
    };
    let found = services.iter().find(|(name, _)| name == asked);
    match (asked, services.as_slice()) {
        (_, []) => {
            let error = Error::new(Kind::Refused, format!("{} offers no service", alloc.name()));
            Err(error.hint("`services: [{port: http}]` of its job file makes one"))
        }
        ("", [one]) => Ok(one.clone()),
        ("", _) => {
            let error = Error::new(Kind::Invalid, format!("{} has several services: name one", alloc.name()));
            Err(error.hint(listed()))
        }
        (asked, _) => found.cloned().ok_or_else(|| {
            let error = Error::new(Kind::NotFound, format!("{} has no service `{asked}`", alloc.name()));
            error.hint(listed())
        }),
    }
}

#[cfg(test)]
mod tests {
    use proto::model::{Port, Service};

    use super::*;
    use crate::testing::{World, job};

    /// What is said of a service of an allocation of `web`, whose group has services at these ports.
    fn meant(ports: &[&str], asked: &str) -> Result<(String, String), Error> {
        let mut world = World::new(1);
        let mut web = job("web", 1);
        let group = web.groups.get_mut("web").expect("it");
        for port in ports {
            group.ports.insert((*port).to_owned(), Port::DYNAMIC);
            group.services.push(Service { port: Some((*port).to_owned()), ..Service::of("web") });
        }
        world.put(&web);
        let id = world.place("web", 0, 1);
        offered(&world.state, world.state.allocs.get(id).expect("placed"), asked)
    }

    #[test]
    fn the_only_service_needs_no_name_and_several_are_named_as_registries_show_them() {
        assert_eq!(meant(&["http"], ""), Ok(("web".into(), "web".into())));
        assert_eq!(meant(&["http", "admin"], "web-admin"), Ok(("web-admin".into(), "web".into())));
        let error = meant(&["http", "admin"], "").expect_err("several");
        assert_eq!((error.kind, error.hint.as_str()), (Kind::Invalid, "it has web-admin, web-http"));
    }

    #[test]
    fn a_service_that_is_not_there_is_refused_with_those_that_are() {
        let error = meant(&["http"], "wbe").expect_err("there is none");
        assert_eq!((error.kind, error.hint.as_str()), (Kind::NotFound, "it has web"));
        assert_eq!(meant(&[], "").expect_err("there is none").kind, Kind::Refused);
    }
}
