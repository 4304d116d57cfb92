//! Concurrent clients that write and read jobs and record a history for the linearizability checker. Each job
//! acts as a register whose value is the message of its latest version. No value is written twice.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use faults::user::User;
use serde_json::Value;
use support::linearizability::{Operation, Violation, check};
use support::register::{Register, Request, Response};
use support::rng::Rng;

/// How long a set of registers stays in use. Rotating them bounds the checker's cost, which grows with the
/// number of unacknowledged writes per register.
const EPOCH: Duration = Duration::from_secs(8);

/// The number of registers in use at a time.
const REGISTERS: u64 = 3;

/// A set of running client threads.
pub(crate) struct Clients {
    started_at: Instant,
    should_stop: Arc<AtomicBool>,
    answered: Arc<AtomicUsize>,
    threads: Vec<JoinHandle<History>>,
}

/// The requests and responses of the clients, by register.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// Times are in nanoseconds since the clients started.
    pub(crate) registers: BTreeMap<String, Vec<Operation<Request, Response>>>,
    /// Responses that are neither a valid result nor an unknown outcome.
    pub(crate) unexpected: Vec<String>,
}

impl Clients {
    /// Starts one client per user. Each client writes and reads continuously.
    pub(crate) fn start(users: Vec<User>, seed: u64) -> Self {
        let (started_at, should_stop) = (Instant::now(), Arc::new(AtomicBool::new(false)));
        let answered = Arc::new(AtomicUsize::new(0));
        let one = |(number, user): (usize, User)| {
            let (stop, answered) = (should_stop.clone(), answered.clone());
            let client =
                Client { number, user, started_at, rng: Rng::new(seed, &format!("client {number}")) };
            std::thread::spawn(move || client.run(&stop, &answered))
        };
        let threads = users.into_iter().enumerate().map(one).collect();
        Self { started_at, should_stop, answered, threads }
    }

    /// Returns the number of operations that have got a response so far.
    pub(crate) fn answered(&self) -> usize {
        self.answered.load(Ordering::Relaxed)
    }

    /// Stops the clients after their current operations, then reads every register once more as `user`.
    pub(crate) fn finish(self, user: User) -> History {
        self.should_stop.store(true, Ordering::Relaxed);
        let number = self.threads.len();
        let mut all = History::default();
        for record in
            self.threads.into_iter().map(|thread| thread.join().expect("the client thread does not panic"))
        {
            all.unexpected.extend(record.unexpected);
            for (name, operations) in record.registers {
                all.registers.entry(name).or_default().extend(operations);
            }
        }
        let last = Client { number, user, started_at: self.started_at, rng: Rng::new(0, "last") };
        for name in all.registers.keys().cloned().collect::<Vec<_>>() {
            let response = last.execute(&name, Request::Get, &mut all);
            assert!(response.is_some(), "{name} cannot be read: {:?}", all.unexpected);
        }
        all
    }
}

struct Client {
    number: usize,
    user: User,
    started_at: Instant,
    rng: Rng,
}

impl Client {
    fn run(mut self, stop: &AtomicBool, answered: &AtomicUsize) -> History {
        let mut record = History::default();
        let mut versions: BTreeMap<String, u64> = BTreeMap::new();
        for count in 0u32.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let epoch = self.started_at.elapsed().as_secs() / EPOCH.as_secs();
            let name = format!("register{epoch}-{}", self.rng.below(REGISTERS));
            let value = self.number as u32 * 1_000_000 + count;
            // Conditional writes expect the last version that this client saw, or 0 if it has not seen the
            // job.
            let seen = versions.get(&name).copied().unwrap_or(0);
            let request = match self.rng.below(10) {
                0..5 => Request::Get,
                5..7 => Request::Put { value, expected: None },
                _ => Request::Put { value, expected: Some(seen) },
            };
            let response = self.execute(&name, request, &mut record);
            answered.fetch_add(usize::from(response.is_some()), Ordering::Relaxed);

            let pause = match response {
                Some(Response::Written(version) | Response::Read(Some((version, _)))) => {
                    versions.insert(name, version);
                    self.rng.within(5, 50)
                }
                Some(_) => self.rng.within(5, 50),
                None => 200,
            };
            std::thread::sleep(Duration::from_millis(pause));
        }
        record
    }

    /// Performs a request and records it in the history. Returns `None` if the outcome is unknown.
    fn execute(&self, name: &str, request: Request, record: &mut History) -> Option<Response> {
        let invoked_at = self.now();
        let answer = match self.send(name, &request) {
            Ok(answer) => answer,
            Err(error) => {
                record.unexpected.push(format!("client {}, {name}, {request:?}: {error}", self.number));
                None
            }
        };
        let at = self.now();
        // A read without a response does not constrain the history.
        if answer.is_some() || !matches!(request, Request::Get) {
            let response = answer.clone().map(|answer| (at, answer));
            let operation = Operation { client: self.number, invoked_at, request, response };
            record.registers.entry(name.to_owned()).or_default().push(operation);
        }
        answer
    }

    fn send(&self, name: &str, request: &Request) -> Result<Option<Response>, String> {
        match request {
            Request::Get => read(&self.user, name),
            Request::Put { value, expected } => write(&self.user, name, *value, *expected),
        }
    }

    fn now(&self) -> u64 {
        self.started_at.elapsed().as_nanos() as u64
    }
}

