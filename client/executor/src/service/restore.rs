//! Restores state in a new executor, and hands it over when the reaper dies.

use prost::Message as _;

use super::attempt::Attempt;
use super::record::Record;
use super::{Executor, Shared, journal};
use crate::clock;
use crate::link::{Message, ReaperEntry};
use crate::process::log_line;
use crate::process::pidfd::{self, STATUS_LOST};

impl Executor {
    /// Restores the attempts that the reaper holds, and any others that the journal records.
    pub(super) fn restore(&mut self, entries: Vec<ReaperEntry>) {
        let has_journal = self.shared.owns_directory();
        let mut journaled =
            if has_journal { journal::load(&self.shared.dir.join("journal")) } else { Vec::new() };
        let mut records = 0;
        for entry in entries {
            journaled.retain(|record| record.slot != entry.slot);
            records += usize::from(self.restore_entry(entry));
        }
        for record in journaled {
            self.next_slot = self.next_slot.max(record.slot + 1);
            if record.external && record.exit.is_none() {
                // The container may still be running. The agent finds it through Docker and attaches it
                // again.
                continue;
            }
            records += 1;
            let slot = record.slot;
            let record = Record { foreign: true, ..record };
            self.insert_restored(Attempt::new(record, [None, None], false));
            if self.attempts.get(&slot).is_some_and(|attempt| !attempt.has_exited()) {
                // The attempt's reaper and pipes are gone. Stop any remaining processes and report the
                // attempt as lost.
                self.main_exited(slot, None);
            }
        }
        for slot in self.shared.cgroups.slots() {
            if !self.attempts.contains_key(&slot) {
                // The journal was stale (a full disk) when the reaper and the executor died. Kill the
                // untracked attempt, because its replacement may already be starting.
                self.shared.cgroups.kill(slot);
                self.remove_group(slot);
            }
        }
        if records > 0 {
            log_line(&format!("restored {records} attempts"));
        }
        if has_journal {
            self.journal.rewrite(self.attempts.values().map(|attempt| &attempt.record));
        }
    }

    fn restore_entry(&mut self, entry: ReaperEntry) -> bool {
        let Ok(mut record) = Record::decode(&entry.record[..]) else {
            log_line("cannot decode a record from the reaper");
            return false;
        };
        let slot = entry.slot;
        self.next_slot = self.next_slot.max(slot + 1);
        // If the executor died right after `exec` and the program then exited with 127, this looks like a
        // failed `exec`. The program runs a second time in that rare case.
        let never_ran = entry.pid == 0 && record.pid == 0;
        let failed_to_run = !record.confirmed && entry.status.is_some_and(|status| status == 127 << 8);
        if record.exit.is_none() && (never_ran || failed_to_run) {
            // The agent got no response and will retry. At most a namespace init was created.
            if let Some(init) = record.init() {
                init.kill();
            }
            let _ = self.link.send(&Message::Forget { slot });
            self.remove_group(slot);
            return false;
        }
        if record.exit.is_some() {
            self.insert_restored(Attempt::new(record, [None, None], false));
            return true;
        }
        record.pid = entry.pid.max(record.pid);
        record.confirmed = true;
        let (pid, status) = (record.pid, entry.status);
        let mut pipes = entry.pipes.into_iter();
        let attempt = Attempt::new(record, [pipes.next(), pipes.next()], status.is_none());
        self.insert_restored(attempt);
        self.watch_output(slot);
        if status.is_some() {
            self.main_exited(slot, status);
        } else {
            self.by_pid.insert(pid, slot);
            self.drive(slot, clock::boot_ms());
        }
        true
    }

    fn insert_restored(&mut self, mut attempt: Attempt) {
        let (slot, ended) = (attempt.record.slot, attempt.has_exited());
        attempt.restored = true;
        self.by_id.insert(attempt.record.id.clone(), slot);
        self.attempts.insert(slot, attempt);
        if ended {
            self.queue_exit(slot);
        }
    }

    /// Converts the state into reaper entries, so that this process can become the reaper.
    pub(super) fn hand_over(self) -> (Shared, Vec<ReaperEntry>) {
        let entries = self.attempts.into_values().map(|mut attempt| {
            attempt.record.foreign = true;
            let Attempt { record, pipes, main_alive, .. } = attempt;
            let Record { slot, pid, .. } = record;
            let pipes = pipes.into_iter().flatten().collect();
            let pidfd = if main_alive { pidfd::open(pid) } else { None };
            let status = if main_alive && pidfd.is_none() { Some(STATUS_LOST) } else { record.wait_status };
            ReaperEntry { slot, record: record.encode_to_vec(), pipes, pid, status, pidfd, reported: false }
        });
        (self.shared, entries.collect())
    }
}
