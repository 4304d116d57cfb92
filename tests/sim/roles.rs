//! Groups with a `primary` check, and a database engine that elects their primaries.
//!
//! Invariant `primary_last`: a deployment does not begin to replace a healthy primary before its replicas.

use std::collections::BTreeMap;
use std::ops::Range;

use client_core::role::checked_task;
use proto::ids::{AllocId, JobKey};
use proto::model::{Job, JobType, Probe, ReplicationRole, RoleCheck};
use server_core::state::{Alloc, RolloutReason};

use crate::event::{AgentId, Event};
use crate::group_count::present;
use crate::invariants::{Step, ensure};
use crate::sim::{Sim, Violation};

pub const SEEDS_WITH_ROLES: Range<u64> = 600_000..700_000;

/// Gives each service a `primary` check, and the policies that a job file then allows.
pub fn add_checks(job: &mut Job) {
    for group in job.groups.values_mut().filter(|group| group.kind == JobType::Service) {
        let probe = Probe::Script(vec!["is-primary".into()]);
        group.primary = Some(Box::new(RoleCheck::new(probe, "main".into(), None)));
        group.migrate.max_parallel = 1;
        group.update.max_parallel = 1;
        group.update.canary = 0;
        group.update.auto_promote = false;
    }
}

struct Member {
    agent: AgentId,
    alloc: AllocId,
    role: ReplicationRole,
}

impl Sim {
    /// Leaves one primary among the members that respond. A frozen primary keeps its claim, so two claims can overlap.
    pub fn elect_primaries(&mut self) {
        self.queue.at(self.now + self.rng.work.within(200, 1500), Event::ElectPrimaries);

        for members in self.members().into_values() {
            let is_deposed = !self.faults_ended && self.rng.work.chance(50);
            let primary = match members.iter().find(|member| member.role.claims_primary()) {
                Some(current) if !is_deposed => current.alloc,
                _ => self.rng.work.pick(&members).alloc,
            };

            for Member { agent, alloc, .. } in members {
                let role = if alloc == primary { ReplicationRole::Primary } else { ReplicationRole::Replica };
                let Some(found) = self.agent(agent).and_then(|proc| proc.allocs.get_mut(&alloc)) else {
                    continue;
                };
                found.record.tasks.get_mut("main").unwrap().replication_role = role;
                self.process_events(agent, alloc, Vec::new());
            }
        }
    }

    fn members(&mut self) -> BTreeMap<(JobKey, String), Vec<Member>> {
        let allocs: Vec<_> = (0..self.machines.len()).flat_map(|at| self.responsive_allocs(at)).collect();

        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (agent, alloc) in allocs {
            let record = &self.agent(agent).unwrap().allocs[&alloc].record;
            if let Some(task) = checked_task(&record.spec.group, &record.tasks) {
                let key = (record.spec.job_key(), record.spec.group_name.clone());
                groups.entry(key).or_default().push(Member { agent, alloc, role: task.replication_role });
            }
        }
        groups
    }
}

#[derive(Default)]
pub struct PrimaryLast {
    /// The number of primaries with replicas that a deployment has begun to replace.
    pub checked: usize,
}

impl PrimaryLast {
    pub fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        for (_, new) in step.after.allocs.iter().filter(|(id, _)| step.before.allocs.get(*id).is_none()) {
            if new.replacement().is_some_and(|replacement| replacement.cause == RolloutReason::Deployment) {
                self.check(step, new)?;
            }
        }
        Ok(())
    }

    fn check(&mut self, step: &Step<'_>, new: &Alloc) -> Result<(), Violation> {
        let record = step.before.jobs.get(&new.job).unwrap();
        let is_member = |alloc: &&Alloc| alloc.group == new.group && alloc.is_occupant() && alloc.is_active();
        let (old, replicas): (Vec<&Alloc>, Vec<&Alloc>) =
            present(step.before, record).filter(is_member).partition(|alloc| alloc.index == new.index);
        if replicas.is_empty() || !old.iter().any(|alloc| record.is_primary(alloc) && alloc.is_passing()) {
            return Ok(());
        }

        // A copy that a lower count removes is never updated.
        let final_count = record.spec(&new.group).unwrap().count;
        let surplus = (replicas.len() + 1).saturating_sub(final_count as usize);
        let outdated = replicas.iter().filter(|alloc| alloc.spec_version != new.spec_version).count();

        self.checked += 1;
        ensure("primary_last", outdated <= surplus, || {
            format!("the primary {} is replaced before {outdated} replicas", new.name())
        })
    }
}
