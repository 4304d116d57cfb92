//! Simulated clients. They submit, update, scale, restart, revert, stop, start and purge jobs, control
//! their deployments, and retry unanswered requests.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::{AllocId, JobKey, JobVersion, RequestId};
use proto::model::{
    Backoff, Condition, Dependency, Eligibility, Group, Interval, Job, JobType, Lifecycle, Migrate,
    OnExhausted, OnLoss, Port, Reschedule, Resources, Restart, RestartOn, Task,
};
use server_core::state::{Alloc, Command, DeploymentAction, DrainStep, Kind, Outcome, Settings, Strategy};
use support::rng::Rng;

use crate::event::Event;
use crate::log::Proposer;
use crate::sim::{FAULT_PERIOD, Sim, trace_line};
use crate::{moves, releases, roles};

/// All client requests of a run.
#[derive(Default)]
pub struct Clients {
    pub requests: Vec<Request>,
}

/// One write request.
pub struct Request {
    pub id: RequestId,
    kind: Operation,
    pub acked: Option<Outcome>,
}

#[derive(Clone)]
enum Operation {
    Job(Kind),
    /// Sets the eligibility of the machine with this index, which may not be registered yet.
    Node(usize, Eligibility),
    /// Changes the drain of the machine with this index.
    Drain(usize, DrainStep),
    /// Restarts one of the job's allocations, chosen when the request is first sent.
    Alloc(JobKey, usize),
}

impl Sim {
    /// Generates and schedules all client requests of the run.
    pub fn schedule_requests(&mut self) {
        let rng = &mut self.rng.clients;
        let names: Vec<String> = (0..rng.within(1, 4)).map(|n| format!("job{n}")).collect();
        let mut jobs: BTreeMap<String, Job> = BTreeMap::new();
        let machines = self.machines.len();
        let count = rng.within(4, 16);
        // Half of the runs mostly deploy new versions, and send their requests in order.
        let deploys = rng.chance(500);
        for number in 0..count {
            let name = rng.pick(&names).clone();
            let mut kind = match jobs.get_mut(&name).filter(|_| deploys && rng.chance(750)) {
                Some(job) => deployment_operation(rng, job, machines),
                None => random_operation(rng, &name, &mut jobs, machines),
            };
            if let Operation::Job(Kind::PutJob { job, .. }) = &mut kind
                && roles::SEEDS_WITH_ROLES.contains(&self.seed)
            {
                roles::add_checks(job);
            }
            if let Operation::Job(Kind::PutJob { job, .. }) = &mut kind {
                job.colocate |= moves::SEEDS_WITH_MOVES.contains(&self.seed);
            }

            let id = RequestId(u128::from(self.seed) << 64 | u128::from(number + 1));
            self.clients.requests.push(Request { id, kind, acked: None });
            // Send the first requests early, so that faults hit running jobs.
            let at = match number {
                0 => rng.within(500, 4000),
                _ if deploys => (FAULT_PERIOD * number + rng.below(FAULT_PERIOD)) / count,
                1 | 2 => rng.within(500, 4000),
                _ => rng.within(3000, FAULT_PERIOD),
            };
            self.queue.at(at, Event::Client(number as usize));
        }
    }

    /// Schedules one more request.
    pub fn add_request(&mut self, at: u64, kind: Kind) {
        let number = self.clients.requests.len();
        let id = RequestId(u128::from(self.seed) << 64 | (number as u128 + 1));
        self.clients.requests.push(Request { id, kind: Operation::Job(kind), acked: None });
        self.queue.at(at, Event::Client(number));
    }

