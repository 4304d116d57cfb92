//! Generators of random nodes and jobs.
//!
//! Node capacities are powers of two, so utilization is exact in both integer and floating-point arithmetic.
//! Load and bin-packing scores of the scheduler and the reference model can therefore be compared exactly.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use proptest::collection::vec;
use proptest::option::weighted;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proto::ids::{JobKey, NodeId};
use proto::model::{
    Affinity, Condition, Dependency, Group, Job, JobType, Migrate, Mount, NodeIdentity, Order, Placement,
    Port, Resources, Spread, Task, Update, Volume, VolumeSource,
};

/// The number of jobs in a history.
pub const JOBS: usize = 4;
const RACKS: [&str; 4] = ["", "r1", "r2", "r3"];
const DOMAINS: [&str; 4] = ["", "", "a", "b"];
const CONSTRAINTS: [&str; 7] = [
    "meta.rack != \"r1\"",
    "meta.rack == \"r2\" || meta.rack == \"r3\"",
    "has(meta.rack)",
    "meta.disk == \"ssd\"",
    "node.name != \"n1\"",
    "node.cpu_millis >= 2048",
    "node.failure_domain != \"a\"",
];
const AFFINITIES: [&str; 4] =
    ["meta.rack == \"r2\"", "meta.disk == \"ssd\"", "node.name == \"n3\"", "node.memory_bytes > 2147483648"];
const WEIGHTS: [i8; 6] = [-100, -50, -20, 20, 50, 100];
const ATTRIBUTES: [&str; 4] = ["meta.rack", "failure_domain", "node", "meta.disk"];
const TARGETS: [&[(&str, u8)]; 4] = [&[], &[("r1", 50)], &[("r1", 50), ("r2", 30)], &[("r3", 100)]];

#[derive(Clone, Debug)]
pub struct NodeParams {
    cores: u32,
    memory: u32,
    rack: usize,
    domain: usize,
    ssd: bool,
}

#[derive(Clone, Debug)]
pub struct JobParams {
    pub kind: JobType,
    priority: u8,
    groups: Vec<GroupParams>,
}

#[derive(Clone, Debug)]
pub struct GroupParams {
    pub count: u32,
    cpu: u64,
    memory: u64,
    static_port: Option<u16>,
    dynamic_ports: usize,
    placement: Placement,
    migrate: Migrate,
    update: Update,
    /// The group writes to a node-local volume.
    has_data: bool,
    /// A dependency on the previous group (`true`) or on another job (`false`).
    dependency: Option<(bool, Condition)>,
}

pub fn nodes(count: Range<usize>) -> impl Strategy<Value = Vec<NodeParams>> {
    let node = (0u32..3, 0u32..3, 0usize..4, 0usize..4, any::<bool>())
        .prop_map(|(cores, memory, rack, domain, ssd)| NodeParams { cores, memory, rack, domain, ssd });
    vec(node, count)
}

pub fn jobs() -> impl Strategy<Value = JobParams> {
    let kinds = [JobType::Service, JobType::Service, JobType::Batch, JobType::System, JobType::SysBatch];
    (select(kinds.to_vec()), select(vec![20u8, 50, 50, 55, 65, 80]), vec(groups(), 1..4))
        .prop_map(|(kind, priority, groups)| JobParams { kind, priority, groups })
}

fn groups() -> impl Strategy<Value = GroupParams> {
    let size = (0u32..9, 1u64..9, 1u64..9);
    let ports = (weighted(0.2, 80u16..83), 0usize..2);
    let conditions = select(vec![Condition::Started, Condition::Healthy, Condition::Completed]);
    let waits = weighted(0.2, (any::<bool>(), conditions));
    let seconds = Duration::from_secs;
    let migrate = (1u32..4, 0u64..10, 11u64..60).prop_map(move |(max_parallel, healthy, deadline)| Migrate {
        max_parallel,
        min_healthy_time: seconds(healthy),
        healthy_deadline: seconds(deadline),
    });
    (size, ports, placements(), waits, (migrate, updates(), weighted(0.25, Just(())))).prop_map(
        |(
            (count, cpu, memory),
            (static_port, dynamic_ports),
            placement,
            dependency,
            (migrate, update, data),
        )| {
            GroupParams {
                count,
                cpu,
                memory,
                static_port,
                dynamic_ports,
                placement,
                migrate,
                update,
                has_data: data.is_some(),
                dependency,
            }
        },
    )
}

