//! The reaper: parent of the executor and of every task.
//!
//! It reaps children, holds an opaque record and duplicates of the pipes for every attempt, and forks a new
//! executor when the old one dies. It is kept minimal so that it is unlikely to fail: it parses only a
//! nine-byte header, allocates little and never waits for the executor.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{ForkResult, Pid, fork};
use rustix::process::WaitOptions;

use crate::link::{Held, Link, Message};
use crate::process::pidfd;
use crate::service::{self, Shared};

/// Maximum delay before the reaper restarts an executor that keeps crashing.
const RESTART_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The reaper's state.
#[derive(Debug)]
struct Reaper {
    held: BTreeMap<u64, Held>,
    signals: SignalFd,
    executor: Pid,
    link: Option<Link>,
}

/// How an executor ended.
enum Death {
    /// It left on purpose: nothing is to be guarded.
    Left,
    /// It died and has to be replaced.
    Died,
}

/// Runs as the reaper until the executor leaves on purpose. The calling process must have one thread and be set up (`shared`).
///
/// `held` is what a reaper before this one left behind.
pub(crate) fn run(mut shared: Shared, held: Vec<Held>) -> ! {
    crate::process::rename(c"minijob guard");
    shared.reaper_pid = std::process::id();
    if let Err(errno) = nix::sys::prctl::set_child_subreaper(true) {
        crate::process::note(&format!("orphans of tasks will not be found: {}", errno.desc()));
    }
    let mask = crate::process::block_all_signals([Signal::SIGCHLD, Signal::SIGTERM]);
    let signals = match SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK) {
        Ok(signals) => signals,
        Err(errno) => {
            shared.report_ready(&Err(format!("signalfd: {}", errno.desc())));
            crate::process::exit(1)
        }
    };
    let mut reaper = Reaper {
        held: held.into_iter().map(|held| (held.slot, held)).collect(),
        signals,
        executor: Pid::from_raw(0),
        link: None,
    };
    let mut pause = Duration::from_millis(10);
    loop {
        let begun = Instant::now();
        shared = reaper.fork_executor(shared);
        if matches!(reaper.watch(), Death::Left) {
            shared.cgroups.leave();
            shared.remove_at_end.iter().for_each(crate::service::Removal::perform);
            crate::process::exit(0)
        }
        shared.deaths += 1;
        crate::process::note(&format!("the keeper died ({} so far); starting another", shared.deaths));
        // An executor that dies at once must not eat the machine; meanwhile ends wait in the kernel as zombies.
        pause = if begun.elapsed() > Duration::from_secs(5) {
            Duration::from_millis(10)
        } else {
            (pause * 2).min(RESTART_BACKOFF_MAX)
        };
        std::thread::sleep(pause);
    }
}

impl Reaper {
    /// Forks the next executor, which never returns from here.
    fn fork_executor(&mut self, shared: Shared) -> Shared {
        loop {
            let pair = Link::pair().map_err(|error| error.to_string());
            let Ok((mine, theirs)) = pair else {
                std::thread::sleep(RESTART_BACKOFF_MAX);
                continue;
            };
            // SAFETY: The reaper has one thread, so the child inherits no held locks and may run any code.
            match unsafe { fork() } {
                Ok(ForkResult::Child) => {
                    drop(mine);
                    let held = std::mem::take(&mut self.held).into_values().collect();
                    let serve = std::panic::AssertUnwindSafe(|| service::run(shared, theirs, held));
                    match std::panic::catch_unwind(serve) {
                        Ok(service::Outcome::Exit(code)) => crate::process::exit(code),
                        Ok(service::Outcome::Orphaned(shared, held)) => run(*shared, held),
                        Err(_) => crate::process::exit(101),
                    }
                }
                Ok(ForkResult::Parent { child }) => {
                    self.executor = child;
                    self.link = Some(mine);
                    return Shared { ready: None, ..shared };
                }
                Err(errno) => {
                    crate::process::note(&format!("cannot fork a keeper: {}", errno.desc()));
                    std::thread::sleep(RESTART_BACKOFF_MAX);
                }
            }
        }
    }