    /// Sends a request and schedules retries until it is answered.
    pub fn send_request(&mut self, at: usize) {
        if self.clients.requests[at].acked.is_some() {
            return;
        }
        let server = self.rng.clients.below(self.servers.len() as u64) as usize;
        // A follower forwards the request to the last leader it knows.
        let contacted = &self.servers[server];
        let server = contacted
            .known_leader
            .filter(|_| contacted.is_reachable(self.now))
            .map_or(server, |lead| lead.server);
        let leader = self.servers[server].leader.as_ref().filter(|leader| leader.epoch.is_some());
        let Some(lead) =
            leader.filter(|_| self.servers[server].frozen_until <= self.now).map(|leader| leader.lead)
        else {
            self.queue.at(self.now + 250, Event::Client(at));
            return;
        };
        let request = &mut self.clients.requests[at];
        let id = request.id;
        let kind = match request.kind.clone() {
            Operation::Job(kind) => kind,
            Operation::Node(machine, eligibility) => {
                Kind::NodeEligibility { node: self.machines[machine].disk.node, eligibility }
            }
            Operation::Drain(machine, step) => {
                Kind::DrainNode { node: self.machines[machine].disk.node, step }
            }
            Operation::Alloc(key, number) => {
                let is_of_job = |(id, alloc): (AllocId, &Alloc)| (*alloc.job == key).then_some(id);
                let of_job: Vec<AllocId> = self.state.allocs.iter().filter_map(is_of_job).collect();
                let alloc = of_job.get(number % of_job.len().max(1));
                Kind::RestartAlloc { alloc: alloc.copied().unwrap_or(AllocId(1)) }
            }
        };
        // Retries must send the same command, even if the machine or the job has changed.
        request.kind = Operation::Job(kind.clone());
        if self.bug.acknowledges_before_commit() {
            let now = self.steady_time(server);
            let mut view =
                self.servers[server].leader.as_ref().map(|proc| proc.view.clone()).unwrap_or_default();
            let command =
                Command { request: id, actor: "somebody".into(), ..Command::internal(now, kind.clone()) };
            self.clients.requests[at].acked = Some(view.apply(command).outcome);
        }
        self.propose(lead, Proposer::Client(at), kind, id);
        self.queue.at(self.now + 2500, Event::Client(at));
    }

    /// Records the response to a request, unless the response is lost.
    pub fn client_answered(&mut self, at: usize, outcome: Option<Outcome>) {
        let lost = !self.faults_ended && self.rng.clients.chance(100);
        let Some(outcome) = outcome.filter(|_| !lost) else { return };
        let request = &mut self.clients.requests[at];
        if request.acked.is_none() {
            request.acked = Some(outcome);
            trace_line!(self, "request {at} is acknowledged: {:?}", self.clients.requests[at].acked);
        }
    }
}

fn random_operation(
    rng: &mut Rng,
    name: &str,
    jobs: &mut BTreeMap<String, Job>,
    machines: usize,
) -> Operation {
    let key = JobKey::new("default", name);
    let put = |job: &Job, expected| {
        Operation::Job(Kind::PutJob {
            job: Box::new(job.clone()),
            expected,
            message: String::new(),
            found: Vec::new(),
        })
    };
    let Some(job) = jobs.get_mut(name) else {
        let job = job(rng, key, machines);
        jobs.insert(name.to_owned(), job.clone());
        return put(&job, None);
    };
    match rng.below(100) {
        0..=19 => {
            for group in job.groups.values_mut().filter(|group| !group.kind.is_per_node()) {
                group.count = rng.within(0, 5) as u32;
            }
            put(job, None)
        }
        20..=35 => {
            releases::release(rng, job);
            put(job, None)
        }
        36..=41 => put(job, Some(JobVersion(rng.within(0, 3)))),
        42..=43 => put(job, None),
        44..=45 => {
            job.colocate = !job.colocate;
            put(job, None)
        }
        46..=51 => {
            let group = rng.pick(&["a", "a", ""]).to_string();
            Operation::Job(Kind::ScaleJob { key, group, count: rng.within(0, 5) as u32 })
        }
        52..=57 => Operation::Job(Kind::RestartJob { key, group: None, at_once: rng.chance(400) }),
        58..=63 => Operation::Alloc(key, rng.below(10) as usize),
        64..=67 => Operation::Job(Kind::RevertJob { key, to: Some(JobVersion(rng.within(1, 4))) }),
        68..=76 => Operation::Job(Kind::StopJob { key, purge: false }),
        77..=81 => Operation::Job(Kind::StartJob { key }),
        82..=87 => {
            jobs.remove(name);
            Operation::Job(Kind::StopJob { key, purge: true })
        }
        88 => Operation::Job(Kind::PutSettings(random_settings(rng))),
        89..=93 => Operation::Drain(rng.below(machines as u64) as usize, drain(rng)),
        94..=96 => Operation::Node(rng.below(machines as u64) as usize, Eligibility::Cordoned),
        _ => Operation::Node(rng.below(machines as u64) as usize, Eligibility::Eligible),
    }
}

