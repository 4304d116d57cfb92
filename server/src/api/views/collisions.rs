//! Finds the service names that several groups register.

use std::collections::BTreeMap;

use proto::ids::JobKey;
use proto::model::Job;
use server_core::state::State;

use super::conditions::has_registry;

/// Maximum number of warnings for one job.
const COLLISIONS_SHOWN: usize = 10;

/// Returns a warning for each service name of `job` that another group of a running job also registers. The warning
/// names that job only if `can_see` accepts it. A cluster without a registry gets no warning.
#[must_use]
pub fn service_collisions(state: &State, job: &Job, can_see: impl Fn(&JobKey) -> bool) -> Vec<String> {
    let own: BTreeMap<String, &str> = service_names(job).collect();
    if own.is_empty() || !state.nodes.values().any(|node| has_registry(node)) {
        return Vec::new();
    }
    let others = state.jobs.iter().filter(|(key, record)| **key != job.key && !record.stopped);
    let mut warnings = BTreeMap::new();
    for other in std::iter::once(job).chain(others.map(|(_, record)| &*record.current().job)) {
        for (name, group) in service_names(other) {
            let Some(own) = own.get(&name).filter(|own| other.key != job.key || **own != group) else {
                continue;
            };
            let owner = match can_see(&other.key) {
                true => format!("group `{group}` of job `{}`", other.key),
                false => "another job".to_owned(),
            };
            let text = format!(
                "group `{own}` and {owner} both register the service `{name}`, so its clients reach both; \
                 if that is not intended, set a different `name` under `services`"
            );
            warnings.entry(name).or_insert(text);
        }
    }
    warnings.into_values().take(COLLISIONS_SHOWN).collect()
}

/// Returns the name of each service with the name of its group.
fn service_names(job: &Job) -> impl Iterator<Item = (String, &str)> {
    job.groups.iter().flat_map(move |(name, group)| {
        group.service_names(&job.key, name).map(move |service| (service, name.as_str()))
    })
}

#[cfg(test)]
mod tests {
    use proto::model::{NodeIdentity, Service};
    use server_core::state::Kind;

    use super::*;
    use crate::testing::{World, identity, job};

    fn with_service(name: &str, service: Option<&str>) -> Job {
        let mut job = job(name, 1);
        let service = Service { name: service.map(str::to_owned), ..Service::new(name) };
        job.groups.get_mut(name).expect("the group exists").services.push(service);
        job
    }

    #[test]
    fn collision_is_reported_only_with_a_registry_and_hides_invisible_jobs() {
        let (mut world, db, other) =
            (World::new(1), with_service("db", None), with_service("pg", Some("db")));
        world.put(&db);
        assert_eq!(service_collisions(&world.state, &other, |_| true), [""; 0]);

        let mut identity = identity(1);
        identity.attributes.insert(NodeIdentity::REGISTRIES.into(), "consul".into());
        world.apply(Kind::RegisterNode { identity, reported: Vec::new(), seen: None });
        assert_eq!(service_collisions(&world.state, &db, |_| true), [""; 0]);
        let warning = |job: &Job, is_visible| service_collisions(&world.state, job, |_| is_visible).concat();
        assert!(warning(&other, true).starts_with("group `pg` and group `db` of job `db` both register"));
        assert!(
            warning(&other, false).starts_with("group `pg` and another job both register the service `db`")
        );

        let mut twins = with_service("web", Some("http"));
        twins.groups.insert("api".into(), twins.groups["web"].clone());
        assert!(warning(&twins, true).starts_with("group `web` and group `api` of job `web` both register"));
    }
}
