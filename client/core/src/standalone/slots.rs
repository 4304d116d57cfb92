//! Expands job files into slots. A slot holds one allocation and keeps its identity across reloads.

use std::collections::BTreeMap;
use std::fmt;

use proto::ids::{JobKey, JobVersion};
use proto::model::Job;
use proto::names::alloc_name;

use crate::spec::Spec;

/// The identity of one replica: its job, group and index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot {
    pub job: JobKey,
    pub group: String,
    /// The index within the group, starting at 0.
    pub index: u32,
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&alloc_name(&self.job.to_string(), &self.group, self.index))
    }
}

impl Slot {
    #[must_use]
    pub fn of(spec: &Spec) -> Self {
        Self { job: spec.job_key(), group: spec.group_name.clone(), index: spec.index }
    }
}

/// Returns the desired spec for each slot of the jobs. The allocations choose their ports.
#[must_use]
pub fn slots(jobs: &[Job], version: JobVersion) -> BTreeMap<Slot, Spec> {
    let mut slots = BTreeMap::new();
    for job in jobs {
        for (name, group) in &job.groups {
            for index in 0..group.count {
                let spec = Spec {
                    namespace: job.key.namespace.clone(),
                    job: job.key.name.clone(),
                    version,
                    group_name: name.clone(),
                    index,
                    kind: group.kind,
                    meta: job.meta.clone(),
                    group: group.as_ref().clone(),
                    dependencies: job.dependencies_of(name),
                    ports: BTreeMap::new(),
                    // Standalone mode has no servers that could start a replacement, so it needs no fence.
                    fence: None,
                    hold: false,
                    uid: None,
                    run: None,
                    data: Default::default(),
                    one_off: None,
                };
                slots.insert(Slot::of(&spec), spec);
            }
        }
    }
    slots
}

/// Returns an error message for each static port that more than one slot requests.
#[must_use]
pub fn port_conflicts(slots: &BTreeMap<Slot, Spec>) -> Vec<String> {
    let mut owners = Vec::new();
    let mut conflicts = Vec::new();
    for (slot, spec) in slots {
        for port in spec.group.reserved_ports() {
            let Some(number) = port.number else { continue };
            match owners.iter().find(|(held, _)| port.conflicts_with(held)) {
                Some((_, owner)) => {
                    conflicts.push(format!("port {number} is requested by both {owner} and {slot}"))
                }
                None => owners.push((port, slot)),
            }
        }
    }
    conflicts
}

/// Returns the display name of a task: `job.group.index/task`, with redundant parts omitted.
#[must_use]
pub fn label(spec: &Spec, task: &str) -> String {
    let is_alone = spec.group.count <= 1 && spec.group_name == spec.job;
    let alloc = if is_alone { spec.job.clone() } else { alloc_name(&spec.job, &spec.group_name, spec.index) };
    if spec.group.tasks.len() == 1 { alloc } else { format!("{alloc}/{task}") }
}

#[cfg(test)]
pub(crate) mod tests {
    use proto::model::{Group, JobType, Port, Task};

    use super::*;

    /// Returns a service job with one group and one task, all called `name`.
    pub(crate) fn job(name: &str, count: u32, command: &str) -> Job {
        let tasks = BTreeMap::from([(name.to_owned(), Task::new(command))]);
        let group = Group { count, ..Group::new(JobType::Service, tasks) };
        let key = JobKey { namespace: "default".into(), name: name.into() };
        Job::new(key, JobType::Service, BTreeMap::from([(name.to_owned(), group)]))
    }

    #[test]
    fn every_index_of_every_group_is_a_slot() {
        let slots = slots(&[job("web", 2, "/bin/web"), job("db", 1, "/bin/db")], JobVersion(1));
        let names: Vec<String> = slots.keys().map(ToString::to_string).collect();
        assert_eq!(names, ["db.0", "web.0", "web.1"]);
    }

    #[test]
    fn port_conflict_names_both_slots() {
        let mut web = job("web", 2, "/bin/web");
        web.groups.get_mut("web").expect("there").ports.insert("http".into(), Port::fixed(8080));
        let conflicts = port_conflicts(&slots(&[web], JobVersion(1)));
        assert_eq!(conflicts, ["port 8080 is requested by both web.0 and web.1"]);
    }

    #[test]
    fn label_omits_redundant_parts() {
        let slots = slots(&[job("web", 2, "/bin/web"), job("db", 1, "/bin/db")], JobVersion(1));
        let labels: Vec<String> = slots.values().map(|spec| label(spec, &spec.job)).collect();
        assert_eq!(labels, ["db", "web.0", "web.1"]);
        let mut spec = slots.into_values().next().expect("db");
        spec.group.tasks.insert("shipper".into(), Task::new("/bin/ship").into());
        assert_eq!(label(&spec, "shipper"), "db/shipper");
    }
}
