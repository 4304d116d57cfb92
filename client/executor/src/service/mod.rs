//! The executor's single-threaded epoll loop.
//!
//! Each wake-up reads a bounded amount from every ready stream, so a very verbose task cannot starve the
//! others. The loop never waits for an agent: responses go into bounded queues.

mod attempt;
mod connection;
mod external;
mod idle;
mod journal;
mod lifecycle;
mod oom;
mod output;
mod record;
mod requests;
mod restore;
mod socket;
mod stats;
mod token;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::time::Duration;

use attempt::Attempt;
use connection::Connection;
use journal::Journal;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::signal::Signal;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
use token::Token;

pub use self::socket::with_short_path;
pub(crate) use self::socket::{FileId, bind, file_id};
use crate::cgroup::Cgroups;
use crate::clock;
use crate::link::{Link, Message, ReaperEntry};
use crate::process::{Inherited, log_line};
use crate::protocol::Id;
use crate::spawn::clone::Stack;

/// Maximum number of open connections. An agent uses one; an agent restart or a CLI command adds another.
const CONNECTIONS_MAX: usize = 16;

/// Bytes read from one output stream per wake-up, so that a very verbose task cannot starve the others.
const READ_BUDGET: usize = 256 << 10;

/// Size of the copy buffer: the default capacity of a pipe.
const COPY_BYTES: usize = 64 << 10;

/// A file or directory to remove when the executor exits.
#[derive(Debug, Clone)]
pub struct Removal {
    /// The path to remove. It may already be gone.
    pub path: PathBuf,
    /// If set, `path` is a file that is removed only if it still contains this text, because another process
    /// may have replaced it.
    pub if_contains: Option<String>,
}

impl Removal {
    /// Removes the path. Errors are ignored, because no process is left to report them to.
    pub(crate) fn perform(&self) {
        let Some(text) = &self.if_contains else {
            let _ = proto::fs::remove_tree(&self.path);
            return;
        };
        if fs::read_to_string(&self.path).is_ok_and(|content| content.contains(text)) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// State shared by the reaper and the executor. `ensure` sets it up once, and each executor inherits it.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) listener: UnixListener,
    /// The lock file, held until both the reaper and the executor have exited.
    pub(crate) lock: OwnedFd,
    pub(crate) socket: PathBuf,
    /// Identifies the file to which `listener` is bound.
    pub(crate) socket_id: Option<FileId>,
    /// The directory of the journal and name files.
    pub(crate) dir: PathBuf,
    /// The name of this data directory's executors, used in process marks and cgroup paths.
    pub(crate) name: String,
    pub(crate) exit_with_agent: Option<Duration>,
    pub(crate) remove_on_exit: Vec<Removal>,
    pub(crate) cgroups: Cgroups,
    pub(crate) inherited: Inherited,
    pub(crate) reaper_pid: u32,
    pub(crate) crashes: u32,
    /// Identifies the binary from which the reaper was forked.
    pub(crate) binary_id: String,
    /// The pipe on which the first executor reports success or a startup error.
    pub(crate) ready: Option<File>,
}

impl Shared {
    /// Returns whether the data directory is still the one that this executor locked. Otherwise its files
    /// belong to another executor.
    pub(crate) fn owns_directory(&self) -> bool {
        let at_path = rustix::fs::stat(self.socket.with_file_name(crate::leftovers::LOCK_FILE));
        let both = at_path.ok().zip(rustix::fs::fstat(&self.lock).ok());
        both.is_some_and(|(found, held)| (found.st_dev, found.st_ino) == (held.st_dev, held.st_ino))
    }

