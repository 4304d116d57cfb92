//! The lines of the overview. A job, a node or a condition has one line, which includes its alert.

use proto::ids::JobKey;
use proto::links;
use proto::model::ExitReason::{Exit, Stopped};
use proto::model::{Alert, AlertSubject, DeploymentStatus, Health, Liveness, MonitoredKind, MonitoredState};
use proto::time::Timestamp;
use proto::view::{AllocView, JobStatus, TaskView};

use super::job_header::JobHeader;
use super::overview::{Overview, SHOWN};
use crate::components::{Action, Badge, Tone, job_name};

/// The sections of the list, in their order. Within one, the lines are sorted by name, so they keep their places.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// Nothing happens until a person decides.
    Decision,
    /// A server or a node, which is the likely cause if jobs are down too.
    Host,
    Job,
    Warning,
    Acknowledged,
    InProgress,
}

pub(super) struct Item {
    pub(super) rank: Rank,
    /// Identifies the line in live updates.
    pub(super) id: String,
    pub(super) badge: Badge,
    pub(super) name: String,
    pub(super) url: String,
    pub(super) since: Option<Timestamp>,
    pub(super) cause: String,
    /// When the step at the end of `cause` is due.
    pub(super) next_at: Option<Timestamp>,
    pub(super) tail: String,
    /// Labels and URLs, which are shown with the details.
    pub(super) links: Vec<(&'static str, String)>,
    pub(super) actions: Vec<Action>,
    /// The subjects of the alerts that report the same problem.
    subjects: Vec<AlertSubject>,
}

impl Item {
    fn new(rank: Rank, badge: Badge, (name, url): (String, String), cause: String) -> Self {
        let (since, next_at, tail, links, actions, subjects) = Default::default();
        Self {
            rank,
            id: name.clone(),
            badge,
            name,
            url,
            since,
            cause,
            next_at,
            tail,
            links,
            actions,
            subjects,
        }
    }

    fn of_job(header: &JobHeader) -> Self {
        let (job @ JobStatus { summary, deployment, .. }, url) = (&header.job, header.path());
        let is_halted = deployment.status == DeploymentStatus::Failed && deployment.health_gated;
        let waits =
            is_halted || deployment.awaiting_promotion || deployment.status == DeploymentStatus::Paused;
        let (rank, badge, cause) = match &deployment.failure {
            None if deployment.awaiting_promotion && !summary.health.is_down() => {
                let version = deployment.version;
                let cause = format!("The canaries of v{version} are healthy and wait for your decision.");
                (Rank::Decision, Badge::new(Tone::Warn, "canary"), cause)
            }
            Some(failure) if waits => {
                let cause = format!("{}: {}", deployment.message, failure.message);
                (Rank::Decision, Badge::deployment(&deployment.status), cause)
            }
            _ if summary.health.is_down() => {
                (Rank::Job, Badge::health(&summary.health), summary.message.clone())
            }
            _ if waits => (Rank::Decision, Badge::deployment(&deployment.status), deployment.message.clone()),
            _ => (Rank::InProgress, Badge::new(Tone::Busy, "deploying"), deployment.message.clone()),
        };
        let exit = latest_failure(job).and_then(|(_, task)| Some(&task.last_exit.as_ref()?.tail));
        let others =
            deployment.failure.iter().map(|it| &it.tail).chain(job.recent_runs.iter().map(|run| &run.tail));
        // The first action promotes or resumes the deployment.
        let proceed = header.deployment_actions().into_iter().next().filter(|_| waits);
        let may_roll_back = header.viewer.can_deploy && (waits || summary.health == Health::Failing);
        let back = header.roll_back().filter(|_| may_roll_back);
        let link = |tab: &'static str| (tab, format!("{url}/{}", tab.to_lowercase()));
        let key = JobKey::new(&summary.namespace, &summary.name);
        Self {
            since: summary.down_since.or(Some(deployment.started_at)),
            next_at: summary.next_at.filter(|_| rank == Rank::Job),
            tail: exit.into_iter().chain(others).find(|tail| !tail.is_empty()).cloned().unwrap_or_default(),
            links: ["Logs", "Usage", "Events"].map(link).into(),
            actions: proceed.into_iter().chain(back).collect(),
            subjects: subjects_of_job(&key),
            ..Self::new(rank, badge, (header.name(), url), cause)
        }
    }

