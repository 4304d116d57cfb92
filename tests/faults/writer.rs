//! A client that submits jobs continuously, one at a time. Tests use it to check that acknowledged writes are
//! durable, and to measure how long writes are unavailable.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::user::User;
use support::wait::until;

/// A running writer thread.
pub(crate) struct Writer {
    should_stop: Arc<AtomicBool>,
    thread: JoinHandle<WriteLog>,
}

/// The results of a writer's submissions.
#[derive(Debug)]
pub(crate) struct WriteLog {
    /// The name of each acknowledged job, and the time of the acknowledgment.
    pub(crate) acknowledged: Vec<(String, Instant)>,
    /// The command output of each failed submission.
    pub(crate) refused: Vec<String>,
    /// The period from before the first write until after the last.
    during: Range<Instant>,
}

impl Writer {
    pub(crate) fn start(user: User) -> Self {
        // Job names must be unique, because resubmitting an existing job is not a write.
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let writer = NEXT.fetch_add(1, Ordering::Relaxed);
        let should_stop = Arc::new(AtomicBool::new(false));
        let stop = should_stop.clone();
        let thread = std::thread::spawn(move || {
            let (start, mut acknowledged, mut refused) = (Instant::now(), Vec::new(), Vec::new());
            for number in 0.. {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                let name = format!("note{writer}-{number}");
                let output = user.submit(&empty_job(&name));
                if output.code == 0 {
                    acknowledged.push((name, Instant::now()));
                } else {
                    refused.push(format!("{output:?}"));
                }
            }
            WriteLog { acknowledged, refused, during: start..Instant::now() }
        });
        Self { should_stop, thread }
    }

    /// Stops the writer after its current write.
    pub(crate) fn finish(self) -> WriteLog {
        self.should_stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("the writer thread does not panic")
    }
}

/// Returns a job with a count of 0, which starts no tasks.
pub(crate) fn empty_job(name: &str) -> String {
    format!("name: {name}\ncount: 0\ncommand: \"true\"\n")
}

impl WriteLog {
    /// Returns the longest gap between acknowledgments that ended after `since`. The periods before the first
    /// and after the last acknowledgment count as gaps too.
    pub(crate) fn longest_gap(&self, since: Instant) -> Duration {
        assert!(self.acknowledged.iter().any(|(_, at)| *at > since), "no write since: {:?}", self.refused);
        let mut times = vec![self.during.start];
        times.extend(self.acknowledged.iter().map(|(_, at)| *at));
        times.push(self.during.end);
        let gaps = times.windows(2).filter(|pair| pair[1] > since).map(|pair| pair[1] - pair[0]);
        gaps.max().expect("there is at least one gap")
    }

    /// Asserts that every acknowledged job exists in the cluster.
    pub(crate) fn assert_durable(&self, cluster: &Cluster) {
        let listing = until(LONG_TIMEOUT, "all jobs are listed", || {
            let output = cluster.run(&["status", "--json"]);
            if output.code == 0 { Ok(output.stdout) } else { Err(format!("{output:?}")) }
        });
        for (name, _) in &self.acknowledged {
            assert!(
                listing.contains(&format!("\"{name}\"")),
                "{name} was acknowledged and is lost: {listing}"
            );
        }
    }
}
