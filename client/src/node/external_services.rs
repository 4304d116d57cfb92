//! Monitors systemd units. It polls every few seconds, and immediately when a unit's main process exits.

use std::process::{Command, Stdio};
use std::time::Duration;

use client_core::systemd::{PROPERTIES, Unit, parse};
use futures::future::{pending, select_all};
use proto::model::{MonitoredKind, MonitoredResource, MonitoredState};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::io::Interest;
use tokio::time::{sleep, timeout};

use super::Observations;
use super::problems::{Conditions, Problem};
use crate::async_fd::register;

/// How often units are polled while no main process exits. Each poll runs `systemctl`.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait after a process exits, so that systemd has updated the unit's state.
const SETTLE_DELAY: Duration = Duration::from_millis(50);

/// Polls the units and publishes their states. Never returns.
pub async fn monitor(units: Vec<String>, conditions: Conditions, observations: Observations) -> ! {
    loop {
        let found = match query_units(&units).await {
            Ok(found) => found,
            Err(message) => {
                conditions.raise("systemd", Problem::new(format!("cannot get unit states: {message}")));
                let unknown = |name: &String| MonitoredResource {
                    kind: MonitoredKind::Unit,
                    name: name.clone(),
                    state: MonitoredState::Down,
                    message: format!("cannot get its state from systemd: {message}"),
                    since: proto::time::now(),
                    blocks: None,
                    allocs: Vec::new(),
                };
                // Report the failure only if no state is known yet, to avoid repeated notifications.
                if observations.watch().borrow().get(&MonitoredKind::Unit).is_none() {
                    observations.put(MonitoredKind::Unit, units.iter().map(unknown).collect());
                }
                Vec::new()
            }
        };
        if !found.is_empty() {
            conditions.clear("systemd");
            observations.put(MonitoredKind::Unit, found.iter().map(|unit| unit.resource.clone()).collect());
        }
        tokio::select! {
            () = any_exit(&found) => sleep(SETTLE_DELAY).await,
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

async fn query_units(units: &[String]) -> Result<Vec<Unit>, String> {
    let mut command = Command::new("systemctl");
    command.args(["show", "--no-pager", "--property", PROPERTIES, "--"]).args(units);
    command.stdin(Stdio::null()).env("LC_ALL", "C");
    let output = timeout(SYSTEMCTL_TIMEOUT, tokio::task::spawn_blocking(move || command.output())).await;
    let output = output.map_err(|_| "timed out".to_owned())?.map_err(|error| error.to_string())?;
    let output = output.map_err(|error| format!("systemctl: {error}"))?;
    let found = parse(&String::from_utf8_lossy(&output.stdout), proto::time::monotonic(), proto::time::now());
    if found.is_empty() { Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()) } else { Ok(found) }
}

/// Waits until the main process of any unit exits.
async fn any_exit(units: &[Unit]) {
    let handle = |unit: &Unit| {
        let handle = pidfd_open(Pid::from_raw(unit.main_pid?)?, PidfdFlags::NONBLOCK).ok()?;
        register(handle, Interest::READABLE).ok()
    };
    let handles: Vec<_> = units.iter().filter_map(handle).collect();
    if handles.is_empty() {
        return pending().await;
    }
    let exits = handles.iter().map(|handle| Box::pin(async move { handle.readable().await.map(drop).ok() }));
    select_all(exits).await;
}