    fn of_alert(alert: &Alert) -> Self {
        let target = match alert.namespace.as_ref().zip(alert.job.as_ref()) {
            Some((namespace, job)) => (job_name(namespace, job), links::job(namespace, job)),
            None => (alert.subject.to_string(), links::alert(alert.id)),
        };
        // A job in a crash loop keeps its line while it is healthy for a moment.
        let is_job = matches!(alert.subject, AlertSubject::Job(_));
        let (rank, id) =
            if is_job { (Rank::Job, target.0.clone()) } else { (Rank::Warning, alert.subject.to_string()) };
        Self {
            id,
            since: Some(alert.since),
            tail: alert.tail.clone(),
            subjects: vec![alert.subject.clone()],
            ..Self::new(rank, Badge::severity(&alert.severity), target, alert.summary.clone())
        }
    }
}

/// Returns the subjects whose alerts belong to the line of a job.
fn subjects_of_job(key: &JobKey) -> Vec<AlertSubject> {
    vec![AlertSubject::Job(key.clone()), AlertSubject::OomKills(key.clone())]
}

/// Returns the node whose loss is the reason why a job cannot be placed.
fn lost_node(job: &JobStatus) -> Option<&str> {
    let lost = job.allocs.iter().find(|alloc| alloc.lost && !alloc.state.is_terminal())?;
    (job.summary.health == Health::Waiting).then_some(&lost.node_name)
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
    pub(super) fn inbox(&self) -> Vec<Item> {
        let mut items: Vec<Item> = self.hosts().into_iter().chain(self.conditions()).collect();
        for header in &self.details {
            let job = Item::of_job(header);
            let subject = lost_node(&header.job)
                .filter(|_| job.rank == Rank::Job)
                .map(|node| AlertSubject::Node(node.to_owned()));
            match items.iter_mut().find(|host| subject.as_ref().is_some_and(|it| host.subjects.contains(it)))
            {
                Some(host) => {
                    host.cause += &format!(" Job {} waits for it.", job.name);
                    host.subjects.extend(job.subjects);
                }
                None => items.push(job),
            }
        }
        for (key, since, cause) in &self.out_of_memory {
            let target = (job_name(&key.namespace, &key.name), links::job(&key.namespace, &key.name));
            if items.iter().all(|item| item.id != target.0) {
                let subjects = subjects_of_job(key);
                let item = Item::new(Rank::Job, Badge::new(Tone::Warn, "memory"), target, cause.clone());
                items.push(Item { since: Some(*since), subjects, ..item });
            }
        }
        let alerts = self.open_alerts();
        let unlisted =
            alerts.iter().filter(|alert| !items.iter().any(|item| item.subjects.contains(&alert.subject)));
        items.extend(Vec::from_iter(unlisted.take(SHOWN).map(|alert| Item::of_alert(alert))));
        for item in &mut items {
            let own = alerts.iter().filter(|alert| item.subjects.contains(&alert.subject));
            let Some(alert) = own.min_by_key(|alert| alert.acknowledged.is_some()) else { continue };
            item.links.push(("Alert", links::alert(alert.id)));
            item.actions.extend(super::alerts::acknowledge(&self.viewer, alert));
            if alert.acknowledged.is_some() && item.rank != Rank::Decision {
                item.rank = Rank::Acknowledged;
            }
        }
        items.sort_by(|one, other| (one.rank, &one.id).cmp(&(other.rank, &other.id)));
        items
    }

    /// A server and a node on one host share a line.
    fn hosts(&self) -> Vec<Item> {
        let down = |target, cause| Item::new(Rank::Host, Badge::new(Tone::Bad, "down"), target, cause);
        let mut servers: Vec<_> = self.servers.items.iter().filter(|server| !server.reachable).collect();
        let mut items = Vec::new();

        for node in self.nodes.items.iter().filter(|node| node.liveness == Liveness::Down).take(SHOWN) {
            let mut cause = format!("The agent at {} has stopped sending heartbeats.", node.address);
            let mut subjects = vec![AlertSubject::Node(node.name.clone())];
            let prefix = format!("{}:", node.address);
            for server in servers.extract_if(.., |it| it.name == node.name || it.address.starts_with(&prefix))
            {
                cause += &format!(" Server {} on that host does not respond either.", server.name);
                subjects.push(AlertSubject::Quorum);
            }
            let item = down((format!("Node {}", node.name), links::node(&node.name)), cause);
            items.push(Item { since: Some(node.since), subjects, ..item });
        }

        for server in servers {
            let cause = format!("The server does not respond at {}.", server.address);
            let item = down((format!("Server {}", server.name), links::CLUSTER.to_owned()), cause);
            items.push(Item { subjects: vec![AlertSubject::Quorum], ..item });
        }
        items
    }

    fn conditions(&self) -> impl Iterator<Item = Item> {
        let down = self.monitored.items.iter().filter(|it| it.monitored.state == MonitoredState::Down);
        // One alert covers all copies that are near their memory limit.
        let down =
            down.filter(|it| it.monitored.kind != MonitoredKind::Memory || self.alerts.channels.is_empty());
        down.take(SHOWN).map(|it| {
            let (kind, name, node) = (it.monitored.kind.as_str(), &it.monitored.name, &it.node_name);
            let target = (format!("{name} on {node}"), links::node(node));
            let item = Item::new(Rank::Warning, Badge::new(Tone::Warn, kind), target, it.monitored.reason());
            let subject =
                AlertSubject::Monitored { kind: it.monitored.kind, name: name.clone(), node: node.clone() };
            Item { since: Some(it.monitored.since), subjects: vec![subject], ..item }
        })
    }
}
