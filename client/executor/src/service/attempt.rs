//! The executor's state for one attempt, and the decision of its next step.

use std::os::fd::OwnedFd;
use std::time::Duration;

use super::record::Record;
use crate::credentials::UserIds;
use crate::logs::Destinations;
use crate::logs::extra::ExtraWriter;
use crate::logs::redact::OutputFilter;
use crate::logs::writer::Sink;
use crate::protocol::{self, ExitKind, Exited, TAIL_BYTES_MAX};

/// How often the remaining processes of an attempt are polled when no event reports a change.
const LEFTOVER_POLL: Duration = Duration::from_millis(100);

/// How often SIGKILL is repeated until a process tree is empty. A fork can escape a single pass.
const KILL_REPEAT: Duration = Duration::from_millis(20);

/// The agent recognizes the prefix, and keeps the output of the successful exit because of it.
const LEFTOVERS_NOTE: &str = "minijob: the main process exited and its background processes were stopped; run the \
                              program in the foreground\n";

/// A running or uncollected attempt.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) record: Record,
    /// The read ends of stdout and stderr.
    pub(super) pipes: [Option<OwnedFd>; 2],
    pub(super) sinks: [Sink; 2],
    /// Output destinations in addition to the log files.
    pub(super) extra: ExtraWriter,
    pub(super) filter: OutputFilter,
    /// The most recent output of both streams, in arrival order.
    tail: Vec<u8>,
    /// Whether the main process still exists, so that its PID is safe to signal.
    pub(super) main_alive: bool,
    pub(super) restored: bool,
    /// Whether the processes that outlived the main process have received the stop signal.
    pub(super) leftovers_signaled: bool,
    /// Whether a process other than the init of a PID namespace outlived the main process.
    pub(super) had_leftovers: bool,
    /// How many times SIGKILL was sent to the process tree.
    kills: u32,
    /// The boot time of the pending timer.
    pub(super) wake: Option<u64>,
    /// The sequence number of the exit, or 0 before the exit.
    pub(super) exit_seq: u64,
}

/// The next action for an attempt. Times are milliseconds of boot time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextAction {
    /// Do nothing until this time, or indefinitely.
    Wait(Option<u64>),
    /// Send the stop signal because the fence is about to expire, then check again at this time.
    SignalFenced(u64),
    /// Send SIGKILL to all processes for this reason, then check again at this time.
    Kill(ExitKind, u64),
    /// Send the stop signal to the processes that outlived the main process, then check again at this time.
    SignalLeftovers(u64),
    /// All processes are gone.
    Finish,
}

impl Attempt {
    pub(super) fn new(record: Record, pipes: [Option<OwnedFd>; 2], main_alive: bool) -> Attempt {
        Attempt {
            extra: extra_writer(record.extra_output.as_ref(), record.user.as_ref()),
            filter: OutputFilter::open(record.secrets_file.as_deref().map(AsRef::as_ref)),
            record,
            pipes,
            sinks: [Sink::default(), Sink::default()],
            tail: Vec::new(),
            main_alive,
            restored: false,
            leftovers_signaled: false,
            had_leftovers: false,
            kills: 0,
            wake: None,
            exit_seq: 0,
        }
    }

    /// Returns whether all of the attempt's processes are gone.
    pub(super) fn has_exited(&self) -> bool {
        self.record.exit.is_some()
    }

    /// Requests a stop with SIGKILL at `kill_at`. An earlier kill time is kept.
    pub(super) fn request_stop(&mut self, kill_at: u64) {
        self.record.stopping |= self.main_alive;
        let current = self.record.kill_at_boot_ms;
        self.record.kill_at_boot_ms = if current == 0 { kill_at.max(1) } else { current.min(kill_at.max(1)) };
    }

    /// Returns whether the fence may move to `boot_ms`, where 0 removes it. Once the fence has sent the stop
    /// signal, it can only move earlier.
    pub(super) fn may_move_fence(&self, boot_ms: u64) -> bool {
        !self.record.fenced || (boot_ms != 0 && boot_ms <= self.record.deadline_boot_ms)
    }

