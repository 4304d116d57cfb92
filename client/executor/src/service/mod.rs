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
mod output;
mod record;
mod requests;
mod restore;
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

use crate::cgroup::Groups;
use crate::clock;
use crate::link::{Held, Link, Message};
use crate::process::{Origin, note};
use crate::protocol::Id;
use crate::spawn::clone::Stack;

/// Maximum number of open connections. An agent uses one; an agent restart or a CLI command adds another.
const CONNECTIONS_MAX: usize = 16;

/// Bytes read from one output stream per wake-up, so that a very verbose task cannot starve the others.
const READ_BUDGET: usize = 256 << 10;

/// Size of the copy buffer: the default capacity of a pipe.
const COPY_BYTES: usize = 64 << 10;

/// A file or directory that goes with the executor.
#[derive(Debug, Clone)]
pub struct Removal {
    /// Which. What is gone already is no error.
    pub path: PathBuf,
    /// Only a file that holds this text is removed: another process may have written its own there meanwhile.
    pub if_it_holds: Option<String>,
}

impl Removal {
    /// Removes it. What cannot be removed stays: nobody is left who could be told.
    pub(crate) fn perform(&self) {
        let Some(text) = &self.if_it_holds else {
            let _ = fs::remove_dir_all(&self.path);
            return;
        };
        if fs::read_to_string(&self.path).is_ok_and(|content| content.contains(text)) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// What reaper and executor share: set up once by `ensure`, inherited by each executor.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) listener: UnixListener,
    /// Held for as long as reaper or executor live.
    pub(crate) _lock: OwnedFd,
    pub(crate) socket: PathBuf,
    /// Directory of journal and name.
    pub(crate) dir: PathBuf,
    /// Random name of this data directory's executors; part of marks and control groups.
    pub(crate) name: String,
    pub(crate) end_with_agent: Option<Duration>,
    pub(crate) remove_at_end: Vec<Removal>,
    pub(crate) cgroups: Groups,
    pub(crate) origin: Origin,
    pub(crate) reaper_pid: u32,
    pub(crate) deaths: u32,
    /// The program all of this was forked from.
    pub(crate) image: String,
    /// Where the first executor says that it serves, or why not.
    pub(crate) ready: Option<File>,
}

impl Shared {
    /// Tells the waiting agent, once, that the executor serves or why it does not.
    pub(crate) fn report_ready(&mut self, outcome: &Result<(), String>) {
        if let Some(mut ready) = self.ready.take() {
            let line = outcome.as_ref().map_or_else(|why| format!("{why}\n"), |()| "ok\n".into());
            // An agent that died meanwhile will find the socket next time.
            let _ = ready.write_all(line.as_bytes());
        }
    }
}

/// The executor's state.
#[derive(Debug)]
struct Executor {
    shared: Shared,
    link: Link,
    epoll: Epoll,
    timer: OwnedFd,
    signals: SignalFd,
    buffer: Box<[u8]>,
    null: File,
    stack: Stack,
    journal: Journal,
    attempts: BTreeMap<u64, Attempt>,
    by_id: HashMap<Id, u64>,
    by_pid: HashMap<u32, u64>,
    /// Attempts whose main process has ended and whose tree has not.
    leftovers: BTreeSet<u64>,
    /// Ends that are not collected, in the order in which they came.
    ends: BTreeMap<u64, u64>,
    next_end: u64,
    next_slot: u64,
    timers: BTreeSet<(u64, u64)>,
    timer_set: u64,
    /// Control groups that could not be removed yet.
    old_groups: Vec<u64>,
    connections: BTreeMap<u64, Connection>,
    next_connection: u64,
    idle: idle::Idle,
    reaper_lost: bool,
    /// Attempts that may run at once: each has two pipes and up to two log files, and some room must be left.
    running_max: usize,
}

/// The slot of timers that concern the executor itself.
const HOUSEKEEPING: u64 = 0;

/// How an executor's time ends.
pub(crate) enum Outcome {
    /// The process exits with this code; 0 is on purpose.
    Exit(i32),
    /// The reaper died: this process has to take its place, with all that is to be held.
    Orphaned(Box<Shared>, Vec<Held>),
}

/// Serves until there is nothing left to keep, or the reaper is gone.
pub(crate) fn run(mut shared: Shared, link: Link, held: Vec<Held>) -> Outcome {
    crate::process::rename(c"minijob keeper");
    let mut ready = shared.ready.take();
    let mut executor = match Executor::new(shared, link) {
        Ok(executor) => executor,
        Err(error) => {
            note(&format!("the keeper cannot serve: {error}"));
            let Some(mut ready) = ready else { return Outcome::Exit(1) };
            let _ = ready.write_all(format!("{error}\n").as_bytes());
            // Nothing is kept yet: the agent reports this, a reaper that tries for ever would hide it.
            return Outcome::Exit(0);
        }
    };
    executor.restore(held);
    executor.shared.ready = ready.take();
    executor.shared.report_ready(&Ok(()));
    match executor.serve() {
        Some(code) => Outcome::Exit(code),
        None => {
            let (shared, held) = executor.hand_over();
            Outcome::Orphaned(Box::new(shared), held)
        }
    }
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
        let idle = idle::Idle::new(shared.end_with_agent, now);
        Ok(Executor {
            shared,
            link,
            epoll,
            timer,
            signals,
            buffer: vec![0; COPY_BYTES].into_boxed_slice(),
            null: crate::spawn::open_null()?,
            stack: Stack::new(),
            journal,
            attempts: BTreeMap::new(),
            by_id: HashMap::new(),
            by_pid: HashMap::new(),
            leftovers: BTreeSet::new(),
            ends: BTreeMap::new(),
            next_end: 1,
            next_slot: clock::wall_ms() << 16,
            timers: BTreeSet::new(),
            timer_set: 0,
            old_groups: Vec::new(),
            connections: BTreeMap::new(),
            next_connection: 1,
            idle,
            reaper_lost: false,
            running_max: crate::process::files_max().saturating_sub(64) / 5,
        })
    }

