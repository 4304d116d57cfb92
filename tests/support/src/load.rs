//! A load generator that counts failed HTTP requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::http;

/// Requests per second.
const RATE: u64 = 50;
const PERIOD: Duration = Duration::from_millis(1000 / RATE);
/// The number of clients that take turns. A client skips its turns while it waits for a response, so that
/// requests do not pile up on an overloaded host.
const CLIENTS: u32 = 10;

/// When a request was sent, and the page or the error.
type Sample = (Instant, Result<String, String>);

/// Sends 50 requests a second until it is finished or dropped.
pub struct Load {
    /// Dropping a sender stops its thread.
    clients: Vec<(SyncSender<()>, JoinHandle<Vec<Sample>>)>,
}

/// The result of a [`Load`].
#[derive(Debug, Default)]
pub struct Report {
    pub sent: usize,
    pub failed: usize,
    /// The longest time from a failed request to the next successful one, or to the end of the load.
    pub longest_gap: Duration,
    /// The number of successful requests by page.
    pub pages: BTreeMap<String, usize>,
    /// The number of failed requests by error.
    pub errors: BTreeMap<String, usize>,
    /// The pages that the requests of the last second returned.
    pub final_pages: BTreeSet<String>,
    /// The time from the first request to the first failed one.
    pub first_failure: Option<Duration>,
}

impl Load {
    /// Starts sending `GET /` to `addr` with the given `Host` header.
    #[must_use]
    pub fn start(addr: &str, host: &str) -> Self {
        let start = Instant::now();
        let client = |number: u32| {
            let (addr, host) = (addr.to_owned(), host.to_owned());
            let (running, stop) = sync_channel(0);
            let thread = std::thread::spawn(move || {
                let (mut samples, mut due) = (Vec::new(), start + PERIOD * number);
                let wait = |due: Instant| stop.recv_timeout(due.saturating_duration_since(Instant::now()));
                while wait(due) == Err(RecvTimeoutError::Timeout) {
                    samples.push((Instant::now(), http::page(&addr, &host)));
                    while due <= Instant::now() {
                        due += PERIOD * CLIENTS;
                    }
                }
                samples
            });
            (running, thread)
        };
        Self { clients: (0..CLIENTS).map(client).collect() }
    }

    /// Stops sending, and waits for the outstanding responses.
    ///
    /// # Panics
    /// If a client thread has panicked.
    #[must_use]
    pub fn finish(self) -> Report {
        let threads: Vec<_> = self.clients.into_iter().map(|(_, thread)| thread).collect();
        Report::of(threads.into_iter().flat_map(|thread| thread.join().expect("no client panics")).collect())
    }
}

impl Report {
    fn of(mut samples: Vec<Sample>) -> Self {
        samples.sort_by_key(|(at, _)| *at);
        let mut report = Self { sent: samples.len(), ..Self::default() };
        let last_second = samples.iter().rev().take(RATE as usize);
        report.final_pages = last_second.filter_map(|(_, result)| result.clone().ok()).collect();
        let start = samples.first().map(|(at, _)| *at);
        let mut failing_since: Option<Instant> = None;
        for (at, result) in samples {
            let gap = failing_since.map_or(Duration::ZERO, |since| at - since);
            report.longest_gap = report.longest_gap.max(gap);
            match result {
                Ok(page) => {
                    failing_since = None;
                    *report.pages.entry(page).or_default() += 1;
                }
                Err(error) => {
                    failing_since.get_or_insert(at);
                    report.first_failure = report.first_failure.or(start.map(|start| at - start));
                    report.failed += 1;
                    *report.errors.entry(error).or_default() += 1;
                }
            }
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_counts_failures_and_the_longest_gap() {
        let start = Instant::now();
        let sample = |(tick, mark): (u32, char)| {
            (start + PERIOD * tick, if mark == '-' { Err("refused".into()) } else { Ok(mark.into()) })
        };
        let report = Report::of((0..).zip("a-a---b-".chars()).map(sample).collect());
        assert_eq!((report.sent, report.failed, report.longest_gap), (8, 5, PERIOD * 3));
        assert_eq!((report.pages["a"], report.pages["b"], report.final_pages.len()), (2, 1, 2));
    }
}
