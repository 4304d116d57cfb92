//! Chooses an allocation's dynamic ports, and checks all of its ports before a task starts.
//!
//! Without the check, a health check could reach another program on the port and pass.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use client_core::hold::PrepareFailure;
use client_core::ports;
use client_core::spec::Spec;
use client_core::task_machine::Phase;
use parking_lot::Mutex;
use pool::{Owner, Permit, Pool};
use proto::ids::{AllocId, random_u64};
use proto::model::{ExitReason, Lifecycle, Port};

use super::alloc::{Alloc, Shared};
use crate::node::sockets::{self, Holder};

/// How long to wait for Docker to list its containers. The allocation handles no messages meanwhile.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(2);

/// The host ports of the agent's allocations that have not ended, whether or not a task has bound them yet.
#[derive(Debug, Default)]
pub struct ReservedPorts(Mutex<BTreeMap<AllocId, Reservation>>);

#[derive(Debug, Default)]
struct Reservation {
    ports: Vec<u16>,
    /// The job's share of the dynamic ports. A restored allocation keeps its ports even without it.
    permit: Option<Permit>,
}

impl ReservedPorts {
    /// Chooses the ports that `kept` lacks, and replaces the allocation's reservation with the result.
    fn assign(
        &self,
        id: AllocId,
        spec: &Spec,
        kept: BTreeMap<String, u16>,
        pool: &Pool,
    ) -> Result<BTreeMap<String, u16>, String> {
        let (mut reserved, requested) = (self.0.lock(), &spec.group.ports);
        let dynamic = || requested.iter().filter(|(_, port)| port.number.is_none());
        let own = reserved.entry(id).or_default();
        if own.permit.is_none() && dynamic().next().is_some() {
            match pool.try_acquire(&Owner::Job(spec.job_key()), dynamic().count()) {
                Ok(permit) => own.permit = Some(permit),
                Err(_) if dynamic().all(|(name, _)| kept.contains_key(name)) => {}
                Err(exhausted) => return Err(exhausted.to_string()),
            }
        }
        let is_free =
            |port| !reserved.values().any(|it| it.ports.contains(&port)) && sockets::is_unused(port);
        // A random start keeps two agents on one host apart, and makes the reuse of a freed port unlikely.
        let chosen =
            ports::choose(requested, kept, random_u64(), is_free).map_err(|error| error.to_string())?;
        reserved.entry(id).or_default().ports = chosen.values().copied().collect();
        Ok(chosen)
    }

    fn is_reserved_by_other(&self, id: AllocId, port: u16) -> bool {
        self.0.lock().iter().any(|(other, reserved)| *other != id && reserved.ports.contains(&port))
    }

    pub(super) fn release(&self, id: AllocId) {
        self.0.lock().remove(&id);
    }
}

struct Conflict {
    name: String,
    number: u16,
    is_static: bool,
    holder: Option<Holder>,
}

impl Conflict {
    fn reason(&self) -> ExitReason {
        let (name, number) = (&self.name, self.number);
        start_failure(match &self.holder {
            Some(Holder { pid, program }) => format!(
                "port {number} (`{name}`) is in use by {program} (pid {pid}); stop that program, or use another port"
            ),
            None => format!(
                "port {number} (`{name}`) is in use by another program; find it with `sudo ss -tulnp 'sport = :{number}'` on the node"
            ),
        })
    }
}

/// A port is a property of the node, so the failure is not the job's fault.
fn start_failure(message: String) -> ExitReason {
    ExitReason::StartFailed { step: "port".into(), errno: libc::EADDRINUSE, message, job_fault: false }
}

/// Returns the address that health checks connect to, unless it is a host name.
fn node_address(shared: &Shared) -> Option<IpAddr> {
    shared.tasks.settings.borrow().node.address.trim_matches(['[', ']']).parse().ok()
}