    /// Decides the next action. `is_empty` reports whether no process remains, and is called only after the
    /// main process has exited.
    pub(super) fn decide(&mut self, now: u64, is_empty: impl FnOnce() -> bool) -> NextAction {
        let due = |at: u64| at != 0 && now >= at;
        let (kill_at, deadline) = (self.record.kill_at_boot_ms, self.record.deadline_boot_ms);
        let signal_at = match deadline {
            0 => 0,
            _ if self.record.fenced || self.record.stopping => 0,
            at => at.saturating_sub(self.record.fence_grace_ms).max(1),
        };
        let first = [kill_at, deadline, signal_at].into_iter().filter(|&at| at != 0).min();
        if !self.main_alive {
            if is_empty() {
                return NextAction::Finish;
            }
            if kill_at == 0 {
                self.record.kill_at_boot_ms = now + self.record.stop_timeout_ms.max(1);
            }
            if !self.leftovers_signaled && !due(kill_at) && !due(deadline) {
                self.leftovers_signaled = true;
                return NextAction::SignalLeftovers(now + LEFTOVER_POLL.as_millis() as u64);
            }
        }
        if self.main_alive && due(signal_at) && !due(deadline) && !due(kill_at) {
            self.record.fenced = true;
            return NextAction::SignalFenced(deadline);
        }
        if due(deadline) || due(kill_at) {
            let pause = (KILL_REPEAT.as_millis() as u64) << self.kills.min(5);
            self.kills += 1;
            let cause = if due(kill_at) { ExitKind::Killed } else { ExitKind::Lease };
            return NextAction::Kill(cause, now + pause);
        }
        if self.main_alive {
            return NextAction::Wait(first);
        }
        let poll = now + LEFTOVER_POLL.as_millis() as u64;
        NextAction::Wait(Some(first.map_or(poll, |first| first.min(poll))))
    }

    pub(super) fn append_tail(&mut self, bytes: &[u8]) {
        let bytes = &bytes[bytes.len().saturating_sub(TAIL_BYTES_MAX)..];
        let overflow = (self.tail.len() + bytes.len()).saturating_sub(TAIL_BYTES_MAX);
        self.tail.drain(..overflow);
        self.tail.extend_from_slice(bytes);
    }

    /// Explains a successful exit that left processes behind, as a program that daemonizes does. The note goes
    /// into the exit report, not into the task's logs.
    pub(super) fn note_leftovers(&mut self) {
        let record = &self.record;
        if self.had_leftovers && record.wait_status == Some(0) && !record.stopping && !record.fenced {
            if !self.tail.is_empty() && !self.tail.ends_with(b"\n") {
                self.append_tail(b"\n");
            }
            self.append_tail(LEFTOVERS_NOTE.as_bytes());
        }
    }

    /// Returns whether this executor has seen any output from the attempt.
    pub(super) fn has_tail(&self) -> bool {
        !self.tail.is_empty()
    }

    /// Builds the exit report and stores it in the record.
    pub(super) fn record_exit(&mut self, wall_ms: u64, boot_ms: u64) -> Exited {
        self.extra.finish();
        let record = &self.record;
        let (cause, code) = match record.external {
            // Only the parent of an external process knows its exit status.
            true => {
                (record.killed.and_then(|cause| ExitKind::try_from(cause).ok()).unwrap_or(ExitKind::Lost), 0)
            }
            false => cause(record.wait_status, record.killed, record.oom.kills.preceded_exit),
        };
        // Once the fence has sent the stop signal, any exit is attributed to the fence.
        let fenced_off = record.fenced && !record.stopping && (record.external || cause != ExitKind::Lost);
        let cause = if fenced_off { ExitKind::Lease } else { cause };
        let ended = Exited {
            id: record.id.clone(),
            cause: cause.into(),
            code,
            stopped: record.stopping,
            at_wall_ms: wall_ms,
            at_boot_ms: boot_ms,
            ran_ms: boot_ms.saturating_sub(record.started_boot_ms),
            tail: tail_text(&std::mem::take(&mut self.tail)),
            dropped_bytes: self.dropped_bytes(),
            pid: record.pid,
            external: record.external,
            oom_kills: record.oom.kills,
        };
        self.record.exit = Some(ended.clone());
        ended
    }
}

pub(super) fn extra_writer(
    extra_output: Option<&protocol::ExtraOutput>,
    user: Option<&protocol::User>,
) -> ExtraWriter {
    let Some(extra_output) = extra_output else { return ExtraWriter::default() };
    let non_empty = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
    let owner = user.map(|user| UserIds { uid: user.uid, gid: user.gid, groups: user.groups.clone() });
    ExtraWriter::new(Destinations {
        file: non_empty(&extra_output.file).map(Into::into),
        journal: non_empty(&extra_output.journal),
        owner,
    })
}

fn cause(status: Option<i32>, killed: Option<i32>, follows_oom_kill: bool) -> (ExitKind, i32) {
    let Some(status) = status else { return (ExitKind::Lost, 0) };
    if !libc::WIFSIGNALED(status) {
        return (ExitKind::Exit, libc::WEXITSTATUS(status));
    }
    let signal = libc::WTERMSIG(status);
    match killed.and_then(|cause| ExitKind::try_from(cause).ok()) {
        Some(cause) if signal == libc::SIGKILL => (cause, signal),
        _ if signal == libc::SIGKILL && follows_oom_kill => (ExitKind::Oom, signal),
        _ => (ExitKind::Signal, signal),
    }
}

