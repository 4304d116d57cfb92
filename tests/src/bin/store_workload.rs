//! The workload of the power-loss tests. It writes to a log store through the writer thread and marks each
//! acknowledged op.
//!
//! Arguments: the directory, the seed, the number of ops, and the mode. The mode is `light`, `heavy`, `burst`, or
//! `early`, which injects the bug of acknowledging before the sync.

#[allow(dead_code, missing_docs)]
#[path = "../../power_loss/recorder/script.rs"]
mod script;

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::mpsc;
use std::sync::{Arc, Mutex};

use script::{Load, Op, Random, note, record};
use server::raft::storage::open;
use server::raft::storage::writer::{Callback, Job, Writer};

/// The most unacknowledged ops in flight. Several of them can share a sync.
const WINDOW: u64 = 6;

fn main() {
    let args: Vec<String> = std::env::args().collect();
    let [_, dir, seed, count, mode] = &args[..] else { panic!("wrong arguments: {args:?}") };
    let seed = seed.parse().expect("a seed");
    let early = mode == "early";
    let marks = File::create(std::env::var("RECORDER_MARKS").expect("marks")).expect("the file of marks");
    let marks = Arc::new(Mutex::new(marks));
    let mark = move |op: usize| {
        marks.lock().expect("marks").write_all(&(op as u64).to_le_bytes()).expect("a mark");
    };

    let start = || Writer::start(open(Path::new(dir)).expect("the store opens")).expect("a thread");
    let mut writer = start();
    let load = Load::of_mode(mode);
    let mut random = Random(seed ^ 1);
    let (acknowledge, acknowledged) = mpsc::channel();
    let mut waiting = 0;
    for (number, op) in script::script(seed, count.parse().expect("a count"), load).into_iter().enumerate() {
        let (mark_done, acknowledge) = (mark.clone(), acknowledge.clone());
        let done: Callback = Box::new(move |result| {
            result.expect("the op is durable");
            if !early {
                mark_done(number);
            }
            acknowledge.send(()).expect("the main thread waits");
        });
        if matches!(op, Op::Committed) {
            // The commit index is not acknowledged. It is written with the next op.
            let needs_wakeup = writer.set_committed(note(number).into());
            if needs_wakeup {
                writer.blocking_send(Job::SaveCommitted).expect("the writer runs");
            }
            continue;
        }
        if matches!(op, Op::Reopen) {
            let (done, closed) = tokio::sync::oneshot::channel();
            writer.blocking_send(Job::Stop { done }).expect("the writer runs");
            closed.blocking_recv().expect("the store closes");
            writer = start();
            continue;
        }
        waiting += 1;
        writer.blocking_send(job(number, op, done)).expect("the writer runs");
        if early {
            mark(number);
        }
        let leave = if load == Load::Burst { u64::MAX } else { random.below(WINDOW) };
        while waiting > leave {
            acknowledged.recv().expect("the writer runs");
            waiting -= 1;
        }
    }
    while waiting > 0 {
        acknowledged.recv().expect("the writer runs");
        waiting -= 1;
    }
}

fn job(number: usize, op: Op, done: Callback) -> Job {
    let note = note(number).into();
    match op {
        Op::Append { first, lengths } => {
            let records =
                (first..).zip(lengths).map(|(index, len)| record(number, index, len).into()).collect();
            Job::Append { first_index: first, records, done }
        }
        Op::Vote => Job::SaveVote { vote: note, done },
        Op::Committed | Op::Reopen => unreachable!("this op is never acknowledged"),
        Op::Truncate(index) => Job::TruncateFrom { index, done },
        Op::Purge(index) => Job::PurgeThrough { index, last_purged: note, done },
    }
}
