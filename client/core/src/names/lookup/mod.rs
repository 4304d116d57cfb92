//! Selects the instances that a template's call of `service` returns, and keeps the last ones through a brief outage.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jobspec::template::{Instance, Lookup, LookupResult, LookupResults, ServiceQuery};
use proto::catalog::{Catalog, GroupEntry, GroupKey, Selector};
use proto::ids::JobKey;
use proto::model::service::name_in_namespace;
use proto::time::BootTime;

use crate::registry::{GROUP, JOB, NAMESPACE};

/// How long a task keeps the last instances of a service that has none. The limit exists because another job may get
/// their ports, and because the service may have been removed on purpose.
pub const LOSS_GRACE: Duration = Duration::from_mins(5);

/// A call of `service` by a task of the group `caller`.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    pub catalog: &'a Catalog,
    pub caller: &'a GroupKey,
    pub query: &'a ServiceQuery,
}

impl<'a> Call<'a> {
    /// Returns the name under which the service is registered. A default name is found without its namespace prefix, so
    /// that the same template works in every namespace.
    #[must_use]
    pub fn registered_name(self) -> String {
        let prefixed = name_in_namespace(self.namespace(), &self.query.name);
        let is_declared = self.groups().any(|(_, entry)| entry.service_names.contains(&prefixed));
        if is_declared { prefixed } else { self.query.name.clone() }
    }

    /// Returns the healthy instances of the service in the catalog, in a stable order.
    #[must_use]
    pub fn catalog_instances(self) -> Vec<Instance> {
        let name = self.registered_name();
        let mut instances = Vec::new();
        for (key, entry) in self.groups() {
            for (id, copy) in entry.copies.iter().filter(|(_, copy)| copy.is_eligible) {
                let Some(node) = self.catalog.nodes().get(&copy.node).filter(|node| node.is_up) else {
                    continue;
                };

                for service in copy.services.iter().filter(|service| service.name == name) {
                    let origin = [(NAMESPACE, &key.job.namespace), (JOB, &key.job.name), (GROUP, &key.group)];
                    let origin = origin.map(|(key, value)| (key.to_owned(), value.clone()));
                    let node_address = || node.address.trim_matches(['[', ']']).to_owned();
                    instances.push(Instance {
                        address: service.address.map_or_else(node_address, |address| address.to_string()),
                        port: service.port,
                        id: id.to_string(),
                        node: node.name.clone(),
                        tags: service.tags.clone(),
                        meta: service.meta.clone().into_iter().chain(origin).collect(),
                    });
                }
            }
        }

        instances.sort_unstable();
        instances
    }

    /// Selects the result of the call from the instances with the [`Self::registered_name`].
    ///
    /// # Errors
    /// A message if the call cannot have a result until a job file changes.
    pub fn select(self, mut instances: Vec<Instance>) -> Result<Vec<Instance>, String> {
        let name = self.registered_name();
        let tag = self.query.tag.as_ref();
        instances.retain(|instance| {
            self.is_in_scope(instance, &name) && tag.is_none_or(|tag| instance.tags.contains(tag))
        });
        if !instances.is_empty() {
            return Ok(instances);
        }

        let providers: Vec<_> =
            self.groups().filter(|(_, entry)| entry.service_names.contains(&name)).collect();
        if let Some((GroupKey { job, group }, _)) = providers.first()
            && !providers.iter().any(|(_, entry)| self.is_allowed_by(entry))
        {
            let own = &self.caller.job.namespace;
            return Err(format!(
                "group `{group}` of job `{job}` does not list the namespace `{own}` in `allow_from`"
            ));
        }
        if providers.is_empty()
            && !self.query.is_optional
            && let Some(message) = self.mistaken_group()
        {
            return Err(message);
        }
        Ok(instances)
    }