fn updates() -> impl Strategy<Value = Update> {
    let order = weighted(0.3, select(vec![Order::StartFirst, Order::StopFirst]));
    let canary = weighted(0.2, (1u32..3, any::<bool>()));
    let times = (0u64..5, 11u64..60, 30u64..120);
    (order, 1u32..4, times, weighted(0.3, any::<bool>()), canary).prop_map(
        |(order, max_parallel, (healthy, deadline, progress), auto_revert, canary)| Update {
            order,
            max_parallel,
            min_healthy_time: Duration::from_secs(healthy),
            healthy_deadline: Duration::from_secs(deadline),
            progress_deadline: Duration::from_secs(progress),
            auto_revert,
            canary: canary.map_or(0, |(count, _)| count),
            auto_promote: canary.is_some_and(|(_, is_automatic)| is_automatic),
            ..Update::default()
        },
    )
}

fn placements() -> impl Strategy<Value = Placement> {
    let affinity = (select(AFFINITIES.to_vec()), select(WEIGHTS.to_vec()))
        .prop_map(|(when, weight)| Affinity { when: when.to_owned(), weight });
    let spread = (select(ATTRIBUTES.to_vec()), select(vec![20u8, 50, 100]), 0usize..4).prop_map(
        |(over, weight, targets)| {
            let targets = if over == "meta.rack" { TARGETS[targets] } else { &[] };
            let targets: BTreeMap<String, u8> =
                targets.iter().map(|(value, share)| ((*value).to_owned(), *share)).collect();
            Spread { over: over.to_owned(), weight, targets }
        },
    );
    let distinct = weighted(0.15, select(ATTRIBUTES.to_vec()).prop_map(str::to_owned));
    let pin = weighted(0.05, (0u64..4, any::<bool>()));
    let rarely = |most: usize| prop_oneof![3 => Just(0), 1 => 1..=most];
    let constraints = rarely(2).prop_flat_map(|count| subsequence(CONSTRAINTS.to_vec(), count));
    let affinities = rarely(3).prop_flat_map(move |count| vec(affinity.clone(), count));
    let spreads = rarely(2).prop_flat_map(move |count| vec(spread.clone(), count));
    (constraints, affinities, spreads, distinct, pin).prop_map(
        |(constraints, affinities, spread, distinct, pin)| {
            let constraints = constraints.into_iter().map(str::to_owned).collect();
            let named = |(number, by_id): (u64, bool)| match by_id {
                true => node_id(number).to_string(),
                false => format!("n{number}"),
            };
            Placement { constraints, affinities, spread, distinct, node: pin.map(named) }
        },
    )
}

/// Returns the ID of the node with the given number.
pub fn node_id(number: u64) -> NodeId {
    // Shuffle the IDs so that their order differs from that of the names.
    NodeId(1 + number * 613 % 1009)
}

impl NodeParams {
    /// Returns the identity that the node registers with.
    pub fn identity(&self, number: u64) -> NodeIdentity {
        let mut attributes = BTreeMap::from([("volume./srv".to_owned(), "1".to_owned())]);
        let rack = RACKS[self.rack];
        attributes.extend((!rack.is_empty()).then(|| ("meta.rack".to_owned(), rack.to_owned())));
        attributes.extend(self.ssd.then(|| ("meta.disk".to_owned(), "ssd".to_owned())));
        let domain = Some(DOMAINS[self.domain].to_owned()).filter(|domain| !domain.is_empty());
        NodeIdentity {
            id: node_id(number),
            name: format!("n{number}"),
            machine_id: format!("m{number}"),
            boot_id: "b".into(),
            address: "127.0.0.1".into(),
            version: "0".into(),
            capacity: Resources { cpu_millis: 1024 << self.cores, memory_bytes: 1 << (30 + self.memory) },
            attributes,
            failure_domain: domain,
            leaving: None,
        }
    }