/// Returns a request that begins a deployment or interferes with one.
fn deployment_operation(rng: &mut Rng, job: &mut Job, machines: usize) -> Operation {
    use DeploymentAction::{Fail, Pause, Promote, Resume};
    let key = job.key.clone();
    Operation::Job(match rng.below(100) {
        0..=49 => {
            releases::release(rng, job);
            Kind::PutJob {
                job: Box::new(job.clone()),
                expected: None,
                message: String::new(),
                found: Vec::new(),
            }
        }
        50..=74 => {
            let action = *rng.pick(&[Promote, Promote, Pause, Resume, Resume, Fail]);
            Kind::ChangeDeployment { key, version: None, action }
        }
        75..=81 => Kind::RevertJob { key, to: None },
        82..=87 => Kind::RestartJob { key, group: None, at_once: false },
        88..=94 => Kind::ScaleJob { key, group: "a".into(), count: rng.within(0, 5) as u32 },
        _ => return Operation::Drain(rng.below(machines as u64) as usize, drain(rng)),
    })
}

/// Returns a cancellation or a drain with a random deadline.
fn drain(rng: &mut Rng) -> DrainStep {
    if rng.chance(400) {
        return DrainStep::Cancel;
    }
    let deadline = *rng.pick(&[None, Some(0), Some(3), Some(15), Some(60)]);
    // Some maintenances time out during a run, and others do not.
    let maintenance_timeout = deadline.map(|seconds| Duration::from_secs(1 + seconds));
    DrainStep::Begin {
        deadline: deadline.map(Duration::from_secs),
        maintenance_timeout,
        message: String::new(),
    }
}

/// Returns random settings with short retention, so that garbage collection runs often.
pub fn random_settings(rng: &mut Rng) -> Settings {
    let settings = Settings {
        events_per_subject: rng.within(3, 30) as usize,
        alloc_history_limit: rng.within(1, 10) as usize,
        alloc_gc_threshold: Duration::from_secs(rng.within(5, 60)),
        job_history_limit: rng.within(1, 4) as usize,
        preemption: rng.chance(500),
        reschedule_pause: Duration::from_secs(rng.within(1, 30)),
        ..Settings::default()
    };
    // The same range suits runs: some lost nodes return in time, and others do not.
    let lost_run_timeout = settings.reschedule_pause;
    Settings { lost_run_timeout, placement: Strategy::ALL[settings.events_per_subject % 2], ..settings }
}

fn job(rng: &mut Rng, key: JobKey, machines: usize) -> Job {
    let kind = kind(rng);
    let mut groups = BTreeMap::new();
    for name in ["a", "b"].iter().take(if rng.chance(250) { 2 } else { 1 }) {
        let own = if rng.chance(100) { self::kind(rng) } else { kind };
        groups.insert((*name).to_owned(), Box::new(group(rng, own, machines)));
    }
    add_dependencies(rng, &key, &mut groups);
    let priority = rng.within(1, 100) as u8;
    Job { priority, groups, colocate: priority.is_multiple_of(3), ..Job::new(key, kind, []) }
}

/// Randomly makes group `b` depend on group `a`, and group `a` on another job. Cycles between jobs are
/// possible.
fn add_dependencies(rng: &mut Rng, key: &JobKey, groups: &mut BTreeMap<String, Box<Group>>) {
    let other = format!("job{}", rng.within(0, 4));
    let first = *rng.pick(&[Condition::Started, Condition::Healthy, Condition::Completed]);
    let batch = groups.get("a").is_some_and(|group| group.kind.is_batch());
    let condition = if batch || first != Condition::Completed { first } else { Condition::Healthy };
    if rng.chance(400)
        && let Some(group) = groups.get_mut("b")
    {
        group.depends_on.push(Dependency { job: None, group: Some("a".to_owned()), condition });
    }
    if rng.chance(150)
        && other != key.name
        && let Some(group) = groups.get_mut("a")
    {
        let target_group = rng.chance(500).then(|| "a".to_owned());
        group.depends_on.push(Dependency { job: Some(other), group: target_group, condition: first });
    }
}

fn kind(rng: &mut Rng) -> JobType {
    match rng.below(100) {
        0..=57 => JobType::Service,
        58..=79 => JobType::Batch,
        80..=92 => JobType::System,
        _ => JobType::SysBatch,
    }
}