    /// Returns whether the instance is in the requested namespace, and the caller may see it.
    fn is_in_scope(self, instance: &Instance, registered_name: &str) -> bool {
        let origin = [NAMESPACE, JOB, GROUP].map(|key| instance.meta.get(key));
        let [Some(namespace), Some(job), Some(group)] = origin else {
            // Another tool has registered the instance, so it belongs to no namespace.
            return self.is_in_own_namespace() && registered_name == self.query.name;
        };

        let key = GroupKey { job: JobKey::new(namespace, job), group: group.clone() };
        namespace == self.namespace()
            && self.catalog.groups().get(&key).is_none_or(|entry| self.is_allowed_by(entry))
    }

    fn is_allowed_by(self, provider: &GroupEntry) -> bool {
        self.is_in_own_namespace() || provider.allow_from.contains(&self.caller.job.namespace)
    }

    fn is_in_own_namespace(self) -> bool {
        self.namespace() == self.caller.job.namespace
    }

    /// Returns an error message if the template has passed the name of another group instead of a service
    /// name.
    fn mistaken_group(self) -> Option<String> {
        let name = &self.query.name;
        let (key, entry) = self.groups().find(|(key, entry)| {
            let is_near = key.job == self.caller.job || key.job.name == *name;
            key.group == *name && is_near && *key != self.caller && entry.address.is_some()
        })?;

        let prefix = name_in_namespace(self.namespace(), "");
        let alternative = match entry.service_names.first() {
            Some(other) => format!("call `service(\"{}\")`", other.strip_prefix(&prefix).unwrap_or(other)),
            None => "add `services` to the group".to_owned(),
        };
        Some(format!(
            "`{name}` is a group and not a service; connect to `{}`, or {alternative}",
            key.host_name(Selector::Group)
        ))
    }

    fn namespace(self) -> &'a str {
        self.query.namespace.as_ref().unwrap_or(&self.caller.job.namespace)
    }

    /// Returns the groups of the requested namespace.
    fn groups(self) -> impl Iterator<Item = (&'a GroupKey, &'a GroupEntry)> {
        let first = GroupKey { job: JobKey::new(self.namespace(), ""), group: String::new() };
        self.catalog.groups().range(first..).take_while(move |(key, _)| key.job.namespace == self.namespace())
    }
}

/// Returns the services that have no instance and are not optional.
#[must_use]
pub fn lost(results: &LookupResults) -> BTreeSet<Lookup> {
    let mut lost = BTreeSet::new();
    for (lookup, result) in results {
        if let (Lookup::Service(query), LookupResult::Service(instances)) = (lookup, result)
            && !query.is_optional
            && instances.is_empty()
        {
            lost.insert(lookup.clone());
        }
    }
    lost
}

/// Replaces the result of each [`lost`] service with its result in `last`, unless it is `expired`.
pub fn bridge(results: &mut LookupResults, last: LookupResults, expired: &BTreeSet<Lookup>) {
    let lost = lost(results);
    results.extend(last.into_iter().filter(|(lookup, _)| lost.contains(lookup) && !expired.contains(lookup)));
}

/// The end of the [`LOSS_GRACE`] of each lost service of a task.
#[derive(Debug, Default)]
pub struct Losses(BTreeMap<Lookup, BootTime>);

impl Losses {
    /// Sets the services that are lost now.
    pub fn update(&mut self, lost: &BTreeSet<Lookup>, now: BootTime) {
        let end = |lookup| self.0.get(lookup).copied().unwrap_or(now.plus(LOSS_GRACE));
        self.0 = lost.iter().map(|lookup| (lookup.clone(), end(lookup))).collect();
    }

    #[must_use]
    pub fn expired(&self, now: BootTime) -> BTreeSet<Lookup> {
        self.0.iter().filter(|(_, end)| **end <= now).map(|(lookup, _)| lookup.clone()).collect()
    }

    /// Returns the first time after `now` at which [`Self::expired`] changes.
    #[must_use]
    pub fn next_expiry(&self, now: BootTime) -> Option<BootTime> {
        self.0.values().copied().filter(|end| *end > now).min()
    }
}

#[cfg(test)]
mod tests;
