//! Measures the node, its tasks and its routes, and reports the tasks that stay near their memory limit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client_core::forecast::{NEAR_LIMIT_TIME, is_near_limit};
use client_core::node_conditions::{Disk, DiskProbe};
use client_core::spec::Spec;
use executor::CgroupUsage;
use futures::FutureExt as _;
use proto::history::{DISK, NODE, TaskKey, route_key};
use proto::ids::AllocId;
use proto::model::{Limits, MonitoredKind};
use proto::time::millis;
use proto::units::show_size;
use proto::wire::v1::{UsagePeriod, UsageTotals};
use tokio::time::{Instant, timeout_at};

use crate::node::host_usage::Reading;
use crate::node::problems::{Problem, Scoped};
use crate::runner::allocs::manager;
use crate::runner::allocs::view::View;
use crate::runner::tasks::perform::{Context, attempt_id};

/// The time in which the drivers must measure all tasks that have no cgroups of their own.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The allocation and the task's name.
type TaskId = (AllocId, String);

/// The counters of a task's current attempt.
#[derive(Clone, Debug)]
pub(super) struct TaskReading {
    pub(super) alloc: AllocId,
    pub(super) name: String,
    pub(super) spec: Arc<Spec>,
    pub(super) usage: CgroupUsage,
    /// The number of out-of-memory kills in all attempts.
    pub(super) oom_kills: u64,
    /// The memory limit that caused the latest kill. 0 if there was no kill, or if the task's limit was not
    /// the cause.
    killed_at_bytes: u64,
    attempt: u32,
    /// 0 unless the task is running.
    pid: u32,
}

/// Keeps the previous readings, because usage is the difference between two readings.
pub(super) struct Sampler {
    sampled_at: Instant,
    host: Option<Reading>,
    tasks: BTreeMap<TaskId, TaskReading>,
    /// The condition of each task that is near its memory limit. Dropping an entry clears the condition.
    near_limit: BTreeMap<TaskId, Scoped>,
}

impl Sampler {
    pub(super) fn new() -> Self {
        Self { sampled_at: Instant::now(), host: None, tasks: BTreeMap::new(), near_limit: BTreeMap::new() }
    }

    /// Returns the latest readings of the tasks whose CPU time could be measured.
    pub(super) fn readings(&self) -> Vec<TaskReading> {
        self.tasks.values().filter(|task| task.usage.cpu_us.is_some()).cloned().collect()
    }

    /// Takes new readings, updates the memory conditions, and returns the usage since the previous readings.
    /// Returns `None` on the first call, and if the tasks cannot be read.
    pub(super) async fn sample(
        &mut self,
        context: &Context,
        manager: &manager::Handle,
        disks: &[Disk],
    ) -> Option<UsagePeriod> {
        let views = manager.views().await.ok()?;
        let read =
            move || (Instant::now(), Reading::now(), Vec::from_iter(views.values().flat_map(read_tasks)));
        let (now, host, mut tasks) = context.run_blocking(read).await.ok()?;
        // The timeout is not an error: the tasks that were not measured in time get a gap in their history.
        timeout_at(now + DRIVER_TIMEOUT, fill_in_from_drivers(context, &mut tasks)).await.ok();

        let elapsed = now - std::mem::replace(&mut self.sampled_at, now);
        let tasks = tasks.into_iter().map(|task| ((task.alloc, task.name.clone()), task)).collect();
        let before = std::mem::replace(&mut self.tasks, tasks);
        // The first call returns here, because it has no earlier reading to compare with.
        let host_before = self.host.replace(host)?;
        let host = host.since(host_before);
        self.report_memory(context);

        // This rounds to the nearest second.
        let seconds = ((millis(elapsed) + 500) / 1000).max(1);
        let mut subjects: BTreeMap<_, _> =
            disk_usage(disks, seconds).chain(take_route_traffic(context, seconds)).collect();
        if let Some((used, total)) = host.and_then(|host| host.used.zip(host.total)) {
            let totals = UsageTotals {
                cpu_ms: used.cpu_millis * seconds,
                peak_cpu_millis: used.cpu_millis,
                limit_cpu_millis: total.cpu_millis,
                ..UsageTotals::of_space(seconds, used.memory_bytes, total.memory_bytes)
            };
            subjects.insert(NODE.to_owned(), totals);
        }
        for (id, task) in &self.tasks {
            let totals = task.since(before.get(id), seconds);
            if totals != UsageTotals::default() {
                subjects.entry(task.key().to_key()).or_default().add(&totals);
            }
        }

        // A sample counts toward the stored period in which it ends, so `start` is the time of this reading.
        Some(UsagePeriod { start: proto::time::now().0 / 1000, subjects })
    }

    /// Raises or keeps a condition for each task near its memory limit, and clears the conditions of all
    /// other tasks.
    fn report_memory(&mut self, context: &Context) {
        let mut before = std::mem::take(&mut self.near_limit);
        for (id, task) in &self.tasks {
            let Some((bytes, limit)) = task.usage.resident_bytes.zip(task.limits().memory_bytes) else {
                continue;
            };
            if !is_near_limit(bytes, limit, before.contains_key(id)) {
                continue;
            }

            let raise = || {
                let condition =
                    context.conditions.of_task(task.alloc, &task.name).scoped(task.key().to_string());
                let limit = show_size(limit);
                let message = format!("stays near its memory limit of {limit}, not counting the page cache");
                let problem = Problem::overdue(message, NEAR_LIMIT_TIME).of_kind(MonitoredKind::Memory);
                condition.set(Some(problem));
                condition
            };
            self.near_limit.insert(id.clone(), before.remove(id).unwrap_or_else(raise));
        }
    }
}