/// Writes a register. Returns `None` if the outcome is unknown.
pub(crate) fn write(
    user: &User,
    name: &str,
    value: u32,
    expected: Option<u64>,
) -> Result<Option<Response>, String> {
    let text = format!("name: {name}\ncount: 0\ncommand: \"true\"\nmeta: {{value: \"{value}\"}}\n");
    let (value, expected) = (value.to_string(), expected.map(|version| version.to_string()));
    let mut flags = vec!["--json", "--message", &value];
    flags.extend(expected.iter().flat_map(|version| ["--check-version", version]));
    let answer = user.submit_with(&text, &flags);
    match answer.code {
        // Each value is unique, so an unchanged job would mean that this write was applied twice.
        0 if answer.json()["changed"] == true => Ok(Some(Response::Written(version(&answer.json())?))),
        1 if answer.stderr.contains("\"conflict\"") => Ok(Some(Response::Conflict)),
        4 | 6 => Ok(None),
        _ => Err(format!("{answer:?}")),
    }
}

/// Reads a register. Returns `None` if no server responded.
pub(crate) fn read(user: &User, name: &str) -> Result<Option<Response>, String> {
    read_with(user, name, &[])
}

/// Like `read`, with extra flags.
pub(crate) fn read_with(user: &User, name: &str, flags: &[&str]) -> Result<Option<Response>, String> {
    let answer = user.run(&[&["history", name, "--json"], flags].concat());
    match answer.code {
        0 => {
            let versions = answer.json();
            let is_current = |one: &&Value| one["current"] == true;
            let current = versions["items"].as_array().into_iter().flatten().find(is_current);
            let current = current.ok_or_else(|| format!("{answer:?}"))?;
            let value = current["message"].as_str().and_then(|text| text.parse().ok());
            let value = value.ok_or_else(|| format!("no value: {answer:?}"))?;
            Ok(Some(Response::Read(Some((version(current)?, value)))))
        }
        3 => Ok(Some(Response::Read(None))),
        4 => Ok(None),
        _ => Err(format!("{answer:?}")),
    }
}

fn version(item: &Value) -> Result<u64, String> {
    item["version"].as_u64().ok_or_else(|| format!("no version: {item}"))
}

impl History {
    /// Checks that the history of every register is linearizable.
    ///
    /// # Errors
    /// Describes the first violation, with the full history of that register.
    pub(crate) fn check_linearizable(&self) -> Result<(), String> {
        for (name, operations) in &self.registers {
            check::<Register>(operations)
                .map_err(|violation| describe_violation(name, operations, &violation))?;
        }
        Ok(())
    }

    /// Returns the number of operations with a response, and the number of writes without one.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let all = self.registers.values().flatten();
        let (answered, open): (Vec<_>, Vec<_>) = all.partition(|operation| operation.response.is_some());
        (answered.len(), open.len())
    }
}

fn describe_violation(
    name: &str,
    operations: &[Operation<Request, Response>],
    violation: &Violation,
) -> String {
    let mut operations: Vec<_> = operations.iter().collect();
    operations.sort_by_key(|operation| operation.invoked_at);
    let lines: Vec<String> = operations.iter().map(|operation| format!("{operation:?}")).collect();
    format!("{name} is not linearizable: {violation:#?}\nfull history:\n{}", lines.join("\n"))
}
