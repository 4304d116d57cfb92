//! Monitors systemd units. It polls every few seconds, and immediately when a unit's main process exits.

use std::convert::Infallible;
use std::process::{Command, Stdio};
use std::time::Duration;

use client_core::systemd::{PROPERTIES, Unit, read};
use futures::future::{pending, select_all};
use proto::model::{Neighbour, NeighbourKind, NeighbourState};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::io::Interest;
use tokio::time::{sleep, timeout};

use super::Observations;
use crate::async_fd::watched;

/// How often units are polled while no main process exits. Each poll runs `systemctl`.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Timeout of `systemctl show`.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(10);

/// After a process has ended systemd needs a moment to know.
const GATHER: Duration = Duration::from_millis(50);

/// Looks at units for ever.
pub async fn follow(units: Vec<String>, neighbours: Observations) -> Infallible {
    loop {
        let found = match look(&units).await {
            Ok(found) => found,
            Err(why) => {
                tracing::warn!(why, "systemd does not say how units are");
                let unknown = |name: &String| Neighbour {
                    kind: NeighbourKind::Unit,
                    name: name.clone(),
                    state: NeighbourState::Down,
                    why: format!("systemd does not say how it is: {why}"),
                    since: proto::time::now(),
                };
                // Once: who is told every time is told nothing.
                if neighbours.watch().borrow().get(&NeighbourKind::Unit).is_none() {
                    neighbours.put(NeighbourKind::Unit, units.iter().map(unknown).collect());
                }
                Vec::new()
            }
        };
        if !found.is_empty() {
            neighbours.put(NeighbourKind::Unit, found.iter().map(|unit| unit.neighbour.clone()).collect());
        }
        tokio::select! {
            () = any_end(&found) => sleep(GATHER).await,
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

async fn look(units: &[String]) -> Result<Vec<Unit>, String> {
    let mut command = Command::new("systemctl");
    command.args(["show", "--no-pager", "--property", PROPERTIES, "--"]).args(units);
    command.stdin(Stdio::null()).env("LC_ALL", "C");
    let shown = timeout(SYSTEMCTL_TIMEOUT, tokio::task::spawn_blocking(move || command.output())).await;
    let shown = shown.map_err(|_| "no answer".to_owned())?.map_err(|error| error.to_string())?;
    let shown = shown.map_err(|error| format!("systemctl: {error}"))?;
    let found = read(&String::from_utf8_lossy(&shown.stdout), proto::time::awake(), proto::time::now());
    match found.is_empty() {
        true => Err(String::from_utf8_lossy(&shown.stderr).trim().to_owned()),
        false => Ok(found),
    }
}

/// Waits until one of their main processes has ended.
async fn any_end(units: &[Unit]) {
    let handle = |unit: &Unit| {
        let handle = pidfd_open(Pid::from_raw(unit.main?)?, PidfdFlags::NONBLOCK).ok()?;
        watched(handle, Interest::READABLE).ok()
    };
    let handles: Vec<_> = units.iter().filter_map(handle).collect();
    if handles.is_empty() {
        return pending().await;
    }
    let ends = handles.iter().map(|handle| Box::pin(async move { handle.readable().await.map(drop).ok() }));
    select_all(ends).await;
}
