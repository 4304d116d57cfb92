//! The latest readings of the tasks as Prometheus metrics, with the names that cAdvisor uses.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType::{self, Counter, Gauge};

use super::History;
use super::sampler::TaskReading;

type Value = fn(&TaskReading) -> Option<f64>;

/// The name, type, help text and value of each metric. A task whose value is `None` is left out.
#[rustfmt::skip]
const METRICS: [(&str, MetricType, &str, Value); 6] = [
    ("container_cpu_usage_seconds", Counter, "CPU time of the current attempt.",
        |task| Some(task.usage.cpu_us? as f64 / 1e6)),
    ("container_cpu_cfs_throttled_seconds", Counter, "Time for which the attempt was paused at its CPU limit.",
        |task| Some(task.usage.throttled_us? as f64 / 1e6)),
    ("container_memory_working_set_bytes", Gauge, "Memory without the inactive page cache.",
        |task| Some(task.usage.working_set_bytes? as f64)),
    ("container_memory_rss", Gauge, "Anonymous and shared memory in bytes.",
        |task| Some(task.usage.resident_bytes? as f64)),
    ("container_spec_memory_limit_bytes", Gauge, "The memory limit, or 0.",
        |task| Some(task.limits().memory_bytes.unwrap_or(0) as f64)),
    ("container_oom_events", Counter, "Processes that the kernel has killed for lack of memory.",
        |task| Some(task.oom_kills as f64)),
];

impl Collector for History {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, kind, help, value) in METRICS {
            let mut metric = encoder.encode_descriptor(name, help, None, kind)?;
            for (task, value) in self.tasks.borrow().iter().filter_map(|task| Some((task, value(task)?))) {
                let labels = [
                    ("name", task.key().to_string()),
                    ("namespace", task.spec.namespace.clone()),
                    ("job_name", task.spec.job.clone()),
                    ("group", task.spec.group_name.clone()),
                    ("task", task.name.clone()),
                    ("alloc", task.alloc.to_string()),
                ];

                let mut family = metric.encode_family(&labels)?;
                match kind {
                    Counter => family.encode_counter::<NoLabelSet, _, f64>(&value, None)?,
                    _ => family.encode_gauge(&value)?,
                }
            }
        }
        Ok(())
    }
}
