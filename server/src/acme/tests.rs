//! Tests of when orders start, with paused time. The cluster's clock starts at 0.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use proto::time::Timestamp;
use server_core::state::ingress::{
    AcmeSettings, CertificateRecord, Ingress, IssuedCertificate, OrderFailure,
};
use server_core::state::secrets::SealedValue;
use tokio::time::{Instant, sleep, timeout};

use super::{Due, MAX_PARALLEL_ORDERS, run_orders};

const HOST: &str = "shop.example";

/// The start of an order.
#[derive(Debug)]
struct Start {
    host: String,
    second: u64,
}

/// Runs the orders of some hosts for `seconds`. Each takes `order_time` and stores nothing, so its host stays due.
async fn starts(hosts: &[(String, CertificateRecord)], order_time: Duration, seconds: u64) -> Vec<Start> {
    let mut ingress = Ingress::default();
    for (host, record) in hosts {
        ingress.certificates.insert(host.clone(), record.clone());
    }

    let began = Instant::now();
    let starts = RefCell::new(Vec::new());
    let find_due = || {
        let now = Timestamp(0).plus(began.elapsed());
        let due = hosts.iter().map(|(host, _)| host.clone()).filter(|host| ingress.is_due(host, now));
        Due { hosts: due.collect(), ingress: ingress.clone() }
    };
    let order = |host: String, _: AcmeSettings| {
        starts.borrow_mut().push(Start { host: host.clone(), second: began.elapsed().as_secs() });
        async move {
            sleep(order_time).await;
            host
        }
    };

    timeout(Duration::from_secs(seconds), run_orders(find_due, order)).await.unwrap_err();
    starts.into_inner()
}

/// Returns the seconds at which the orders of one host start in ten minutes, if none ever ends.
async fn seconds_of_starts(record: CertificateRecord) -> Vec<u64> {
    let starts = starts(&[(HOST.to_owned(), record)], Duration::from_hours(1), 600).await;
    starts.iter().map(|start| start.second).collect()
}

fn issued(lifetime_seconds: u64) -> Option<IssuedCertificate> {
    Some(IssuedCertificate {
        pem: SealedValue { key_id: 1, digest: [0; 32], sealed: Bytes::new() },
        directory: AcmeSettings::default().directory().to_owned(),
        valid_from: Timestamp(0),
        expires_at: Timestamp(lifetime_seconds * 1000),
    })
}

fn failure(retry_second: u64) -> Option<OrderFailure> {
    Some(OrderFailure {
        is_rate_limited: false,
        message: String::new(),
        count: 1,
        retry_at: Timestamp(retry_second * 1000),
    })
}

#[tokio::test(start_paused = true)]
async fn new_host_gets_one_order_at_once() {
    assert_eq!(seconds_of_starts(CertificateRecord::default()).await, [0]);
}

#[tokio::test(start_paused = true)]
async fn renewal_starts_after_two_thirds_of_the_lifetime() {
    let record = CertificateRecord { issued: issued(300), ..CertificateRecord::default() };

    assert_eq!(seconds_of_starts(record).await, [200]);
}

#[tokio::test(start_paused = true)]
async fn failed_renewal_waits_for_its_backoff() {
    let record = CertificateRecord { issued: issued(300), failure: failure(263), order: None };

    assert_eq!(seconds_of_starts(record).await, [263]);
}

#[tokio::test(start_paused = true)]
async fn host_that_stays_due_is_ordered_again_after_its_order_has_ended() {
    let hosts = [(HOST.to_owned(), CertificateRecord::default())];

    let starts = starts(&hosts, Duration::from_millis(9500), 25).await;

    let seconds: Vec<u64> = starts.iter().map(|start| start.second).collect();
    assert_eq!(seconds, [0, 10, 20]);
}

#[tokio::test(start_paused = true)]
async fn parallel_orders_are_limited_and_failing_hosts_come_last() {
    let failing = CertificateRecord { failure: failure(0), ..CertificateRecord::default() };
    let mut hosts: Vec<_> = (0..20).map(|number| (format!("a{number}.example"), failing.clone())).collect();
    hosts.push((HOST.to_owned(), CertificateRecord::default()));

    let starts = starts(&hosts, Duration::from_hours(1), 60).await;

    assert_eq!(starts.len(), MAX_PARALLEL_ORDERS);
    assert_eq!(starts[0].host, HOST);
}