    /// Reports the startup result to the waiting agent. Only the first call has an effect.
    pub(crate) fn report_ready(&mut self, outcome: &Result<(), String>) {
        if let Some(mut ready) = self.ready.take() {
            let line = outcome.as_ref().map_or_else(|message| format!("{message}\n"), |()| "ok\n".into());
            // Ignore errors. If the agent has died, it finds the socket on its next start.
            let _ = ready.write_all(line.as_bytes());
        }
    }
}

#[derive(Debug)]
struct Executor {
    shared: Shared,
    link: Link,
    epoll: Epoll,
    timer: OwnedFd,
    signals: SignalFd,
    buffer: Box<[u8]>,
    /// The standard input of every task.
    null: File,
    stack: Stack,
    journal: Journal,
    attempts: BTreeMap<u64, Attempt>,
    by_id: HashMap<Id, u64>,
    by_pid: HashMap<u32, u64>,
    /// Slots whose main process has exited while other processes remain.
    lingering: BTreeSet<u64>,
    /// Uncollected exits, as a map from sequence number to slot.
    exits: BTreeMap<u64, u64>,
    next_exit_seq: u64,
    next_slot: u64,
    timers: BTreeSet<(u64, u64)>,
    timer_set: u64,
    /// Slots whose cgroups could not be removed yet.
    busy_cgroups: Vec<u64>,
    connections: BTreeMap<u64, Connection>,
    next_connection: u64,
    idle: idle::Idle,
    oom: oom::OomMonitor,
    reaper_lost: bool,
    /// The maximum number of running attempts, derived from the open-file limit. Each attempt needs two
    /// pipes, up to two log files, and headroom.
    running_max: usize,
}

/// The pseudo-slot for the executor's own timers.
const HOUSEKEEPING: u64 = 0;

/// The reason why the executor's loop ended.
pub(crate) enum Outcome {
    /// Exit with this code. 0 tells the reaper that the exit is deliberate.
    Exit(i32),
    /// The reaper died, so this process must become the reaper with these entries.
    Orphaned(Box<Shared>, Vec<ReaperEntry>),
}

/// Runs the executor until it is no longer needed or the reaper dies.
pub(crate) fn run(mut shared: Shared, link: Link, entries: Vec<ReaperEntry>) -> Outcome {
    crate::process::rename(c"minijob executor");
    let mut ready = shared.ready.take();
    let mut executor = match Executor::new(shared, link) {
        Ok(executor) => executor,
        Err(error) => {
            log_line(&format!("cannot start the executor: {error}"));
            let Some(mut ready) = ready else { return Outcome::Exit(1) };
            let _ = ready.write_all(format!("{error}\n").as_bytes());
            // No tasks exist yet. Exit with 0 so that the agent reports the error, instead of the reaper
            // retrying forever.
            return Outcome::Exit(0);
        }
    };
    executor.restore(entries);
    executor.shared.ready = ready.take();
    executor.shared.report_ready(&Ok(()));
    if let Some(code) = executor.serve() {
        return Outcome::Exit(code);
    }
    let (shared, entries) = executor.hand_over();
    Outcome::Orphaned(Box::new(shared), entries)
}

impl Executor {
    fn new(shared: Shared, link: Link) -> io::Result<Executor> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let mask = crate::process::block_all_signals([Signal::SIGTERM]);
        let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let timer = rustix::time::timerfd_create(TimerfdClockId::Boottime, flags)?;
        shared.listener.set_nonblocking(true)?;
        let watch = |fd: BorrowedFd<'_>, token: Token| {
            epoll.add(fd, EpollEvent::new(EpollFlags::EPOLLIN, token.pack()))
        };
        watch(shared.listener.as_fd(), Token::Listener)?;
        watch(link.fd(), Token::Reaper)?;
        watch(timer.as_fd(), Token::Timer)?;
        watch(signals.as_fd(), Token::Signals)?;
        let journal = Journal::new(&shared.dir.join("journal"));
        let now = clock::boot_ms();
        let idle = idle::Idle::new(shared.exit_with_agent, now);
        Ok(Executor {
            shared,
            link,
            epoll,
            timer,
            signals,
            buffer: vec![0; COPY_BYTES].into_boxed_slice(),
            null: File::open("/dev/null")?,
            stack: Stack::new(),
            journal,
            attempts: BTreeMap::new(),
            by_id: HashMap::new(),
            by_pid: HashMap::new(),
            lingering: BTreeSet::new(),
            exits: BTreeMap::new(),
            next_exit_seq: 1,
            next_slot: clock::wall_ms() << 16,
            timers: BTreeSet::new(),
            timer_set: 0,
            busy_cgroups: Vec::new(),
            connections: BTreeMap::new(),
            next_connection: 1,
            idle,
            oom: oom::OomMonitor::new(),
            reaper_lost: false,
            running_max: crate::process::files_max().saturating_sub(64) / 5,
        })
    }

    /// Runs the event loop. Returns the exit code, or `None` if the reaper has died.
    fn serve(&mut self) -> Option<i32> {
        let mut events = [EpollEvent::empty(); 64];
        while !self.reaper_lost {
            let now = clock::boot_ms();
            if let Some(code) = self.housekeeping(now) {
                return Some(code);
            }
            self.set_timer();
            let count = self.epoll.wait(&mut events, EpollTimeout::NONE).unwrap_or(0);
            let ready: Vec<(Token, EpollFlags)> =
                events[..count].iter().map(|event| (Token::unpack(event.data()), event.events())).collect();
            // Handle exits first, so that no timer or request signals a process that has already exited.
            self.read_reaper();
            let mut touched = HashSet::new();
            for (token, flags) in ready {
                match token {
                    Token::Reaper => {}
                    Token::Timer => self.fire_timers(clock::boot_ms()),
                    Token::Signals => self.read_signals(),
                    Token::Listener => self.accept(),
                    Token::Connection(connection_id) => {
                        if flags.intersects(EpollFlags::EPOLLIN | EpollFlags::EPOLLHUP | EpollFlags::EPOLLERR)
                        {
                            self.read_connection(connection_id);
                        }
                        touched.insert(connection_id);
                    }
                    Token::Output(slot, stream_index) => self.pump(slot, stream_index, READ_BUDGET),
                }
            }
            self.service_connections(&touched);
            if self.journal.needs_rewrite() && self.shared.owns_directory() {
                self.journal.rewrite(self.attempts.values().map(|attempt| &attempt.record));
            }
        }
        None
    }

    /// Handles all queued messages from the reaper.
    pub(crate) fn read_reaper(&mut self) {
        let mut orphans = false;
        while !self.reaper_lost {
            match self.link.receive() {
                Ok(Some(Message::Reaped { pid, status })) => match self.by_pid.remove(&pid) {
                    Some(slot) => self.main_exited(slot, Some(status)),
                    None => orphans = true,
                },
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(error) => {
                    log_line(&format!("lost the connection to the reaper: {error}"));
                    self.reaper_lost = true;
                }
            }
        }
        if orphans {
            let now = clock::boot_ms();
            for slot in self.lingering.clone() {
                self.drive(slot, now);
            }
        }
    }

    fn read_signals(&mut self) {
        while let Ok(Some(_)) = self.signals.read_signal() {
            self.idle.on_sigterm(clock::boot_ms());
        }
    }

    fn accept(&mut self) {
        loop {
            let stream = match self.shared.listener.accept() {
                Ok((stream, _)) => stream,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => {
                    // Probably out of descriptors. The listener stays readable, so sleep to avoid a busy
                    // loop.
                    std::thread::sleep(Duration::from_millis(2));
                    return;
                }
            };
            if self.connections.len() >= CONNECTIONS_MAX {
                log_line("rejected a connection: too many open connections");
                continue;
            }
            let connection_id = self.next_connection;
            self.next_connection += 1;
            let Ok(connection) = Connection::new(stream) else { continue };
            let event = EpollEvent::new(connection.interest, Token::Connection(connection_id).pack());
            if self.epoll.add(&connection.stream, event).is_ok() {
                self.connections.insert(connection_id, connection);
            }
        }
    }

    fn read_connection(&mut self, connection_id: u64) {
        let Some(connection) = self.connections.get_mut(&connection_id) else { return };
        if connection.has_capacity() && connection.read(&mut self.buffer).is_err() {
            self.drop_connection(connection_id);
        }
    }

    /// Handles buffered requests, pushes exit notifications and updates each connection's epoll interest.
    fn service_connections(&mut self, touched: &HashSet<u64>) {
        let numbers: Vec<u64> = self.connections.keys().copied().collect();
        for connection_id in numbers {
            let Some(connection) = self.connections.get(&connection_id) else { continue };
            let has_new_exits = connection.watches && connection.next_exit_seq < self.next_exit_seq;
            if !touched.contains(&connection_id) && !has_new_exits {
                continue;
            }
            // A flush can free queue space for buffered requests. Two rounds are enough, because epoll fires
            // again when the socket becomes writable.
            for _ in 0..2 {
                if self.handle_requests(connection_id).is_err() || self.push_exits(connection_id).is_err() {
                    self.drop_connection(connection_id);
                    break;
                }
            }
            self.update_interest(connection_id);
        }
    }

    fn update_interest(&mut self, connection_id: u64) {
        let Some(connection) = self.connections.get_mut(&connection_id) else { return };
        let interest = connection.desired_interest();
        if interest != connection.interest {
            connection.interest = interest;
            let mut event = EpollEvent::new(interest, Token::Connection(connection_id).pack());
            if self.epoll.modify(&connection.stream, &mut event).is_err() {
                self.drop_connection(connection_id);
            }
        }
    }

    fn push_exits(&mut self, connection_id: u64) -> io::Result<()> {
        let Some(connection) = self.connections.get_mut(&connection_id) else { return Ok(()) };
        while connection.watches && connection.has_capacity() {
            let Some((&seq, slot)) = self.exits.range(connection.next_exit_seq..).next() else {
                connection.next_exit_seq = self.next_exit_seq;
                break;
            };
            connection.next_exit_seq = seq + 1;
            if let Some(ended) = self.attempts.get(slot).and_then(|attempt| attempt.record.exit.clone()) {
                let body = Some(crate::protocol::ResponseBody::Exited(ended));
                connection.push(&crate::protocol::Response { seq: 0, body });
            }
        }
        connection.flush()
    }

    pub(crate) fn drop_connection(&mut self, connection_id: u64) {
        if let Some(connection) = self.connections.remove(&connection_id) {
            let _ = self.epoll.delete(&connection.stream);
            if connection.watches && self.agents() == 0 {
                self.suspend_limits();
            }
        }
        self.idle.set_agents(self.agents(), clock::boot_ms());
    }

    /// Returns the number of connected agents. Only connections that subscribe to exits count.
    pub(crate) fn agents(&self) -> usize {
        self.connections.values().filter(|connection| connection.watches).count()
    }

    /// Sets or clears the timer of `slot`, replacing the previous one.
    pub(crate) fn schedule(&mut self, slot: u64, at: Option<u64>) {
        let Some(attempt) = self.attempts.get_mut(&slot) else { return };
        if let Some(old) = attempt.wake.take() {
            self.timers.remove(&(old, slot));
        }
        if let Some(at) = at {
            attempt.wake = Some(at);
            self.timers.insert((at, slot));
        }
    }

    /// Sets or clears the executor's own timer.
    pub(crate) fn schedule_housekeeping(&mut self, at: Option<u64>) {
        self.timers.retain(|&(_, slot)| slot != HOUSEKEEPING);
        if let Some(at) = at {
            self.timers.insert((at, HOUSEKEEPING));
        }
    }

    fn fire_timers(&mut self, now: u64) {
        let mut expirations = [0u8; 8];
        let _ = nix::unistd::read(&self.timer, &mut expirations);
        self.timer_set = 0;
        while let Some(&(at, slot)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.timers.remove(&(at, slot));
            if slot != HOUSEKEEPING {
                if let Some(attempt) = self.attempts.get_mut(&slot) {
                    attempt.wake = None;
                }
                self.drive(slot, now);
            }
        }
    }

    fn set_timer(&mut self) {
        let at = self.timers.first().map_or(0, |&(at, _)| at.max(1));
        if at == self.timer_set {
            return;
        }
        let value = Timespec { tv_sec: (at / 1000) as i64, tv_nsec: (at % 1000 * 1_000_000) as i64 };
        let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
        let spec = Itimerspec { it_interval: zero, it_value: value };
        match rustix::time::timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &spec) {
            Ok(_) => self.timer_set = at,
            Err(error) => log_line(&format!("cannot set the timer: {error}")),
        }
    }
}