pub fn group(rng: &mut Rng, kind: JobType, machines: usize) -> Group {
    let batch = kind.is_batch();
    let mut tasks = BTreeMap::new();
    for name in ["main", "side"].iter().take(if rng.chance(300) { 2 } else { 1 }) {
        let critical = rng.chance(150);
        tasks.insert((*name).to_owned(), Task { critical, ..task(rng, machines) });
    }
    for (name, lifecycle) in hooks(rng) {
        tasks.insert(name.to_owned(), Task { lifecycle, ..task(rng, machines) });
    }
    let max_run = (batch && rng.chance(200)).then(|| Duration::from_millis(rng.within(500, 20_000)));
    let mut ports = BTreeMap::new();
    if rng.chance(200) {
        ports.insert("web".to_owned(), Port::fixed(8080 + rng.below(2) as u16));
    }
    if rng.chance(300) {
        ports.insert("any".to_owned(), Port::DYNAMIC);
    }
    let on_exhausted =
        *rng.pick(&[OnExhausted::Move, OnExhausted::Move, OnExhausted::Stay, OnExhausted::Fail]);
    let restart = Restart {
        attempts: *rng.pick(&[None, Some(0), Some(1), Some(3)]),
        interval: *rng.pick(&[Interval::Forever, Interval::Window(Duration::from_secs(20))]),
        delay: Duration::from_millis(rng.within(100, 1500)),
        backoff: Backoff::Exponential,
        max_delay: Duration::from_secs(5),
        jitter_percent: 10,
        on_exhausted,
        on: *rng.pick(&[RestartOn::Any, RestartOn::Any, RestartOn::Failure, RestartOn::Never]),
    };
    let base = if batch { Reschedule::BATCH } else { Reschedule::SERVICE };
    let reschedule = Reschedule {
        delay: Duration::from_millis(rng.within(200, 4000)),
        max_delay: Duration::from_secs(rng.within(4, 20)),
        attempts: *rng.pick(&[None, None, Some(1), Some(3)]),
        ..base
    };
    let count = if kind.is_per_node() { 1 } else { rng.within(1, 5) as u32 };
    let min_healthy_ms = rng.within(0, 4000);
    let migrate = Migrate {
        max_parallel: rng.within(1, 3) as u32,
        min_healthy_time: Duration::from_millis(min_healthy_ms),
        healthy_deadline: Duration::from_millis(min_healthy_ms + rng.within(1000, 20_000)),
    };
    let is_fenced = !kind.is_per_node() && rng.chance(400);
    let stop_after = is_fenced.then(|| Duration::from_millis(rng.within(1500, 8000)));
    let group =
        Group { migrate, count, ports, max_run, restart, reschedule, stop_after, ..Group::new(kind, tasks) };
    let on_loss = match rng.within(0, 5) {
        0 if kind != JobType::System => OnLoss::Wait,
        1 if kind == JobType::Service && !is_fenced => OnLoss::KeepOriginal,
        _ => OnLoss::KeepReplacement,
    };
    Group { update: releases::update_policy(rng, &group), on_loss, ..group }
}

/// Returns a random selection of lifecycle hooks and sidecars.
fn hooks(rng: &mut Rng) -> Vec<(&'static str, Lifecycle)> {
    let all = [
        ("before", Lifecycle::Prestart { sidecar: false }),
        ("proxy", Lifecycle::Prestart { sidecar: true }),
        ("after", Lifecycle::Poststart { sidecar: false }),
        ("shipper", Lifecycle::Poststart { sidecar: true }),
        ("sweep", Lifecycle::Poststop),
    ];
    let some = rng.chance(350);
    all.into_iter().filter(|_| some && rng.chance(400)).collect()
}

fn task(rng: &mut Rng, machines: usize) -> Task {
    let mode = *rng.pick(&["steady", "steady", "crashy"]);
    let mut env = BTreeMap::from([("mode".to_owned(), mode.to_owned())]);
    if rng.chance(150) {
        let on: Vec<String> = (0..machines).filter(|_| rng.chance(500)).map(|at| at.to_string()).collect();
        env.insert("cannot".into(), on.join(","));
    }
    Task {
        env,
        resources: Resources { cpu_millis: rng.within(50, 500), memory_bytes: rng.within(16, 600) << 20 },
        ..Task::new("/bin/true")
    }
}
