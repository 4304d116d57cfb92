//! The first screen: what is broken and why, followed by deployments, alerts, quorum and capacity.

use askama::Template;
use proto::links;
use proto::model::ExitReason::{Exit, Stopped};
use proto::model::{Alert, Health, Liveness, MonitoredState, Resources};
use proto::text::count;
use proto::time::Timestamp;
use proto::view::{
    AlertList, AllocView, DeploymentView, JobList, JobStatus, MonitoredList, NodeList, NodeView, ServerList,
    TaskView,
};

use crate::components::{Badge, Deployment, Empty, Meter, Output, Prose, Quorum, Time, Tone, job_name};
use crate::layout::{Page, Section};
use crate::viewer::Viewer;

/// The most entries of each list. A link leads to the others.
pub const SHOWN: usize = 12;

#[derive(Debug, Template)]
#[template(path = "pages/overview.html")]
pub struct Overview {
    pub viewer: Viewer,
    pub jobs: JobList,
    /// The first [`SHOWN`] jobs that are down.
    pub failing: Vec<JobStatus>,
    /// The deployments that are running or paused.
    pub deployments: Vec<DeploymentView>,
    pub alerts: AlertList,
    pub nodes: NodeList,
    pub monitored: MonitoredList,
    pub servers: ServerList,
}

/// Something that is broken now.
struct Problem {
    badge: Badge,
    name: String,
    url: String,
    logs: Option<String>,
    since: Option<Timestamp>,
    cause: String,
    /// When the step at the end of `cause` is due.
    next_at: Option<Timestamp>,
    /// The latest failure of a task: where it ran, how it ended and when.
    exit: Option<(String, Timestamp)>,
    tail: String,
}

impl Problem {
    fn new(badge: Badge, name: String, url: String, since: Option<Timestamp>, cause: String) -> Self {
        Self { badge, name, url, logs: None, since, cause, next_at: None, exit: None, tail: String::new() }
    }

    fn of_job(job: &JobStatus) -> Self {
        let summary = &job.summary;
        let (name, url) =
            (job_name(&summary.namespace, &summary.name), links::job(&summary.namespace, &summary.name));
        let logs = (!job.allocs.is_empty()).then(|| format!("{url}/logs"));
        let problem =
            Self::new(Badge::health(&summary.health), name, url, summary.down_since, summary.message.clone());
        let mut problem = Self { logs, next_at: summary.next_at, ..problem };
        if let Some((alloc, task)) = latest_failure(job)
            && let Some(exit) = &task.last_exit
        {
            let text = format!("{} on {}: {}", alloc.name, alloc.node_name, task.last_exit_text);
            (problem.exit, problem.tail) = (Some((text, exit.at)), exit.tail.clone());
        } else if let Some(run) = job.recent_runs.iter().find(|run| !run.tail.is_empty()) {
            problem.tail.clone_from(&run.tail);
        }
        problem
    }
}

/// Returns the task of a failing job that failed last.
fn latest_failure(job: &JobStatus) -> Option<(&AllocView, &TaskView)> {
    let tasks = job.allocs.iter().flat_map(|alloc| alloc.tasks.iter().map(move |task| (alloc, task)));
    let failed = tasks.filter_map(|(alloc, task)| {
        let exit = task.last_exit.as_ref().filter(|exit| !matches!(exit.reason, Exit(0) | Stopped))?;
        Some((exit.at, alloc, task))
    });
    let latest = failed.max_by_key(|(at, ..)| *at).filter(|_| job.summary.health == Health::Failing);
    latest.map(|(_, alloc, task)| (alloc, task))
}

impl Overview {
    #[must_use]
    pub fn page(&self) -> Page {
        let (tone, headline) = self.headline();
        Page::new(Section::Overview, if tone == Tone::Good { "Overview" } else { &headline }, self)
    }

    fn jobs_with(&self, is_counted: impl Fn(Health) -> bool) -> usize {
        self.jobs.items.iter().filter(|job| is_counted(job.health)).count()
    }

    fn jobs_down(&self) -> usize {
        self.jobs_with(Health::is_down)
    }

    fn jobs_by_health(&self) -> impl Iterator<Item = (Badge, usize)> {
        // The list is sorted by health.
        let groups = self.jobs.items.chunk_by(|one, other| one.health == other.health);
        groups.map(|jobs| (Badge::health(&jobs[0].health), jobs.len()))
    }

    fn nodes_up(&self) -> usize {
        self.nodes.items.iter().filter(|node| node.liveness == Liveness::Up).count()
    }

