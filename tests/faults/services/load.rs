//! A client that resolves a name once and then keeps opening connections.

use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use support::wait::until;

use super::{Caller, Greeting};
use crate::cluster::LONG_TIMEOUT;

/// One connection. Its times are in microseconds; see [`crate::cluster::Cluster::now`].
#[derive(Clone, Debug)]
pub struct Attempt {
    pub start: u64,
    pub end: u64,
    pub result: Result<Greeting, String>,
}

/// A running `probe load`.
pub struct Load {
    attempts: Arc<Mutex<Vec<Attempt>>>,
    reader: JoinHandle<()>,
    stop: Box<dyn FnOnce()>,
}

impl Caller {
    /// Opens a connection to `NAME:PORT` every `pause_ms`, and uses each for `hold_ms`. Returns after the first success.
    pub fn load(&self, target: &str, pause_ms: u32, hold_ms: u32) -> Load {
        self.reach(target);
        let mut session =
            self.start(&format!("exec probe load {} {pause_ms} {hold_ms}", target.replace(':', " ")));
        let (attempts, stop) = (Arc::new(Mutex::new(Vec::new())), Box::new(session.input_closer()));
        let sink = attempts.clone();
        let reader = std::thread::spawn(move || {
            while let Ok(line) = session.line() {
                let attempt = parse(&line).unwrap_or_else(|| panic!("the client has failed: {line}"));
                sink.lock().expect("no holder panics").push(attempt);
            }
        });
        let load = Load { attempts, reader, stop };
        load.wait_answer("any copy", 0, |_| true);
        load
    }
}

impl Load {
    /// Waits until a connection that started after `since` has reached a task that is `wanted`, and returns it.
    pub fn wait_answer(&self, description: &str, since: u64, wanted: impl Fn(&Greeting) -> bool) -> Attempt {
        until(LONG_TIMEOUT, &format!("the client reaches {description}"), || {
            let attempts = self.attempts.lock().expect("no holder panics");
            let found =
                attempts.iter().find(|one| one.start > since && one.result.as_ref().is_ok_and(&wanted));
            found.cloned().ok_or_else(|| format!("{:?}", attempts.last()))
        })
    }

    /// Opens no more connections, waits for the open ones, and returns all attempts in the order of their ends.
    pub fn finish(self) -> Vec<Attempt> {
        assert!(!self.reader.is_finished(), "the client must run until it is stopped");
        (self.stop)();
        self.reader.join().expect("the client prints only attempts");
        std::mem::take(&mut self.attempts.lock().expect("no holder panics"))
    }
}

fn parse(line: &str) -> Option<Attempt> {
    let [start, end, outcome, rest] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else { return None };
    let result = if outcome == "ok" { Greeting::parse(rest) } else { Err(rest.to_owned()) };
    Some(Attempt { start: start.parse().ok()?, end: end.parse().ok()?, result })
}
