//! The metrics of routes. Only the leader receives their figures.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType::{Counter, Histogram};
use proto::ingress::{LATENCY_BOUNDS_MS, TrafficByRoute};

use crate::cluster::Cluster;

#[derive(Debug)]
pub(super) struct RouteMetrics(TrafficByRoute);

impl RouteMetrics {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let mut total = cluster.traffic().total();
        // Prometheus ignores the first value of a counter in a rate, so each must exist before its first request.
        for entry in server_core::catalog::ingress::routes(&cluster.snapshot()) {
            total.0.entry(entry.route.name()).or_default();
        }
        Self(total)
    }
}

impl Collector for RouteMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Self(TrafficByRoute(routes)) = self;
        let mut metric =
            encoder.encode_descriptor("route_requests", "Responses by status class.", None, Counter)?;
        for (route, traffic) in routes {
            let classes = ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(&traffic.responses);
            for (class, count) in classes.chain([("unanswered", &traffic.unanswered)]) {
                let labels = [("route", route.as_str()), ("class", class)];
                metric.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(count, None)?;
            }
        }
        let help = "Time until the header of a response.";
        let mut metric = encoder.encode_descriptor("route_latency_seconds", help, None, Histogram)?;
        for (route, traffic) in routes {
            let bounds =
                LATENCY_BOUNDS_MS.into_iter().map(|millis| millis as f64 / 1e3).chain([f64::INFINITY]);
            let buckets = Vec::from_iter(bounds.zip(traffic.latencies));
            let sum = traffic.total_micros as f64 / 1e6;
            let labels = [("route", route.as_str())];
            metric.encode_family(&labels)?.encode_histogram::<NoLabelSet>(
                sum,
                traffic.requests(),
                &buckets,
                None,
            )?;
        }
        Ok(())
    }
}
