//! Clients that write all the time, and the checks of their acknowledged rows.

use std::collections::BTreeSet;
use std::fs;
use std::time::UNIX_EPOCH;

use faults::services::jobs::SMALL;
use support::wait::until;

use super::stack::{PASSWORD, RECOVERY_TIMEOUT, Stack};

/// The ledger of the writer that uses the name `db`, on the host that gets no faults.
pub const OBSERVER: &str = "db.n3";

/// Returns the time on the writers' clock, in seconds.
pub fn now() -> f64 {
    UNIX_EPOCH.elapsed().expect("a time after 1970").as_secs_f64()
}

impl Stack {
    pub fn writer_job(&self, name: &str, hosts: &str, placement: &str) -> String {
        let script = self.cluster.bin_dir().join("writer.py");
        fs::write(&script, include_str!("writer.py")).expect("writable");

        let args = format!("{}, {}, {hosts}", script.display(), self.cluster.shared_dir().display());
        format!("name: {name}\ncommand: /usr/bin/python3\nargs: [{args}]\n{placement}\n{PASSWORD}\n{SMALL}")
    }

    /// Starts a writer on every host, so that one is always beside the primary.
    pub fn start_writers(&self) {
        self.sql("create table writes (key text primary key)");
        self.cluster.deploy(&[self.writer_job("writer", "db", "type: system")]);
        for host in &self.cluster.hosts {
            self.wait_for_write(&format!("db.{}", host.node()));
        }
    }

    /// Returns the keys and times in the ledgers whose names start with `prefix`, oldest first.
    pub fn acknowledged(&self, prefix: &str) -> Vec<(String, f64)> {
        let mut rows: Vec<(String, f64)> = Vec::new();
        for file in fs::read_dir(self.cluster.shared_dir()).expect("readable").flatten() {
            if !file.file_name().to_string_lossy().starts_with(prefix) {
                continue;
            }

            let text = fs::read_to_string(file.path()).expect("readable");
            for line in text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
                let (key, time) = line.split_once(' ').expect("two fields");
                rows.push((key.to_owned(), time.parse().expect("a time")));
            }
        }

        rows.sort_by(|one, other| one.1.total_cmp(&other.1));
        rows
    }

    /// Waits for a new row in a ledger. A row that was already under way does not count.
    pub fn wait_for_write(&self, ledger: &str) {
        let since = now() + 1.0;
        until(RECOVERY_TIMEOUT, &format!("{ledger} has a new row"), || {
            match self.acknowledged(ledger).pop() {
                Some((_, time)) if time > since => Ok(()),
                last => Err(format!("{last:?}")),
            }
        });
    }

    /// Returns the length of each pause of more than a second that has ended after `since`.
    pub fn interruptions(&self, ledger: &str, since: f64) -> Vec<f64> {
        self.wait_for_write(ledger);

        let rows = self.acknowledged(ledger);
        let pauses = rows.windows(2).filter(|pair| pair[1].1 > since).map(|pair| pair[1].1 - pair[0].1);
        pauses.filter(|seconds| *seconds > 1.0).collect()
    }

    pub fn stored_keys(&self) -> BTreeSet<String> {
        self.sql("table writes").lines().map(str::to_owned).collect()
    }

    #[track_caller]
    pub fn assert_nothing_lost(&self) {
        self.wait_for_write(OBSERVER);
        let mut lost = self.acknowledged("");
        let stored = self.stored_keys();

        lost.retain(|(key, _)| !stored.contains(key));
        assert!(lost.is_empty(), "{} acknowledged rows are lost, from {:?} on", lost.len(), lost[0]);
    }
}
