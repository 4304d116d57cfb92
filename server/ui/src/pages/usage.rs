//! The charts of an allocation's CPU and memory usage.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use askama::Template;
use askama::filters::HtmlSafe;
use proto::model::Resources;
use proto::text::size;
use proto::time::millis;
use proto::view::TaskView;

/// The time that a chart covers.
const WINDOW_MS: u64 = 180_000;

/// The recent samples of one allocation, summed over its tasks.
#[derive(Debug, Default)]
pub struct Usage {
    samples: VecDeque<Sample>,
    /// The attempt and the CPU time of each task at the latest sample.
    counters: BTreeMap<String, (u32, u64)>,
    /// Whether a task was running at the latest sample, but its agent reported no usage.
    pub(super) is_unreachable: bool,
}

#[derive(Debug)]
struct Sample {
    /// Milliseconds since the first sample.
    at: u64,
    cpu_millis: Option<u64>,
    memory_bytes: Option<u64>,
}

impl Usage {
    /// Adds a sample that was taken `elapsed` after the previous one.
    pub fn record(&mut self, elapsed: Duration, tasks: &[TaskView]) {
        let counter =
            |task: &TaskView| Some((task.name.clone(), (task.attempt, task.usage.as_ref()?.cpu_ms?)));
        let before = std::mem::replace(&mut self.counters, tasks.iter().filter_map(counter).collect());
        let used = self.counters.iter().filter_map(|(name, &(attempt, cpu_ms))| {
            let &(earlier_attempt, earlier) = before.get(name)?;
            // Each attempt counts from 0.
            Some(if attempt == earlier_attempt { cpu_ms.saturating_sub(earlier) } else { cpu_ms })
        });
        let cpu_millis = used
            .reduce(u64::saturating_add)
            .and_then(|ms| ms.saturating_mul(1000).checked_div(millis(elapsed)));
        let memory = tasks.iter().filter_map(|task| task.usage.as_ref()?.memory_bytes);
        let at = self.samples.back().map_or(0, |last| last.at + millis(elapsed));
        self.samples.push_back(Sample { at, cpu_millis, memory_bytes: memory.reduce(u64::saturating_add) });
        self.samples.retain(|sample| at - sample.at <= WINDOW_MS);
        self.is_unreachable =
            tasks.iter().any(|task| task.pid.is_some()) && tasks.iter().all(|task| task.usage.is_none());
    }

    pub(super) fn charts(&self, reserved: Resources) -> [Chart; 2] {
        let cores = |millis: u64| {
            format!("{} {}", millis as f64 / 1000.0, if millis == 1000 { "core" } else { "cores" })
        };
        [
            self.chart("CPU", |sample| sample.cpu_millis, reserved.cpu_millis, cores),
            self.chart("Memory", |sample| sample.memory_bytes, reserved.memory_bytes, size),
        ]
    }

    fn chart(
        &self,
        title: &'static str,
        value: fn(&Sample) -> Option<u64>,
        reserved: u64,
        show: fn(u64) -> String,
    ) -> Chart {
        let now = self.samples.back().map_or(0, |last| last.at);
        let top = self.samples.iter().filter_map(value).fold(reserved.max(10), u64::max);
        let y = |value: u64| 100 - u128::from(value) * 100 / u128::from(top);
        let point = |sample: &Sample| Some((1000 - (now - sample.at) * 1000 / WINDOW_MS, y(value(sample)?)));
        let points: Vec<_> = self.samples.iter().map(point).collect();
        let (mut line, mut area) = (String::new(), String::new());
        // A sample without a value interrupts the line.
        for part in points.split(Option::is_none) {
            let Some((start, _)) = part.iter().flatten().next() else { continue };
            let path: Vec<_> = part.iter().flatten().map(|(x, y)| format!("{x} {y}")).collect();
            let path = path.join(" ");
            line += &format!("M{path}h0");
            area += &format!("M{start} 100 {path}V100z");
        }
        Chart {
            title,
            current: self.samples.back().and_then(value).map(show),
            reserved: (reserved > 0).then(|| (show(reserved), y(reserved))),
            labels: [show(top), show(top / 2)],
            line,
            area,
        }
    }
}

/// A line chart that is 1,000 units wide and 100 high.
#[derive(Debug, Template)]
#[template(path = "components/chart.html")]
pub(super) struct Chart {
    title: &'static str,
    current: Option<String>,
    /// The amount and its position.
    reserved: Option<(String, u128)>,
    /// The amounts at the top and in the middle.
    labels: [String; 2],
    line: String,
    area: String,
}

impl HtmlSafe for Chart {}

#[cfg(test)]
mod tests {
    use proto::view::TaskUsage;

    use super::*;

    fn task(attempt: u32, cpu_ms: Option<u64>) -> TaskView {
        let usage = cpu_ms.map(|_| TaskUsage {
            memory_bytes: Some(1 << 20),
            memory_peak_bytes: None,
            cpu_ms,
            processes: 1,
        });
        TaskView {
            name: "web".into(),
            phase: "running".into(),
            attempt,
            restart_attempt: attempt,
            max_attempts: None,
            pid: Some(1),
            started_at: None,
            next_start_at: None,
            last_exit: None,
            last_exit_text: String::new(),
            oom_kills: None,
            health: None,
            usage,
            pull: None,
        }
    }

    #[test]
    fn chart_survives_a_restart_and_has_a_gap_for_an_unreachable_agent() {
        let (mut usage, step) = (Usage::default(), Duration::from_secs(18));
        for (attempt, cpu_ms) in
            [(1, Some(90_000)), (1, Some(99_000)), (2, Some(36_000)), (2, None), (2, Some(50_000))]
        {
            usage.record(step, &[task(attempt, cpu_ms)]);
            assert_eq!(usage.is_unreachable, cpu_ms.is_none());
        }
        let [cpu, memory] = usage.charts(Resources { cpu_millis: 1000, memory_bytes: 4 << 20 });
        assert_eq!((cpu.line.as_str(), cpu.current), ("M700 75 800 0h0", None));
        assert_eq!((cpu.reserved, cpu.labels[0].as_str()), (Some(("1 core".into(), 50)), "2 cores"));
        assert_eq!(memory.line, "M600 75 700 75 800 75h0M1000 75h0");
        (0..100).for_each(|_| usage.record(step, &[]));
        assert_eq!(usage.samples.len(), 11);
    }
}