    /// Returns the same node in another rack.
    pub fn in_rack(&self, rack: usize) -> Self {
        Self { rack: rack % RACKS.len(), ..self.clone() }
    }
}

impl JobParams {
    /// Builds the job with the given number. System jobs get only constraints and a node pin as placement
    /// rules.
    pub fn job(&self, number: usize) -> Job {
        let mut groups = BTreeMap::new();
        for (at, params) in self.groups.iter().enumerate() {
            groups.insert(group_name(at), params.group(self.kind, at, number));
        }
        let mut job = Job::new(key(number), self.kind, groups);
        job.priority = self.priority;
        job
    }

    /// Returns the same job with another type.
    pub fn of_kind(&self, kind: JobType) -> Self {
        Self { kind, ..self.clone() }
    }

    /// Multiplies the resources of every group by `times`.
    pub fn grown(mut self, times: u64) -> Self {
        for group in &mut self.groups {
            group.cpu *= times;
            group.memory *= times;
        }
        self
    }

    /// Returns the same job with every group scaled to `count`.
    pub fn scaled(&self, count: u32) -> Self {
        let mut scaled = self.clone();
        scaled.groups.iter_mut().for_each(|group| group.count = count);
        scaled
    }
}

/// Returns the key of the job with the given number.
pub fn key(number: usize) -> JobKey {
    JobKey::new("default", format!("job{number}"))
}

fn group_name(at: usize) -> String {
    char::from(b'a' + at as u8).to_string()
}

impl GroupParams {
    fn group(&self, kind: JobType, at: usize, number: usize) -> Group {
        let resources = Resources { cpu_millis: self.cpu * 64, memory_bytes: self.memory * (64 << 20) };
        let mut task = Task { resources, ..Task::new("/bin/true") };
        let mount = Mount {
            volume: "data".to_owned(),
            to: "/data".to_owned(),
            read_only: false,
            options: Vec::new(),
        };
        task.mounts.extend(self.has_data.then_some(mount));
        let mut group = Group::new(kind, BTreeMap::from([(group_name(at), task)]));
        group.placement = self.placement.clone();
        (group.migrate, group.update) = (self.migrate, self.update);
        let volume = || {
            (
                "data".to_owned(),
                Volume { multi_writer: true, ..Volume::new(VolumeSource::Path("/srv".to_owned())) },
            )
        };
        group.volumes.extend(self.has_data.then(volume));
        if kind.is_per_node() {
            let Placement { constraints, node, .. } = self.placement.clone();
            group.placement = Placement { constraints, node, ..Placement::default() };
        } else {
            group.count = self.count;
        }
        group.ports.extend(self.static_port.map(|port| ("web".to_owned(), Port::fixed(port))));
        group.ports.extend((0..self.dynamic_ports).map(|at| (format!("p{at}"), Port::DYNAMIC)));
        group.depends_on.extend(self.dependency.and_then(|waits| dependency(waits, kind, at, number)));
        // A canary runs beside the old allocation.
        if group.stop_first_reason().is_some() {
            (group.update.canary, group.update.auto_promote) = (0, false);
        }
        group
    }
}

/// Returns a dependency on the previous group, or on the first group of the previous job, which may not be
/// submitted.
fn dependency(
    (own, condition): (bool, Condition),
    kind: JobType,
    at: usize,
    number: usize,
) -> Option<Dependency> {
    let own = own && at > 0 && !kind.is_per_node();
    let job = format!("job{}", number.checked_sub(1)?);
    match own {
        true => Some(Dependency { job: None, group: Some(group_name(at - 1)), condition }),
        // Only the first job is depended on, because it is never a system job.
        false => (number == 1).then(|| Dependency { job: Some(job), group: Some(group_name(0)), condition }),
    }
}