    /// Returns the exit code, or `None` when the reaper is gone.
    fn serve(&mut self) -> Option<i32> {
        let mut events = [EpollEvent::empty(); 64];
        while !self.reaper_lost {
            let now = clock::boot_ms();
            if let Some(code) = self.keep_house(now) {
                return Some(code);
            }
            self.set_timer();
            let count = self.epoll.wait(&mut events, EpollTimeout::NONE).unwrap_or(0);
            let ready: Vec<(Token, EpollFlags)> =
                events[..count].iter().map(|event| (Token::unpack(event.data()), event.events())).collect();
            // Ends first: neither timer nor request must signal a process that is known to have ended.
            self.hear_reaper();
            let mut touched = HashSet::new();
            for (token, flags) in ready {
                match token {
                    Token::Reaper => {}
                    Token::Timer => self.fire(clock::boot_ms()),
                    Token::Signals => self.hear_signals(),
                    Token::Listener => self.accept(),
                    Token::Connection(number) => {
                        if flags.intersects(EpollFlags::EPOLLIN | EpollFlags::EPOLLHUP | EpollFlags::EPOLLERR)
                        {
                            self.read_connection(number);
                        }
                        touched.insert(number);
                    }
                    Token::Output(slot, which) => self.pump(slot, which, crate::service::READ_BUDGET),
                }
            }
            self.settle(&touched);
            if self.journal.wants_rewrite() {
                let Executor { journal, attempts, .. } = self;
                journal.rewrite(attempts.values().map(|attempt| &attempt.record));
            }
        }
        None
    }

    /// Takes all that the reaper has to say.
    pub(crate) fn hear_reaper(&mut self) {
        let mut orphans = false;
        while !self.reaper_lost {
            match self.link.receive() {
                Ok(Some(Message::Reaped { pid, status })) => match self.by_pid.remove(&pid) {
                    Some(slot) => self.main_ended(slot, Some(status)),
                    None => orphans = true,
                },
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(error) => {
                    note(&format!("the guard is gone: {error}"));
                    self.reaper_lost = true;
                }
            }
        }
        if orphans {
            let now = clock::boot_ms();
            for slot in self.leftovers.clone() {
                self.drive(slot, now);
            }
        }
    }

    fn hear_signals(&mut self) {
        while let Ok(Some(_)) = self.signals.read_signal() {
            self.idle.wish_to_leave(clock::boot_ms());
        }
    }

