//! Reports an executor that does not respond, and task output that it could not write.

use std::collections::HashMap;
use std::time::Duration;

use network::tick;
use proto::ids::AllocId;
use proto::model::BlockedStarts;

use super::process::ProcessDriver;
use super::{AttemptId, Driver as _};
use crate::node::problems::{Conditions, Problem};

const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// How long an outage must last after a request has timed out.
const OUTAGE_DELAY: Duration = Duration::from_secs(2);

pub(super) fn output_dropped(conditions: &Conditions, id: &AttemptId) {
    let message =
        "task output was dropped, because the log files, the file in `logs` or journald did not accept it";
    conditions.of(AllocId(id.alloc)).raise("task output", Problem::one_time(message));
}

/// Polls the executor. Never returns.
pub(super) async fn run(driver: &ProcessDriver) -> ! {
    let (conditions, mut exits) = (driver.conditions(), driver.exits());
    // The dropped bytes of the last poll. The first poll finds only drops that an earlier agent could report.
    let mut known: Option<HashMap<AttemptId, u64>> = None;
    let mut poll = tick::interval(POLL_INTERVAL);
    loop {
        let report = |id: &AttemptId, bytes: u64| {
            if bytes > known.as_ref().and_then(|known| known.get(id)).copied().unwrap_or(0) {
                output_dropped(&conditions, id);
            }
        };
        tokio::select! {
            Some(exit) = exits.next() => report(&exit.id, exit.dropped_bytes),
            _ = poll.tick() => {
                let responses = driver.responses();
                match driver.items(true).await {
                    Ok(items) => {
                        let dropped = items.into_iter().map(|item| (item.id, item.dropped_bytes));
                        let dropped: HashMap<AttemptId, u64> = dropped.collect();
                        conditions.clear("executor");
                        dropped.iter().filter(|_| known.is_some()).for_each(|(id, bytes)| report(id, *bytes));
                        known = Some(dropped);
                    }
                    // The poll is queued behind a burst of starts, which the executor is still answering.
                    Err(_) if driver.responses() != responses => conditions.clear("executor"),
                    Err(error) => {
                        let message = format!("not responding, so tasks cannot start or stop: {}", error.message);
                        let problem = Problem::new(message).after(OUTAGE_DELAY).blocking(BlockedStarts::All);
                        conditions.raise("executor", problem);
                    }
                }
            }
        }
    }
}