    fn open_alerts(&self) -> Vec<&Alert> {
        self.alerts.items.iter().filter(|alert| alert.ended.is_none()).collect()
    }

    /// Summarizes the cluster in a few words. They are good news only if nothing at all needs attention.
    fn headline(&self) -> (Tone, String) {
        let servers_down = self.servers.items.iter().filter(|server| !server.reachable).count();
        let down = [
            (self.jobs_down(), "job"),
            (self.nodes.items.len() - self.nodes_up(), "node"),
            (servers_down, "server"),
        ];
        let verb = if down.iter().map(|(n, _)| n).sum::<usize>() == 1 { "is" } else { "are" };
        let down: Vec<_> = down.iter().filter(|(n, _)| *n > 0).map(|(n, noun)| count(*n, noun)).collect();
        let (alerts, pending) =
            (self.open_alerts().len(), self.jobs_with(|health| health == Health::Pending));
        let unknown = self.jobs_with(|health| health == Health::Unknown);
        let waiting =
            self.deployments.iter().filter(|it| it.awaiting_promotion || it.failure.is_some()).count();
        match () {
            () if !down.is_empty() => (Tone::Bad, format!("{} {verb} down", down.join(" and "))),
            () if alerts > 0 => (Tone::Warn, count(alerts, "open alert")),
            () if !self.problems().is_empty() => (Tone::Warn, "A node reports a problem".to_owned()),
            () if unknown > 0 => (Tone::Warn, format!("The health of {} is unknown", count(unknown, "job"))),
            () if waiting > 0 => (Tone::Warn, format!("{} waiting for you", count(waiting, "deployment"))),
            () if pending > 0 => {
                (Tone::Busy, format!("Nothing is failing, {} starting", count(pending, "job")))
            }
            () if self.jobs.items.is_empty() => (Tone::Idle, "No jobs yet".to_owned()),
            () => (Tone::Good, "Everything is healthy".to_owned()),
        }
    }

    /// Lists servers and nodes before jobs, because they are the likely cause if both are down.
    fn problems(&self) -> Vec<Problem> {
        let down = || Badge::new(Tone::Bad, "down");
        let servers = self.servers.items.iter().filter(|server| !server.reachable).map(|server| {
            let cause = format!("The server does not respond at {}.", server.address);
            Problem::new(down(), format!("Server {}", server.name), links::CLUSTER.to_owned(), None, cause)
        });
        let nodes = self.nodes.items.iter().filter(|node| node.liveness == Liveness::Down).map(|node| {
            let cause = format!("The agent at {} has stopped sending heartbeats.", node.address);
            Problem::new(
                down(),
                format!("Node {}", node.name),
                links::node(&node.name),
                Some(node.since),
                cause,
            )
        });
        let monitored = self.monitored.items.iter().filter(|it| it.monitored.state == MonitoredState::Down);
        let monitored = monitored.map(|it| {
            let (badge, node) = (Badge::new(Tone::Warn, it.monitored.kind.as_str()), &it.node_name);
            let (since, cause) = (Some(it.monitored.since), it.monitored.reason());
            Problem::new(badge, format!("{} on {node}", it.monitored.name), links::node(node), since, cause)
        });
        let jobs = self.failing.iter().map(Problem::of_job);
        servers.chain(nodes.take(SHOWN)).chain(jobs).chain(monitored.take(SHOWN)).collect()
    }

    fn shows_job_of(&self, alert: &Alert) -> bool {
        let mut jobs = self.failing.iter().map(|job| &job.summary);
        jobs.any(|job| {
            (Some(&job.namespace), Some(&job.name)) == (alert.namespace.as_ref(), alert.job.as_ref())
        })
    }

    fn eligible_nodes(&self) -> impl Iterator<Item = &NodeView> {
        self.nodes.items.iter().filter(|node| Badge::node(node).tone == Tone::Good)
    }

    /// Returns the reserved CPU and memory of the nodes that accept new allocations.
    fn capacity(&self) -> [Meter; 2] {
        let up = self.eligible_nodes();
        let zero = Resources::default();
        let (used, all) =
            up.fold((zero, zero), |(used, all), it| (used.plus(it.used), all.plus(it.capacity)));
        [
            Meter::cpu("CPU reserved", used.cpu_millis, all.cpu_millis),
            Meter::memory("Memory reserved", used.memory_bytes, all.memory_bytes),
        ]
    }
}