impl TaskReading {
    pub(super) fn key(&self) -> TaskKey<'_> {
        let spec = &self.spec;
        TaskKey { job: spec.job_key(), group: &spec.group_name, task: &self.name, index: Some(spec.index) }
    }

    pub(super) fn limits(&self) -> Limits {
        self.spec.group.tasks.get(&self.name).map(|task| task.limits).unwrap_or_default()
    }

    /// Returns the usage since the previous reading. Without one, the task has started in the meantime.
    fn since(&self, before: Option<&Self>, seconds: u64) -> UsageTotals {
        let oom_kills = self.oom_kills.saturating_sub(before.map_or(0, |before| before.oom_kills));
        // A kill shows that the task reached its limit between two samples, so the limit counts as the peak.
        let peak_bytes = if oom_kills > 0 { self.killed_at_bytes } else { 0 };

        let growth_ms = |counter: fn(&CgroupUsage) -> Option<u64>| {
            // The counters of a new attempt start at 0.
            let start = match before {
                Some(before) if before.attempt == self.attempt && before.pid != 0 => counter(&before.usage)?,
                _ => 0,
            };
            Some(counter(&self.usage)?.saturating_sub(start) / 1000)
        };
        let Some((cpu_ms, bytes)) = growth_ms(|usage| usage.cpu_us).zip(self.usage.resident_bytes) else {
            return UsageTotals { oom_kills, peak_kib: peak_bytes >> 10, ..UsageTotals::default() };
        };

        UsageTotals {
            oom_kills,
            cpu_ms,
            peak_kib: peak_bytes.max(bytes) >> 10,
            peak_cpu_millis: cpu_ms / seconds,
            limit_cpu_millis: self.limits().cpu_millis.unwrap_or(0),
            // The kernel adds up the time of all cores, so the counter can exceed the elapsed time.
            throttled_ms: growth_ms(|usage| usage.throttled_us).unwrap_or(0).min(seconds * 1000),
            ..UsageTotals::of_space(seconds, bytes, self.limits().memory_bytes.unwrap_or(0))
        }
    }
}

/// Reads the cgroups of an allocation's running tasks. Also returns the tasks that are not running but have
/// had out-of-memory kills, so that those kills are recorded.
fn read_tasks(view: &View) -> impl Iterator<Item = TaskReading> {
    view.status.tasks.iter().filter(|task| task.pid != 0 || task.oom_kills.is_some()).map(|task| {
        let kills_at_limit = task.oom_kills.filter(|kills| !kills.last.node_exhausted);
        TaskReading {
            alloc: view.status.id,
            name: task.name.clone(),
            spec: view.spec.clone(),
            usage: if task.pid == 0 { CgroupUsage::default() } else { CgroupUsage::of_process(task.pid) },
            oom_kills: task.oom_kills.map_or(0, |kills| kills.count),
            killed_at_bytes: kills_at_limit.and_then(|kills| kills.last.limit_bytes).unwrap_or(0),
            attempt: task.attempt,
            pid: task.pid,
        }
    })
}

/// Completes the readings of tasks without their own cgroups, as under an agent without root.
async fn fill_in_from_drivers(context: &Context, tasks: &mut [TaskReading]) {
    for TaskReading { alloc, name, attempt, usage, .. } in tasks.iter_mut().filter(|task| task.pid != 0) {
        let is_incomplete = usage.cpu_us.is_none() || usage.resident_bytes.is_none();
        // The task may have exited in the meantime, so an error only leaves a gap.
        if is_incomplete && let Ok(Ok(stats)) = context.driver.stats(attempt_id(*alloc, name, *attempt)).await
        {
            usage.cpu_us = usage.cpu_us.or(stats.cpu_us);
            usage.resident_bytes = usage.resident_bytes.or(stats.memory_bytes);
            usage.working_set_bytes = stats.memory_bytes;
        }
    }
}

/// Returns the used space of each file system, keyed by the first of its paths.
fn disk_usage(disks: &[Disk], seconds: u64) -> impl Iterator<Item = (String, UsageTotals)> {
    let mut devices = BTreeSet::new();
    disks.iter().filter_map(move |disk| {
        let DiskProbe::Usage { device, space, .. } = disk.probe else { return None };
        if !devices.insert(device) {
            return None;
        }

        let totals = UsageTotals::of_space(seconds, space.total.saturating_sub(space.free), space.total);
        Some((format!("{DISK}{}", disk.path), totals))
    })
}

/// Returns the traffic of each route since the previous call, and resets the counters. An idle route is
/// included, so that it does not look like a gap.
fn take_route_traffic(context: &Context, seconds: u64) -> Vec<(String, UsageTotals)> {
    let reported = context.unrecorded_traffic.take().now_or_never().unwrap_or_default().routes;
    let describe = |name: String| {
        let traffic = reported.0.get(&name).copied().unwrap_or_default();
        let totals = UsageTotals {
            seconds,
            requests: traffic.requests(),
            client_errors: traffic.client_errors(),
            server_errors: traffic.server_errors() + traffic.unanswered,
            latency_us: traffic.total_micros,
            peak_latency_us: traffic.max_micros,
            ..UsageTotals::default()
        };
        (route_key(&name), totals)
    };

    let catalog = context.catalog.current();
    let routes =
        catalog.ingress().into_iter().flat_map(|config| &config.routes).map(|entry| entry.route.name());
    // A route may have been removed since its last requests.
    routes.chain(reported.0.keys().cloned()).map(describe).collect()
}