/// Converts the tail to a string of at most [`TAIL_BYTES_MAX`] bytes. A truncated tail starts at a line
/// boundary if possible.
fn tail_text(bytes: &[u8]) -> String {
    let mut text = String::from_utf8_lossy(bytes).into_owned();
    if bytes.len() < TAIL_BYTES_MAX {
        return text;
    }
    // Each invalid byte becomes a three-byte replacement character, so the string can exceed the limit.
    let least = text.len().saturating_sub(TAIL_BYTES_MAX);
    let from = text.ceil_char_boundary(least);
    let line = text[from..].find('\n').map(|at| from + at + 1).filter(|&line| line < text.len());
    text.drain(..line.unwrap_or(from));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(kill_at: u64, deadline: u64) -> Attempt {
        let record = Record {
            pid: 7,
            kill_at_boot_ms: kill_at,
            deadline_boot_ms: deadline,
            stop_timeout_ms: 3000,
            ..Record::default()
        };
        Attempt::new(record, [None, None], true)
    }

    fn never() -> bool {
        panic!("is_empty must not be called while the main process is alive")
    }

    #[test]
    fn running_attempt_waits_for_its_earliest_deadline() {
        assert_eq!(running(0, 0).decide(1000, never), NextAction::Wait(None));
        assert_eq!(running(5000, 4000).decide(1000, never), NextAction::Wait(Some(4000)));
    }

    #[test]
    fn expired_deadline_repeats_sigkill() {
        let mut attempt = running(0, 900);
        assert_eq!(attempt.decide(1000, never), NextAction::Kill(ExitKind::Lease, 1020));
        assert_eq!(attempt.decide(1020, never), NextAction::Kill(ExitKind::Lease, 1060));
        assert_eq!(running(1000, 0).decide(1000, never), NextAction::Kill(ExitKind::Killed, 1020));
    }

    #[test]
    fn fence_signals_before_killing_and_sets_the_cause() {
        let mut attempt = running(0, 5000);
        attempt.record.fence_grace_ms = 1000;
        assert_eq!(attempt.decide(3999, never), NextAction::Wait(Some(4000)));
        assert_eq!(attempt.decide(4000, never), NextAction::SignalFenced(5000));
        assert_eq!(attempt.decide(4001, never), NextAction::Wait(Some(5000)));
        assert!(!attempt.may_move_fence(9000), "the attempt is already stopping");
        assert!(attempt.may_move_fence(4500), "an earlier deadline is safe");
        attempt.record.wait_status = Some(0);
        assert_eq!(attempt.record_exit(0, 0).cause, i32::from(ExitKind::Lease));
    }

    #[test]
    fn fence_kills_stopping_attempt_without_second_signal() {
        let mut attempt = running(0, 5000);
        attempt.record.fence_grace_ms = 1000;
        attempt.request_stop(60_000);
        assert_eq!(attempt.decide(4000, never), NextAction::Wait(Some(5000)));
        assert!(matches!(attempt.decide(5000, never), NextAction::Kill(ExitKind::Lease, _)));
    }

    #[test]
    fn leftovers_are_signaled_once_then_killed() {
        let mut attempt = running(0, 0);
        attempt.main_alive = false;
        assert_eq!(attempt.decide(1000, || false), NextAction::SignalLeftovers(1100));
        assert_eq!(attempt.decide(1100, || false), NextAction::Wait(Some(1200)));
        assert!(matches!(attempt.decide(4000, || false), NextAction::Kill(ExitKind::Killed, _)));
        assert_eq!(attempt.decide(4020, || true), NextAction::Finish);
    }

    #[test]
    fn second_stop_only_shortens_the_timeout() {
        let mut attempt = running(0, 0);
        attempt.request_stop(5000);
        attempt.request_stop(9000);
        assert_eq!(attempt.record.kill_at_boot_ms, 5000);
        attempt.request_stop(2000);
        assert_eq!(attempt.record.kill_at_boot_ms, 2000);
    }

    #[test]
    fn sigkill_after_stop_timeout_is_not_an_oom_kill() {
        let killed = Some(ExitKind::Killed.into());
        assert_eq!(cause(Some(libc::SIGKILL), killed, true), (ExitKind::Killed, 9));
        assert_eq!(cause(Some(libc::SIGKILL), None, true), (ExitKind::Oom, 9));
        assert_eq!(cause(Some(libc::SIGKILL), None, false), (ExitKind::Signal, 9));
        assert_eq!(cause(Some(libc::SIGTERM), killed, true), (ExitKind::Signal, 15));
        assert_eq!(cause(Some(7 << 8), killed, true), (ExitKind::Exit, 7));
        assert_eq!(cause(None, killed, true), (ExitKind::Lost, 0));
    }

    #[test]
    fn tail_is_bounded_and_starts_with_a_whole_line() {
        let mut attempt = running(0, 0);
        for line in 0..10_000 {
            attempt.append_tail(format!("line {line}\n").as_bytes());
        }
        attempt.append_tail(&[0xff; 100]);
        let text = attempt.record_exit(0, 0).tail;
        assert!(text.len() <= TAIL_BYTES_MAX);
        assert!(text.starts_with("line "), "{text:.20}");
        attempt.append_tail(&[b'x'; 100_000]);
        assert_eq!(attempt.record_exit(0, 0).tail.len(), TAIL_BYTES_MAX);
    }
}
