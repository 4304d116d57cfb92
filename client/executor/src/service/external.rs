//! Supervises a main process that another program started, such as the init of a Docker container.
//!
//! The executor detects its exit, signals it and enforces its deadlines, even while the agent and Docker are
//! down. The exit status is unavailable because the process is not a child, so the report covers only the
//! executor's own actions. The other processes of a container exit with its init.

use std::time::Duration;

use super::Executor;
use super::attempt::Attempt;
use super::lifecycle::new_record;
use super::record::Record;
use crate::clock;
use crate::link::Message;
use crate::process::{pidfd, tree};
use crate::protocol::{ExternalProcess, Start, StartFailed, Started, failed};

impl Executor {
    /// Takes in the process that a start names, which runs already.
    ///
    /// # Errors
    /// When it has ended: then there is nothing to keep, and the engine knows why.
    pub(super) fn take_in(
        &mut self,
        start: &Start,
        external: &ExternalProcess,
    ) -> Result<Started, StartFailed> {
        let now = clock::boot_ms();
        // In this order: what is held cannot become another process while its birth is looked at.
        let held = pidfd::open(external.pid).filter(|_| tree::born(external.pid) == Some(external.born));
        let Some(held) = held else {
            let gone = failed("guest", libc::ESRCH, "guest: the process has ended");
            return Err(StartFailed { hopeless: false, ..gone });
        };
        let slot = self.next_slot;
        self.next_slot += 1;
        let ran = Duration::from_millis(clock::wall_ms().saturating_sub(external.started_wall_ms));
        let record = Record {
            pid: external.pid,
            confirmed: true,
            foreign: true,
            external: true,
            started_wall_ms: external.started_wall_ms,
            started_boot_ms: now.saturating_sub(ran.as_millis() as u64),
            ..new_record(start, slot, now)
        };
        self.watch_external(&record, held).map_err(|error| {
            failed("guard", error.raw_os_error().unwrap_or(0), &format!("guard: {error}"))
        })?;
        self.journal.put(&record);
        self.by_id.insert(record.id.clone(), slot);
        self.by_pid.insert(record.pid, slot);
        self.attempts.insert(slot, Attempt::new(record, [None, None], true));
        self.drive(slot, now);
        Ok(Started { pid: external.pid, at_wall_ms: external.started_wall_ms })
    }

    /// Has the reaper watch it: its handle is the only way to learn of its end.
    fn watch_external(&self, record: &Record, held: std::os::fd::OwnedFd) -> std::io::Result<()> {
        let bytes = prost::Message::encode_to_vec(record);
        self.link.send(&Message::Keep { slot: record.slot, record: bytes, pipes: vec![held] })?;
        self.link.send(&Message::Watch { slot: record.slot, pid: record.pid })
    }
}
