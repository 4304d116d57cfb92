//! Assigns and frees virtual addresses, and changes their range.

use core::net::Ipv4Addr;

use ipnet::Ipv4Net;
use proto::catalog::GroupKey;
use proto::ids::ClusterEpoch;
use proto::model::{Job, JobType, NodeIdentity};

use crate::state::networking::addresses::{capacity, is_usable, needs};
use crate::state::{Rejection, State};

impl State {
    /// Refuses a job whose groups and slots need more addresses than are free.
    pub(in crate::state) fn reject_if_out_of_addresses(&self, job: &Job) -> Option<Rejection> {
        let range = self.settings.service_range;
        let missing: usize = needs(job).map(|(group, count)| self.addresses.missing(&group, count)).sum();
        let free = capacity(range).saturating_sub(self.addresses.count());
        (missing > free).then(|| {
            let message = format!(
                "the service range {range} is exhausted: job `{}` needs {missing} more addresses for its groups and \
                 their slots, and {free} are free",
                job.key
            );
            let hint = "purge unused jobs with `minijob stop --purge JOB`, or enlarge the range with \
                        `minijob operator settings set service_range=NETWORK`";
            Rejection::refused(message).hint(hint)
        })
    }

    /// Gives an address to each group and slot of `job` that has none.
    pub(in crate::state) fn assign_addresses(&mut self, job: &Job) {
        self.addresses.removed_jobs.remove(&job.key);
        needs(job).for_each(|(group, count)| self.addresses.grow(self.settings.service_range, &group, count));
    }

    /// Gives an address to a slot of a system group on a cluster network, so that `tasks.NAME` can list its copy. The
    /// slot gets none if the range is exhausted.
    pub(in crate::state) fn assign_system_slot_address(&mut self, job: &Job, name: &str, index: u32) {
        let Some(group) = job.groups.get(name).filter(|group| group.kind == JobType::System) else { return };
        if group.networks.values().any(|network| network.cluster) {
            let key = GroupKey { job: job.key.clone(), group: name.to_owned() };
            let slots = index as usize + 1;
            self.addresses.grow(self.settings.service_range, &key, 1 + slots);
        }
    }

    /// Changes the range, and returns the number of addresses that were replaced because they are outside it.
    pub(in crate::state) fn set_service_range(&mut self, range: Ipv4Net) -> Result<usize, Rejection> {
        let old = self.settings.service_range;
        if range == old {
            return Ok(0);
        }
        let refuse = |reason: String, hint: &str| {
            Rejection::refused(format!("service_range cannot be {range}: {reason}")).hint(hint)
        };
        if let Some(overlap) = self.find_overlap(range) {
            let hint = "choose a range that no node uses; a node reports its routes when its agent starts";
            return Err(refuse(format!("it overlaps {overlap}"), hint));
        }
        let Some(moved) = self.addresses.moved(old, range) else {
            let reason =
                format!("it has {} addresses, and {} are in use", capacity(range), self.addresses.count());
            let hint = "choose a larger range, or purge jobs with `minijob stop --purge JOB`";
            return Err(refuse(reason, hint));
        };
        let replaced = self.addresses.all().filter(|address| !is_usable(range, *address)).count();
        // An operator must be able to end an overlap without stopping all jobs.
        let needs_idle_nodes = replaced > 0 && self.find_overlap(old).is_none();
        let with_names = self.nodes.iter().filter(|(_, node)| node.identity.tunnel_port().is_some());
        let running: usize = with_names.map(|(_, node)| node.alloc_count + node.orphans.len()).sum();
        if needs_idle_nodes && running > 0 {
            let reason =
                format!("{replaced} addresses would change, and running allocations may have cached them");
            let hint = format!("choose a range that contains {old}, or stop all jobs first");
            return Err(refuse(reason, &hint));
        }
        (self.addresses, self.settings.service_range) = (moved, range);
        Ok(replaced)
    }

    /// Describes an address or a route of a node that overlaps `range`.
    fn find_overlap(&self, range: Ipv4Net) -> Option<String> {
        self.nodes.values().find_map(|node| {
            let NodeIdentity { name, address, attributes, .. } = &*node.identity;
            if address.parse().is_ok_and(|address: Ipv4Addr| range.contains(&address)) {
                return Some(format!("the address {address} of node {name}"));
            }
            let mut routes = attributes.get(NodeIdentity::ROUTES)?.split(',').flat_map(str::parse::<Ipv4Net>);
            let route = routes.find(|route| route.contains(&range) || range.contains(route))?;
            Some(format!("the route {route} of node {name}"))
        })
    }

    /// Puts the current addresses into a restored state of the same cluster, because running clients have cached them.
    pub(in crate::state) fn carry_addresses(&self, restored: &mut Self, cluster_epoch: ClusterEpoch) {
        let (range, mut merged) = (self.settings.service_range, self.addresses.clone());
        if merged.count() > 0 && self.shares_lineage(restored) && merged.adopt(range, &restored.addresses) {
            let jobs = merged.groups.keys().map(|group| &group.job);
            merged.removed_jobs = jobs.filter(|job| restored.jobs.get(job).is_none()).cloned().collect();
            (restored.addresses, restored.settings.service_range) = (merged, range);
        }
        restored.addresses.skip_ahead(restored.settings.service_range, cluster_epoch.0);
    }

    /// Frees the addresses of the jobs that a restore has removed, once their allocations and the GC threshold have ended.
    pub(in crate::state) fn release_removed_jobs(&mut self) {
        if self.epochs.restored.is_some_and(|it| self.now.since(it.at) < self.settings.alloc_gc_threshold) {
            return;
        }
        for job in self.addresses.removed_jobs.clone() {
            if self.unknown_allocs(&job, self.now).next().is_none() {
                self.addresses.release(&job);
            }
        }
    }
}
