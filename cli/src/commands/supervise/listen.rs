//! Signal handling for `supervise`.
//!
//! - SIGTERM, SIGINT and SIGQUIT stop all tasks. A second one kills them.
//! - SIGHUP reloads the job files. With `-- COMMAND`, it is forwarded to the critical task.
//! - SIGUSR1 and SIGUSR2 are forwarded to the critical task.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Instant;

use client::standalone::SupervisorCommand;
use proto::error::Error;
use server::alerts::standalone::Memory;
use tokio::signal::unix::SignalKind;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::alerts::Alerts;
use super::show::print_notice;
use super::source::Source;
use crate::daemon::Signals;
use crate::exit::Exit;
use crate::output::Stderr;

/// Installs the handlers. Signals are buffered from then on, so none is lost before the first read.
pub(super) fn signals() -> Result<Signals, Error> {
    let others =
        [SignalKind::quit(), SignalKind::hangup(), SignalKind::user_defined1(), SignalKind::user_defined2()];
    others.into_iter().try_fold(Signals::new()?, Signals::with)
}

/// Turns signals into supervisor requests until it is dropped.
pub(super) struct SignalHandler {
    /// The number of the signal that forced the shutdown, or 0 if there was none.
    forced: Arc<AtomicU8>,
    _task: AbortOnDropHandle<()>,
}

impl SignalHandler {
    pub(super) fn spawn(
        mut signals: Signals,
        requests: mpsc::Sender<SupervisorCommand>,
        source: Source,
        alerts: &Alerts,
        stderr: Stderr,
    ) -> Self {
        let forced = Arc::new(AtomicU8::new(0));
        let forced_by = forced.clone();
        let (memory, stopped_at) = (alerts.memory(), alerts.stopped_at.clone());
        let task = tokio::spawn(async move {
            loop {
                let signal = signals.next_any().await;
                let number = signal.as_raw_value();
                let is_termination =
                    [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::quit()].contains(&signal);
                let request = if is_termination && stopped_at.get().is_some() {
                    forced_by.store(u8::try_from(number).unwrap_or(1), Ordering::Relaxed);
                    print_notice(stderr, "killing the remaining tasks");
                    Some(SupervisorCommand::Kill)
                } else if is_termination {
                    stopped_at.get_or_init(Instant::now);
                    print_notice(stderr, "stopping all tasks; send the signal again to kill them");
                    Some(SupervisorCommand::Stop)
                } else if signal == SignalKind::hangup() && source.command.is_none() {
                    reload(&source, memory.as_deref(), stderr).await
                } else {
                    Some(SupervisorCommand::Signal(number))
                };
                if let Some(request) = request
                    && requests.send(request).await.is_err()
                {
                    return;
                }
            }
        });
        Self { forced, _task: AbortOnDropHandle::new(task) }
    }

    /// Returns 128 plus the signal number if a second signal forced the shutdown.
    pub(super) fn forced(&self) -> Option<Exit> {
        let number = self.forced.load(Ordering::Relaxed);
        (number != 0).then(|| Exit(number.saturating_add(128)))
    }
}

/// Reloads the job files and the alert configuration. If they are invalid, prints the error and returns `None`.
async fn reload(source: &Source, alerts: Option<&Memory>, stderr: Stderr) -> Option<SupervisorCommand> {
    let (source, consul_settings) = (source.clone(), source.consul_settings.clone());
    let read = tokio::task::spawn_blocking(move || {
        let loaded = source.read_again()?;
        source.alerting.load(&loaded, stderr).map(|config| (loaded, config))
    })
    .await;
    match read {
        Ok(Ok((loaded, config))) => {
            super::alerts::reconfigure(alerts, config, stderr);
            loaded.print_notes(stderr, false);
            super::consul::warn_unregistered(&loaded, consul_settings.as_ref(), stderr);
            print_notice(stderr, "reloaded the job files");
            Some(SupervisorCommand::Load(loaded.jobs))
        }
        Ok(Err(error)) => {
            stderr.error(&error.hint("nothing was changed; fix the error and send SIGHUP again"));
            None
        }
        Err(join_error) => {
            stderr.error(&Error::internal(format!("cannot reload the job files: {join_error}")));
            None
        }
    }
}
