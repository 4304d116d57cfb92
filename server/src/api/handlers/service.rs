//! Sets extra tags and metadata on a running task's service. The agent stores them with the task. Also lists
//! the names of groups, and the services for Prometheus HTTP service discovery.

use proto::api::jobs::{ListScrapeTargets, ListServiceNames, SetService};
use proto::error::Error;
use proto::model::ServiceOverlay;
use proto::view::{ScrapeGroup, ServiceNameList, ServiceView};
use proto::wire::v1::{self, agent_request};
use server_core::state::{Alloc, State};

use super::signal::running_task;
use super::{Call, Handler, TaskQuery, logs, resolve};
use crate::api::views;

/// Replaces the overlay of a running task's service. `service` is the registered name, and may be empty if
/// the allocation has only one service. An empty overlay removes all added tags and metadata. The call is
/// idempotent.
///
/// # Errors
/// `invalid` if the overlay exceeds the limits of registries, `not_leader`, or `unavailable` if the node is
/// not connected or does not respond within 5 s.
impl Handler for SetService {
    async fn handle(self, call @ Call { cluster, caller, .. }: Call<'_>) -> Result<ServiceView, Error> {
        let overlay = ServiceOverlay { tags: self.tags, meta: self.meta };
        if let Some(problem) = overlay.error() {
            return Err(Error::invalid(problem));
        }
        logs::require_leader(cluster, "task operations")?;
        let state = cluster.snapshot();
        let alloc = resolve::running_alloc(&state, caller, &self.namespace, &self.id)?;
        let (name, task) = find_service(&state, alloc, &self.service)?;
        let target =
            running_task(&state, caller, &TaskQuery { namespace: self.namespace, alloc: self.id, task })?;
        cluster.audit(caller, "service set", target.describe(&state, &format!("service {name}"))).await?;
        let ServiceOverlay { tags, meta } = overlay.clone();
        let payload = v1::SetService { task: target.task.clone(), service: name.clone(), tags, meta };
        target.send(call, agent_request::Kind::SetService(payload)).await?;
        let ServiceOverlay { tags, meta } = overlay;
        Ok(ServiceView { alloc: target.alloc, task: target.task, service: name, tags, meta })
    }
}

/// Without a job, an empty namespace means all that the caller may access.
///
/// # Errors
/// `not_found` for an unknown job.
impl Handler for ListServiceNames {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<ServiceNameList, Error> {
        let state = cluster.snapshot();
        if self.job.is_empty() {
            return Ok(views::service_names(&state, caller.listed(&self.namespace)?, false));
        }
        let key = caller.job_key(&self.namespace, &self.job)?;
        resolve::job(&state, caller, &key)?;
        Ok(views::service_names(&state, |job| *job == key, true))
    }
}

/// Lists the running services that expose metrics. An empty namespace means all that the caller may access.
impl Handler for ListScrapeTargets {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<Vec<ScrapeGroup>, Error> {
        Ok(views::targets(&cluster.snapshot(), caller.listed(&self.namespace)?))
    }
}

/// Resolves a service of an allocation. Returns its registered name and its task.
fn find_service(state: &State, alloc: &Alloc, requested: &str) -> Result<(String, String), Error> {
    let services = state.spec_of(alloc).into_iter().flat_map(|group| {
        let name = |service| group.service_name(&alloc.job, &alloc.group, service);
        group.services.iter().map(move |service| (name(service), service.task.clone()))
    });
    let mut services: Vec<(String, String)> = services.collect();
    services.sort_unstable();
    if services.is_empty() {
        let error = Error::refused(format!("{} has no services", alloc.name()));
        return Err(error.hint("add one to the job file, for example `services: [{port: http}]`"));
    }
    let names: Vec<&str> = services.iter().map(|(name, _)| name.as_str()).collect();
    let found = match requested {
        "" => services.first().filter(|_| services.len() == 1),
        _ => services.iter().find(|(name, _)| name == requested),
    };
    found.cloned().ok_or_else(|| resolve::no_choice(&alloc.name(), "service", requested, &names))
}

#[cfg(test)]
mod tests {
    use proto::error::Kind;
    use proto::model::{Port, Service};

    use super::*;
    use crate::testing::{World, job};

    /// Resolves a service of an allocation of `web`, whose group has one service for each of `ports`.
    fn find_in_group(ports: &[&str], requested: &str) -> Result<(String, String), Error> {
        let mut world = World::new(1);
        let mut web = job("web", 1);
        let group = web.groups.get_mut("web").expect("it");
        for port in ports {
            group.ports.insert((*port).to_owned(), Port::DYNAMIC);
            group.services.push(Service { port: Some((*port).to_owned()), ..Service::new("web") });
        }
        world.put(&web);
        let id = world.place("web", 0, 1);
        find_service(&world.state, world.state.allocs.get(id).expect("placed"), requested)
    }

    #[test]
    fn service_name_is_optional_only_if_unambiguous() {
        assert_eq!(find_in_group(&["http"], ""), Ok(("web".into(), "web".into())));
        assert_eq!(find_in_group(&["http", "admin"], "web-admin"), Ok(("web-admin".into(), "web".into())));
        let error = find_in_group(&["http", "admin"], "").expect_err("several");
        assert_eq!(
            (error.kind, error.hint.as_str()),
            (Kind::Invalid, "available services: web-admin, web-http")
        );
    }

    #[test]
    fn unknown_service_error_lists_available_services() {
        let error = find_in_group(&["http"], "wbe").expect_err("there is none");
        assert_eq!((error.kind, error.hint.as_str()), (Kind::NotFound, "available services: web"));
        assert_eq!(find_in_group(&[], "").expect_err("there is none").kind, Kind::Refused);
    }
}
