//! A client that keeps submitting new versions of one job. If the servers lose a write, they assign its version number again.
//!
//! [`crate::writer::Writer`] creates a job per write, so the state would grow.

use std::sync::mpsc::{Sender, TryRecvError, channel};
use std::thread::JoinHandle;

use faults::cluster::Cluster;
use faults::user::User;

use super::report::Report;
use super::{now, sleep_until};
use crate::writer::empty_job;

const INTERVAL_SECONDS: f64 = 0.5;
/// Makes the servers take snapshots and purge their logs, which then reach their full size during the warm-up.
const PADDING_BYTES: usize = 128 << 10;

/// The number of changes that the audit log retains.
const AUDIT_ENTRIES: usize = 10_000;

/// Fills the audit log by restarting the job `ledger`, which has no allocations.
///
/// The audit log would otherwise grow for the whole test and look like a leak. No setting lowers its limit.
pub(super) fn fill_audit_log(cluster: &Cluster) {
    cluster.submit(&empty_job("ledger"));

    // Parallel requests share Raft entries. After 10,000 single entries, sled's file would need over an hour to level off
    // (docs/decisions/0002-log-store.md). curl repeats the request for each number, and does not send the fragment.
    let url =
        format!("https://{}/v1/jobs/ledger/restart#[1-{AUDIT_ENTRIES}]", cluster.hosts[0].server_address());
    cluster.shell(&format!(
        r#"curl --no-progress-meter --parallel --parallel-max 100 --fail --fail-early --json '{{}}' \
           --cacert "$MINIJOB_CA_FILE" --oauth2-bearer "$MINIJOB_TOKEN" '{url}' >/dev/null"#
    ));

    let audit = cluster.run_ok(&["audit"]);
    assert!(
        !audit.contains("job run default/ledger"),
        "the audit log still has the job's first entry, so it is not full"
    );
}

pub(super) struct Ledger {
    /// Dropping it stops the thread.
    running: Sender<()>,
    thread: JoinHandle<Writes>,
}

#[derive(Default)]
pub(super) struct Writes {
    versions: Vec<u64>,
    failures: Vec<String>,
}

impl Ledger {
    pub(super) fn start(user: User) -> Self {
        let (running, stop) = channel();
        let thread = std::thread::spawn(move || {
            let (mut writes, padding) = (Writes::default(), "x".repeat(PADDING_BYTES));
            for number in (0u64..).take_while(|_| stop.try_recv() == Err(TryRecvError::Empty)) {
                let job = format!("{}meta: {{number: '{number}', padding: {padding}}}", empty_job("ledger"));
                let (start, output) = (now(), user.submit_with(&job, &["--json"]));
                match (output.code == 0).then(|| output.json()["version"].as_u64()).flatten() {
                    Some(version) => writes.versions.push(version),
                    None => writes.failures.push(format!("{start}: {output:?}")),
                }
                sleep_until(start + INTERVAL_SECONDS);
            }
            writes
        });
        Self { running, thread }
    }

    pub(super) fn finish(self) -> Writes {
        drop(self.running);
        self.thread.join().expect("the CLI prints JSON")
    }
}

impl Writes {
    pub(super) fn check(&self, cluster: &Cluster, report: &mut Report) {
        let repeated = self.versions.windows(2).filter(|pair| pair[1] <= pair[0]);
        let mut lost: Vec<_> =
            repeated.map(|pair| format!("version {} follows {}", pair[1], pair[0])).collect();
        for server in 0..super::workload::SERVERS {
            let output = cluster.user_via(server).run(&["status", "ledger", "--stale", "--json"]);
            let stored = (output.code == 0).then(|| output.json()["version"].as_u64()).flatten();
            if stored < self.versions.last().copied() {
                lost.push(format!("s{server} has version {stored:?} at the end"));
            }
        }
        report.require_none(&format!("lost job versions, of {} acknowledged", self.versions.len()), &lost);
        // A quorum is always up, and the CLI retries during an election.
        report.require_none("failed writes to the servers", &self.failures);
    }
}