    fn accept(&mut self) {
        loop {
            let stream = match self.shared.listener.accept() {
                Ok((stream, _)) => stream,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => {
                    // Out of descriptors: the listener stays ready, and the loop must not spin on it.
                    std::thread::sleep(Duration::from_millis(2));
                    return;
                }
            };
            if self.connections.len() >= CONNECTIONS_MAX {
                note("too many connections; one was refused");
                continue;
            }
            let number = self.next_connection;
            self.next_connection += 1;
            let Ok(connection) = Connection::new(stream) else { continue };
            let event = EpollEvent::new(connection.interest, Token::Connection(number).pack());
            if self.epoll.add(&connection.stream, event).is_ok() {
                self.connections.insert(number, connection);
            }
        }
    }

    fn read_connection(&mut self, number: u64) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        if connection.has_room() && connection.read(&mut self.buffer).is_err() {
            self.drop_connection(number);
        }
    }

    /// Answers what was asked, pushes ends, and tells epoll what each connection waits for.
    fn settle(&mut self, touched: &HashSet<u64>) {
        let numbers: Vec<u64> = self.connections.keys().copied().collect();
        for number in numbers {
            let Some(connection) = self.connections.get(&number) else { continue };
            let news = connection.watches && connection.next_end < self.next_end;
            if !touched.contains(&number) && !news {
                continue;
            }
            // A flush may make room for requests that were left in the buffer; two rounds are the end of it, for
            // epoll calls again when the socket takes more.
            for _ in 0..2 {
                if self.answer_requests(number).is_err() || self.push_ends(number).is_err() {
                    self.drop_connection(number);
                    break;
                }
            }
            self.update_interest(number);
        }
    }

    fn update_interest(&mut self, number: u64) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        let wanted = connection.wanted();
        if wanted != connection.interest {
            connection.interest = wanted;
            let mut event = EpollEvent::new(wanted, Token::Connection(number).pack());
            if self.epoll.modify(&connection.stream, &mut event).is_err() {
                self.drop_connection(number);
            }
        }
    }

    fn push_ends(&mut self, number: u64) -> io::Result<()> {
        let Some(connection) = self.connections.get_mut(&number) else { return Ok(()) };
        while connection.watches && connection.has_room() {
            let Some((&seq, slot)) = self.ends.range(connection.next_end..).next() else {
                connection.next_end = self.next_end;
                break;
            };
            connection.next_end = seq + 1;
            if let Some(ended) = self.attempts.get(slot).and_then(|attempt| attempt.record.ended.clone()) {
                let say = Some(crate::protocol::Say::Ended(ended));
                connection.push(&crate::protocol::Answer { seq: 0, say });
            }
        }
        connection.flush()
    }

    pub(crate) fn drop_connection(&mut self, number: u64) {
        if let Some(connection) = self.connections.remove(&number) {
            let _ = self.epoll.delete(&connection.stream);
        }
        self.idle.note_agents(self.agents(), clock::boot_ms());
    }

    /// Counts the agents: connections that watch for ends. One that only asks who is there is none.
    pub(crate) fn agents(&self) -> usize {
        self.connections.values().filter(|connection| connection.watches).count()
    }

    /// Plans the next look at `slot`, in place of the one planned before.
    pub(crate) fn plan(&mut self, slot: u64, at: Option<u64>) {
        let Some(attempt) = self.attempts.get_mut(&slot) else { return };
        if let Some(old) = attempt.wake.take() {
            self.timers.remove(&(old, slot));
        }
        if let Some(at) = at {
            attempt.wake = Some(at);
            self.timers.insert((at, slot));
        }
    }

    /// Plans a look at the executor itself.
    pub(crate) fn plan_housekeeping(&mut self, at: Option<u64>) {
        self.timers.retain(|&(_, slot)| slot != HOUSEKEEPING);
        if let Some(at) = at {
            self.timers.insert((at, HOUSEKEEPING));
        }
    }

    fn fire(&mut self, now: u64) {
        let mut spent = [0u8; 8];
        let _ = nix::unistd::read(&self.timer, &mut spent);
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
            Err(error) => note(&format!("the timer cannot be set: {error}")),
        }
    }
}