/// Fails if a program outside the agent's tasks holds a static port of an allocation that is on hold. Stopping the
/// predecessor would not free that port.
pub(super) async fn check_on_hold(shared: &Shared, id: AllocId, spec: &Spec) -> Result<(), PrepareFailure> {
    let group = &spec.group;
    let tasks = || group.tasks.iter().filter(|(_, task)| task.lifecycle != Lifecycle::Poststop);
    for (name, &port) in &group.ports {
        let Some(number) = port.number.filter(|number| !shared.ports.is_reserved_by_other(id, *number))
        else {
            continue;
        };
        if !tasks().all(|(task, _)| ports::must_be_free(group, task, &port)) {
            continue;
        }
        let container = group.listener(name).and_then(|task| group.tasks.get(task)?.container());
        let is_published = container.is_some_and(|container| container.network.publishes());
        let default = if is_published { Some(Ipv4Addr::UNSPECIFIED.into()) } else { node_address(shared) };
        let find = move || Some(sockets::listener(port.address.or(default), number, port.protocol)?.holder());
        let Ok(Some(holder)) = shared.tasks.run_for(spec.job_key(), find).await else { continue };
        // A task may listen on a port that it does not declare, and `docker-proxy` can outlast an allocation.
        let driver = &shared.tasks.driver;
        let attempts = driver.list().await.unwrap_or_default();
        let mut running = attempts.iter().filter(|it| it.is_running());
        let is_task = running.any(|it| holder.as_ref().is_some_and(|holder| !holder.is_apart_from(it.pid)));
        if !is_task && !driver.containers().may_hold_ports(id, vec![number]).await.unwrap_or(false) {
            let task = tasks().map(|(task, _)| task.clone()).next().unwrap_or_default();
            let reason = Conflict { name: name.clone(), number, is_static: true, holder }.reason();
            return Err(PrepareFailure { task, reason });
        }
    }
    Ok(())
}

impl Alloc {
    /// Reserves the ports of a restored allocation, or chooses those of a new one. The save that precedes the
    /// first start also saves the choice.
    pub(super) fn reserve_ports(&mut self) {
        if !self.spec.group.ports.is_empty() && !self.record.state.is_terminal() {
            // The first start tries again and reports the error.
            let _ = self.assign_ports(self.spec.ports.clone());
        }
    }

    /// Returns whether a port has changed.
    fn assign_ports(&mut self, kept: BTreeMap<String, u16>) -> Result<bool, String> {
        let ports =
            self.shared.ports.assign(self.record.id, &self.spec, kept, &self.shared.tasks.limits.ports)?;
        let is_changed = ports != self.spec.ports;
        if is_changed {
            self.record.spec.ports = ports;
            self.spec = Arc::new(self.record.spec.clone());
        }
        Ok(is_changed)
    }

    /// Replaces the dynamic ports that are no longer free. Fails if a static port is not free.
    pub(super) async fn check_ports(&mut self, task: &str) -> Result<(), ExitReason> {
        if self.record.tasks.keys().any(|other| self.starts.is_requested(other)) {
            // That start has checked the ports, and its task may already be listening.
            return Ok(());
        }
        let running =
            self.record.tasks.values().filter(|it| matches!(it.phase, Phase::Running | Phase::Stopping));
        let siblings: Vec<u32> = running.map(|task| task.pid).collect();
        if !siblings.is_empty() {
            return self.check_ports_beside(task, siblings).await;
        }
        let mut conflicts = self.find_conflicts(task).await;
        if let Some(first) = conflicts.first()
            && self.spec.group.has_containers()
        {
            let numbers = conflicts.iter().map(|conflict| conflict.number).collect();
            let is_leftover = self.shared.tasks.driver.containers().may_hold_ports(self.record.id, numbers);
            match tokio::time::timeout(DOCKER_TIMEOUT, is_leftover).await {
                // The start reuses or removes the container, and Docker refuses a port that is still in use.
                Ok(Ok(true)) => return Ok(()),
                // A container may have been removed since the first check.
                Ok(Ok(false)) => conflicts = self.find_conflicts(task).await,
                // A container that the start reuses would keep the old number, so no port may change.
                Ok(Err(_)) | Err(_) => return Err(first.reason()),
            }
        }
        if let Some(conflict) = conflicts.iter().find(|conflict| conflict.is_static) {
            return Err(conflict.reason());
        }
        let mut kept = self.spec.ports.clone();
        for Conflict { name, number, .. } in &conflicts {
            tracing::info!(name, number, "dynamic port is in use; choosing another one");
            kept.remove(name);
        }
        if self.assign_ports(kept).map_err(start_failure)? {
            self.save().await;
            self.report();
        }
        Ok(())
    }

