//! The usage history of a job, an allocation, a node or a route.

use std::time::Duration;

use askama::Template;
use proto::links;
use proto::model::Event;
use proto::text::{format_duration, size};
use proto::view::{RouteView, UsagePoint, UsageSeries, UsageView};

use super::alloc::AllocHeader;
use super::job_header::JobHeader;
use crate::components::{Chart, Empty, Line, Prose, RouteTable, url};
use crate::layout::{Page, Section};

/// A period that the charts can show. It ends now.
#[derive(Clone, Copy, Debug)]
pub struct TimeRange {
    pub name: &'static str,
    pub length: Duration,
    pub step: Duration,
}

const DEFAULT_RANGE: TimeRange = TimeRange::new("24h", 24, 10);
pub const RANGES: [TimeRange; 5] = [
    TimeRange::new("1h", 1, 1),
    TimeRange::new("6h", 6, 2),
    DEFAULT_RANGE,
    TimeRange::new("7d", 7 * 24, 60),
    TimeRange::new("30d", 30 * 24, 240),
];

impl TimeRange {
    const fn new(name: &'static str, hours: u64, step_minutes: u64) -> Self {
        Self { name, length: Duration::from_hours(hours), step: Duration::from_mins(step_minutes) }
    }

    #[must_use]
    pub fn named_or_fitting(name: &str, age: Option<Duration>) -> Self {
        let fits =
            |range: &Self| range.length < DEFAULT_RANGE.length && age.is_some_and(|age| age <= range.length);
        RANGES
            .into_iter()
            .find(|range| range.name == name)
            .or(RANGES.into_iter().find(fits))
            .unwrap_or(DEFAULT_RANGE)
    }
}

/// The most series with charts. A list selects the others.
const SERIES_SHOWN: usize = 6;

const CPU: &[Line] = &[
    ("mean", |point| sampled(point, point.cpu_millis)),
    ("peak", |point| sampled(point, point.peak_cpu_millis)),
];
const SPACE: &[Line] =
    &[("mean", |point| sampled(point, point.used_bytes)), ("peak", |point| sampled(point, point.peak_bytes))];
const THROTTLING: &[Line] = &[("time paused", |point| sampled(point, point.throttled_percent))];
const REQUESTS: &[Line] = &[
    ("all", |point| Some(point.requests)),
    ("4xx", |point| Some(point.client_errors)),
    ("5xx", |point| Some(point.server_errors)),
];
const LATENCY: &[Line] = &[
    ("mean", |point| (point.requests > 0).then_some(point.latency_us)),
    ("peak", |point| (point.requests > 0).then_some(point.peak_latency_us)),
];

/// A task that was killed between two samples has a point with nothing but its OOM kills.
fn sampled(point: &UsagePoint, value: u64) -> Option<u64> {
    (point.sampled_ms > 0).then_some(value)
}

#[derive(Debug)]
pub enum Subject {
    Job(Box<JobHeader>),
    Alloc(Box<AllocHeader>),
    Node(String),
    Route(Box<RouteView>),
}

impl Subject {
    /// Returns the namespace and the name of the job whose events and logs belong to the charts, or empty strings.
    #[must_use]
    pub fn job(&self) -> (&str, &str) {
        match self {
            Self::Job(header) => (&header.job.summary.namespace, &header.job.summary.name),
            Self::Alloc(header) => (&header.alloc.namespace, &header.alloc.job),
            Self::Route(route) => (&route.namespace, &route.job),
            Self::Node(_) => ("", ""),
        }
    }

    #[must_use]
    pub fn node(&self) -> &str {
        match self {
            Self::Node(name) => name,
            Self::Alloc(header) => &header.alloc.node_name,
            Self::Job(_) | Self::Route(_) => "",
        }
    }
}

#[derive(Debug, Template)]
#[template(path = "pages/usage.html")]
pub struct Usage<'a> {
    pub subject: Subject,
    pub view: &'a UsageView,
    pub events: Vec<Event>,
    /// A name from [`RANGES`].
    pub range: &'a str,
    /// The name of the selected series, or empty.
    pub only: &'a str,
}

impl Usage<'_> {
    #[must_use]
    pub fn page(&self) -> Page {
        let (section, name) = match &self.subject {
            Subject::Node(name) => (Section::Nodes, name.as_str()),
            Subject::Route(route) => (Section::Services, route.name.as_str()),
            other => (Section::Jobs, other.job().1),
        };
        Page::new(section, &format!("Usage of {name}"), self).with_script("charts.js")
    }

    fn link(&self) -> String {
        let (namespace, job) = self.subject.job();
        url(links::LOGS, &[("namespace", namespace), ("job", job), ("node", self.subject.node())])
    }

    fn step(&self) -> String {
        format_duration(Duration::from_millis(self.view.step_ms))
    }

    fn shown(&self) -> Vec<&UsageSeries> {
        let mut shown: Vec<_> = self
            .view
            .series
            .iter()
            .filter(|series| self.only.is_empty() || series.name == self.only)
            .collect();
        // Disks come last, because they are the first to be left out.
        shown.sort_by_key(|series| is_disk(series));
        shown.truncate(SERIES_SHOWN);
        shown
    }

    fn charts<'s>(&'s self, series: &'s UsageSeries, link: &'s str) -> Vec<Chart<'s>> {
        let points = &series.points[..];
        let chart = |title, lines, show: fn(u64) -> String, levels| Chart {
            title,
            view: self.view,
            points,
            lines,
            levels,
            show,
            events: &self.events[..],
            link,
        };

        if matches!(self.subject, Subject::Route(_)) {
            return vec![
                chart("Requests", REQUESTS, |count| count.to_string(), Vec::new()),
                chart("Latency", LATENCY, |micros| format!("{:.1} ms", micros as f64 / 1000.0), Vec::new()),
            ];
        }

        let latest = points.iter().rfind(|point| point.sampled_ms > 0).unwrap_or(&series.total);
        let reserved_bytes = series.reserved.map(|reserved| reserved.memory_bytes);
        let space_levels = levels(series, reserved_bytes, latest.limit_bytes);
        if is_disk(series) {
            return vec![chart("Disk space", SPACE, size, space_levels)];
        }

        let reserved_millis = series.reserved.map(|reserved| reserved.cpu_millis);
        let cpu_levels = levels(series, reserved_millis, latest.limit_cpu_millis);
        let mut charts = vec![
            chart("CPU", CPU, |millis| format!("{millis}m"), cpu_levels),
            chart("Memory", SPACE, size, space_levels),
        ];
        if points.iter().any(|point| point.throttled_percent > 0) {
            charts.push(chart("CPU throttling", THROTTLING, |percent| format!("{percent}%"), Vec::new()));
        }
        charts
    }
}

/// Returns the horizontal lines of a chart. A reservation that equals the limit has no line of its own.
fn levels(series: &UsageSeries, reserved: Option<u64>, limit: Option<u64>) -> Vec<(&'static str, u64)> {
    let mut levels = Vec::new();
    if let Some(value) = reserved
        && reserved != limit
    {
        levels.push(("reserved", value));
    }
    if let Some(value) = limit {
        // The limit of a node or a disk is its size.
        let label = if series.job.is_empty() { "size" } else { "limit" };
        levels.push((label, value));
    }
    levels
}

fn is_disk(series: &UsageSeries) -> bool {
    series.job.is_empty() && series.name != series.node
}