    /// Reaps and holds until the executor has ended.
    fn watch(&mut self) -> Death {
        loop {
            self.wait();
            while let Ok(Some(signal)) = self.signals.read_signal() {
                if signal.ssi_signo == Signal::SIGTERM as u32 {
                    // A failure means that it has just died, which SIGCHLD says too.
                    let _ = nix::sys::signal::kill(self.executor, Signal::SIGTERM);
                }
            }
            self.listen();
            for held in self.held.values_mut() {
                if let Some(status) = held.foreign.as_ref().and_then(pidfd::ended) {
                    held.status = Some(status);
                    held.foreign = None;
                }
            }
            if let Some(status) = self.reap() {
                self.last_words();
                let left = libc::WIFEXITED(status) && libc::WEXITSTATUS(status) == 0;
                return if left { Death::Left } else { Death::Died };
            }
            self.tell();
        }
    }

    fn wait(&self) {
        let untold = self.held.values().any(|held| held.status.is_some() && !held.told);
        let mut polled = vec![PollFd::new(self.signals.as_fd(), PollFlags::POLLIN)];
        if let Some(link) = &self.link {
            let wanted = if untold { PollFlags::POLLIN | PollFlags::POLLOUT } else { PollFlags::POLLIN };
            polled.push(PollFd::new(link.fd(), wanted));
        }
        polled.extend(
            self.held
                .values()
                .filter_map(|held| Some(PollFd::new(held.foreign.as_ref()?.as_fd(), PollFlags::POLLIN))),
        );
        // EINTR cannot be (all signals are blocked), and any other failure only costs another turn.
        let _ = poll(&mut polled, PollTimeout::NONE);
    }

    /// Takes all messages that are there.
    fn listen(&mut self) {
        while let Some(link) = &self.link {
            match link.receive() {
                Ok(Some(message)) => self.handle(message),
                Ok(None) => return,
                Err(error) => {
                    if error.kind() != std::io::ErrorKind::UnexpectedEof {
                        crate::process::note(&format!("guard: {error}"));
                    }
                    self.link = None;
                }
            }
        }
    }

    fn handle(&mut self, message: Message) {
        match message {
            Message::Keep { slot, record, pipes } => {
                let held = Held { slot, record, pipes, pid: 0, status: None, foreign: None, told: false };
                self.held.insert(slot, held);
            }
            Message::Pid { slot, pid } => {
                self.held.entry(slot).and_modify(|held| held.pid = pid);
            }
            Message::Watch { slot, pid } => {
                self.held.entry(slot).and_modify(|held| {
                    (held.pid, held.foreign) = (pid, held.pipes.pop());
                });
            }
            Message::Update { slot, record } => {
                self.held.entry(slot).and_modify(|held| held.record = record);
            }
            Message::Forget { slot } => drop(self.held.remove(&slot)),
            Message::Reaped { .. } => {}
        }
    }

    /// Reaps all that have ended; returns the executor's wait status when it is among them.
    fn reap(&mut self) -> Option<i32> {
        let mut executor = None;
        loop {
            let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) else { return executor };
            let (pid, status) = (pid.as_raw_nonzero().get(), status.as_raw());
            if pid == self.executor.as_raw() {
                executor = Some(status);
                continue;
            }
            // A process says its pid before it executes: that message is here before its end is.
            self.listen();
            let pid = pid as u32;
            match self.held.values_mut().find(|held| held.pid == pid && held.status.is_none()) {
                Some(held) => held.status = Some(status),
                // An orphan. The executor looks at its leftovers again; a lost hint costs it one poll.
                None => drop(self.link.as_ref().map(|link| link.try_send(&Message::Reaped { pid, status }))),
            }
        }
    }

    fn tell(&mut self) {
        let Some(link) = &self.link else { return };
        for held in self.held.values_mut() {
            let (Some(status), false) = (held.status, held.told) else { continue };
            if link.try_send(&Message::Reaped { pid: held.pid, status }).is_err() {
                return;
            }
            held.told = true;
        }
    }

    /// Reads what the dead executor sent, and what a child of its that has not executed yet may still send.
    fn last_words(&mut self) {
        let until = Instant::now() + Duration::from_secs(1);
        while self.link.is_some() && Instant::now() < until {
            self.listen();
            if let Some(link) = &self.link {
                let _ = poll(&mut [PollFd::new(link.fd(), PollFlags::POLLIN)], PollTimeout::from(50u16));
            }
        }
        self.link = None;
        for held in self.held.values_mut() {
            // The next executor sees the status in what it inherits.
            held.told = held.status.is_some();
        }
    }
}
