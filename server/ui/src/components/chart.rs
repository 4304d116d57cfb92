//! A line chart of the usage history, with marks for events.

use std::collections::BTreeMap;

use askama::Template;
use proto::model::{Event, EventKind, Reason, Severity};
use proto::time::Timestamp;
use proto::view::{UsagePoint, UsageView};

use super::{Time, Tone};

const WIDTH: u64 = 1000;
const HEIGHT: u64 = 100;
/// Events of one type that are closer than this share a mark.
const MARK_SPACING: u64 = 20;

/// The label of a line, and its value at a point. `None` is a gap.
pub type Line = (&'static str, fn(&UsagePoint) -> Option<u64>);

#[derive(Debug, Template)]
#[template(path = "components/chart.html")]
pub struct Chart<'a> {
    pub title: &'static str,
    pub view: &'a UsageView,
    pub points: &'a [UsagePoint],
    /// At most three, in the order of their importance.
    pub lines: &'static [Line],
    /// Horizontal lines with their labels, such as the limit.
    pub levels: Vec<(&'static str, u64)>,
    pub show: fn(u64) -> String,
    pub events: &'a [Event],
    /// A click opens this URL with the parameter `at`.
    pub link: &'a str,
}

impl Chart<'_> {
    fn x(&self, at: Timestamp) -> u64 {
        let UsageView { from, to, .. } = self.view;
        (at.clamp(*from, *to).0 - from.0) * WIDTH / (to.0 - from.0).max(1)
    }

    fn highest(&self, (_, value): &Line) -> u64 {
        self.points.iter().filter_map(value).max().unwrap_or(0)
    }

    /// Returns the value at the upper edge. It is at least 2, so that the labels of the axis differ.
    fn top(&self) -> u64 {
        let levels = self.levels.iter().map(|(_, value)| *value);
        self.lines.iter().map(|line| self.highest(line)).chain(levels).fold(2, u64::max)
    }

    fn y_labels(&self) -> [String; 2] {
        [self.top(), self.top() / 2].map(self.show)
    }

    fn x_labels(&self) -> [Time; 3] {
        let UsageView { from, to, .. } = self.view;
        [from.0, from.0.midpoint(to.0), to.0].map(|at| Time::short(Timestamp(at)))
    }

    fn y(value: u64, top: u64) -> u64 {
        HEIGHT - (u128::from(value) * u128::from(HEIGHT) / u128::from(top)) as u64
    }

    /// Returns the CSS class, the legend and the SVG path of each line and level.
    fn paths(&self) -> Vec<(String, String, String)> {
        let top = self.top();
        let mut paths = Vec::new();

        for (index, line) in self.lines.iter().enumerate() {
            let (label, _) = line;
            let legend = format!("{label}, up to {}", (self.show)(self.highest(line)));
            paths.push((format!("line{index}"), legend, self.line_path(line, top)));
        }
        for (label, value) in &self.levels {
            let legend = format!("{label} {}", (self.show)(*value));
            paths.push((format!("level {label}"), legend, format!("M0 {}h{WIDTH}", Self::y(*value, top))));
        }
        paths
    }

    /// Returns `START=TEXT;` for each point. The page shows the text while the pointer is on that point.
    fn values(&self) -> String {
        let describe = |point: &UsagePoint| {
            let values = self
                .lines
                .iter()
                .filter_map(|(label, value)| Some(format!("{label} {}", (self.show)(value(point)?))));
            format!("{}={};", point.at.0, values.collect::<Vec<_>>().join(", "))
        };
        self.points.iter().map(describe).collect()
    }

    /// Draws each point as a horizontal segment. Adjacent segments are joined, and a missing point leaves a gap.
    fn line_path(&self, (_, value_at): &Line, top: u64) -> String {
        let mut path = String::new();
        let mut previous_end = None;
        for point in self.points {
            let Some(value) = value_at(point) else { continue };
            let end = Timestamp(point.at.0.saturating_add(self.view.step_ms));

            let is_continued = previous_end == Some(point.at);
            let start = if is_continued { "V".to_owned() } else { format!("M{} ", self.x(point.at)) };
            path += &format!("{start}{}H{}", Self::y(value, top), self.x(end));
            previous_end = Some(end);
        }
        path
    }

    /// Returns the position, the color and the event of each mark. The last of the events that share a mark wins.
    fn marks(&self) -> impl Iterator<Item = (u64, Tone, &Event)> {
        let mut marks = BTreeMap::new();
        for event in self.events.iter().filter(|event| event.time >= self.view.from) {
            let Some(tone) = mark(event) else { continue };
            let x = self.x(event.time);
            marks.insert((tone as u8, x / MARK_SPACING), (x, tone, event));
        }
        marks.into_values()
    }
}

/// Returns the color for a deployment, an OOM kill, or a restart or loss.
fn mark(event: &Event) -> Option<Tone> {
    match event.kind {
        EventKind::JobSubmitted | EventKind::JobUpdated => Some(Tone::Busy),
        EventKind::TaskOomKilled => Some(Tone::Bad),
        EventKind::TaskExited if event.reason == Reason::Oom => Some(Tone::Bad),
        EventKind::TaskExited if event.severity > Severity::Info => Some(Tone::Warn),
        EventKind::AllocLost | EventKind::NodeLost => Some(Tone::Warn),
        _ if event.reason == Reason::Restarted => Some(Tone::Warn),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_without_data_is_a_gap_and_an_idle_one_is_zero() {
        let view = UsageView { to: Timestamp(10), step_ms: 1, ..UsageView::default() };
        let point = |(at, cpu_millis)| UsagePoint { at: Timestamp(at), cpu_millis, ..UsagePoint::default() };
        let chart = Chart {
            title: "CPU",
            view: &view,
            points: &[(0, 50), (1, 0), (5, 100)].map(point),
            lines: &[("mean", |it| Some(it.cpu_millis))],
            levels: vec![("limit", 200)],
            show: |value| value.to_string(),
            events: &[],
            link: "",
        };
        assert_eq!(chart.values(), "0=mean 50;1=mean 0;5=mean 100;");
        assert_eq!(
            Vec::from_iter(chart.paths().into_iter().map(|it| it.2)),
            ["M0 75H100V100H200M500 50H600", "M0 0h1000"]
        );
    }
}
