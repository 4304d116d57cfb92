//! The metrics of periodic and parameterized jobs. They are written directly from the state, because a cluster can
//! have many thousands of these jobs.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use proto::time::Timestamp;
use server_core::health::next_run_at;
use server_core::state::{JobRecord, State};

/// A gauge's name and help text, and a function that returns its value for a job.
type Gauge = (&'static str, &'static str, fn(&JobRecord) -> Option<f64>);

const GAUGES: [Gauge; 3] = [
    (
        "job_last_success_timestamp_seconds",
        "Unix time of the last successful run, or 0 if there was none.",
        |job| Some(job.runs.last_success_at.map_or(0.0, seconds)),
    ),
    ("job_next_run_timestamp_seconds", "Unix time of the next scheduled run.", |job| {
        next_run_at(job).map(seconds)
    }),
    ("job_last_run_duration_seconds", "Duration of the last run that has a result.", |job| {
        let run = job.runs.last_result.as_ref()?;
        Some(run.ended_at?.since(run.started_at?).as_secs_f64())
    }),
];

#[derive(Debug)]
pub(super) struct RunMetrics(pub Arc<State>);

impl Collector for RunMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let records = self.0.jobs.iter().map(|(_, record)| &**record);
        let jobs: Vec<&JobRecord> = records.filter(|record| record.current().job.has_runs()).collect();
        for (name, help, value_of) in GAUGES {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (job, value) in jobs.iter().filter_map(|job| Some((job, value_of(job)?))) {
                metric.encode_family(&labels(job))?.encode_gauge(&value)?;
            }
        }
        let mut metric =
            encoder.encode_descriptor("job_runs", "Ended runs by status.", None, MetricType::Counter)?;
        for job in jobs {
            for (status, total) in &job.runs.totals {
                let [namespace, name] = labels(job);
                let labels = [namespace, name, ("status", status.as_str())];
                metric.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(total, None)?;
            }
        }
        Ok(())
    }
}

/// Prometheus itself sets the label `job`.
fn labels(record: &JobRecord) -> [(&'static str, &str); 2] {
    [("namespace", &record.key.namespace), ("name", &record.key.name)]
}

fn seconds(time: Timestamp) -> f64 {
    time.since(Timestamp(0)).as_secs_f64()
}