    /// Checks the ports of a task whose siblings, with these PIDs, are running. They have received the ports, so
    /// none can be replaced. They may also be listening, so only a process outside their cgroups is a conflict.
    async fn check_ports_beside(&mut self, task: &str, siblings: Vec<u32>) -> Result<(), ExitReason> {
        let (spec, node, task) = (self.spec.clone(), node_address(&self.shared), task.to_owned());
        let find = move || {
            let mut served =
                spec.group.ports.iter().filter(|(name, _)| ports::is_served_by(&spec.group, &task, name));
            served.find_map(|(name, port)| {
                let (number, is_static) = (*spec.ports.get(name)?, port.number.is_some());
                let holder = sockets::listener(node, number, port.protocol)?.holder()?;
                let is_foreign = siblings.iter().all(|pid| holder.is_apart_from(*pid));
                is_foreign.then(|| Conflict { name: name.clone(), number, is_static, holder: Some(holder) })
            })
        };
        let found = self.shared.tasks.run_for(self.spec.job_key(), find).await.ok().flatten();
        found.map_or(Ok(()), |conflict| Err(conflict.reason()))
    }

    async fn find_conflicts(&mut self, task: &str) -> Vec<Conflict> {
        let (shared, spec, id, task) =
            (self.shared.clone(), self.spec.clone(), self.record.id, task.to_owned());
        let node = node_address(&self.shared);
        let find = move || {
            let conflict = |(name, port): (&String, &Port)| {
                let (number, is_static) = (*spec.ports.get(name)?, port.number.is_some());
                let holder = if is_static {
                    sockets::listener(port.address.or(node), number, port.protocol)?.holder()
                } else if shared.ports.is_reserved_by_other(id, number) || !sockets::can_rebind(number) {
                    None
                } else {
                    return None;
                };
                Some(Conflict { name: name.clone(), number, is_static, holder })
            };
            let checked =
                spec.group.ports.iter().filter(|(_, port)| ports::must_be_free(&spec.group, &task, port));
            // Finding a holder is slow, a range can have a thousand, and one static conflict fails the start.
            let mut conflicts = Vec::new();
            for found in checked.filter_map(conflict) {
                let is_static = found.is_static;
                conflicts.push(found);
                if is_static {
                    break;
                }
            }
            conflicts
        };
        self.shared.tasks.run_for(self.spec.job_key(), find).await.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use proto::model::JobType;

    use super::*;

    fn spec(job: &str) -> Spec {
        let mut spec = Spec { job: job.into(), ..client_core::testing::spec(JobType::Service, &["web"]) };
        spec.group.ports.insert("http".to_owned(), Port::DYNAMIC);
        spec
    }

    #[test]
    fn ports_that_are_reserved_but_not_bound_are_skipped() {
        let (reserved, pool) = (ReservedPorts::default(), Pool::new("dynamic ports", 4));
        let assign = || reserved.assign(AllocId(2), &spec("web"), BTreeMap::new(), &pool);
        reserved
            .0
            .lock()
            .insert(AllocId(1), Reservation { ports: proto::model::DYNAMIC_PORTS.collect(), permit: None });
        assert_eq!(assign(), Err(ports::NoFreePortError.to_string()));
        reserved.release(AllocId(1));
        let port = assign().expect("a port is free")["http"];
        assert!(reserved.is_reserved_by_other(AllocId(3), port));
        assert!(!reserved.is_reserved_by_other(AllocId(2), port));
    }

    #[test]
    fn job_gets_only_its_share_of_ports_and_keeps_restored_ones() {
        let (reserved, pool) = (ReservedPorts::default(), Pool::new("dynamic ports", 2));
        let assign = |id, job, kept| reserved.assign(AllocId(id), &spec(job), kept, &pool);
        assign(1, "greedy", BTreeMap::new()).expect("the first port is within the share");
        let error = assign(2, "greedy", BTreeMap::new()).expect_err("the share is used");
        assert!(error.starts_with("the limit on dynamic ports is reached"), "{error}");
        let restored = BTreeMap::from([("http".to_owned(), 20_000)]);
        assert_eq!(assign(3, "greedy", restored.clone()), Ok(restored));
        reserved.release(AllocId(1));
        assign(2, "greedy", BTreeMap::new()).expect("the share is free again");
    }
}
