//! The clients of the services. A probe fails unless it gets a good answer within three seconds.

use std::io::{Read as _, Write as _};
use std::ops::Range;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use faults::net::Netns;
use faults::services::{Caller, POSTGRES_BIN};

use super::stack::Stack;

const TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Prober {
    running: SyncSender<()>,
    thread: JoinHandle<Vec<Range<Instant>>>,
}

impl Prober {
    pub(super) fn start(stack: &Stack, service: &'static str) -> Self {
        let (admin, caller) = (stack.cluster.net.admin_netns().clone(), stack.caller.clone());
        let ingress = stack.cluster.hosts[0].address();
        let probe = move || match service {
            "db" => query(&caller).is_ok(),
            "cache" => caller.run(&format!("timeout {} probe get cache 80", TIMEOUT.as_secs())).is_ok(),
            _ => get(&admin, &ingress, service).is_ok_and(|response| response.starts_with("HTTP/1.1 200")),
        };

        let (running, stop) = sync_channel(0);
        let thread = std::thread::spawn(move || {
            let mut failures = Vec::new();
            while stop.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                let started = Instant::now();
                if !probe() {
                    failures.push(started..Instant::now() + PAUSE);
                }
            }
            failures
        });
        Self { running, thread }
    }

    /// Returns the time from the start of each failed probe to that of the next probe.
    pub(super) fn finish(self) -> Vec<Range<Instant>> {
        drop(self.running);
        self.thread.join().expect("no probe panics")
    }
}

pub(super) fn query(caller: &Caller) -> Result<String, String> {
    caller
        .run(&format!("timeout {} {POSTGRES_BIN}/psql -h db -U postgres -Atc 'select 1'", TIMEOUT.as_secs()))
}

fn get(admin: &Netns, ingress: &str, service: &str) -> std::io::Result<String> {
    let (mut socket, mut response) = (admin.connect(ingress, 80)?, String::new());
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.write_all(
        format!("GET / HTTP/1.1\r\nHost: {service}.example.com\r\nConnection: close\r\n\r\n").as_bytes(),
    )?;
    socket.read_to_string(&mut response)?;
    Ok(response)
}
