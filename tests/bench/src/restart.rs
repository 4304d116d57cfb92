//! Time from the crash of a task to the start of its next attempt, less the configured restart delay.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use support::cluster::Cluster;

use crate::report::{self, Row};
use crate::task::{Task, time_to_last};
use crate::{Options, Result, wait};

const RESTART_DELAY: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn run(options: &Options) -> Result<()> {
    let cluster = Cluster::start(1);
    let task = Task::create(cluster.dir())?;
    cluster.submit(&format!(
        "name: crash\ncommand: {}\nrestart: {{attempts: -1, delay: {RESTART_DELAY:?}, backoff: constant, jitter: 0%}}\n",
        task.script().display()
    ));
    let mut starts = task.starts(1, TIMEOUT)?;
    let mut row = Row::new("task killed until it runs again, less the restart delay", "ms");
    for _ in 0..options.rounds {
        wait::sleep(options.duration(Duration::from_secs(3)))?;
        let killed = Instant::now();
        support::process::signal(starts[0].pid, Signal::SIGKILL);
        starts = task.starts(1, TIMEOUT)?;
        row.add(time_to_last(killed, &starts).saturating_sub(RESTART_DELAY).as_secs_f64() * 1e3);
    }
    report::print(&[row]);
    Ok(())
}
