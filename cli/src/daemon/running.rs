//! A daemon that runs in this process.

use proto::error::Error;
use tokio::signal::unix::SignalKind;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::Signals;

/// A handle to a running daemon. Dropping it does not stop the daemon; [`Running::stop`] does.
#[derive(Debug)]
pub struct Running {
    name: &'static str,
    stop: CancellationToken,
    task: JoinHandle<Result<(), Error>>,
    finished: bool,
}

impl Running {
    /// Spawns a daemon, which must exit soon after `stop` is canceled.
    pub fn spawn(
        name: &'static str,
        stop: CancellationToken,
        future: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) -> Self {
        Self { name, stop, task: tokio::spawn(future), finished: false }
    }

    /// Waits until the daemon exits unexpectedly and returns the cause. Cancel-safe.
    pub async fn unexpected_exit(&mut self) -> Error {
        let result = (&mut self.task).await;
        self.finished = true;
        match result {
            Ok(Err(error)) => error,
            _ => Error::internal(format!("the {} exited unexpectedly", self.name)),
        }
    }

    /// Waits for SIGTERM or SIGINT, and calls `reload` at each SIGHUP. Fails if the daemon exits before.
    pub async fn until_signal(
        &mut self,
        signals: &mut Signals,
        mut reload: impl FnMut(),
    ) -> Result<(), Error> {
        loop {
            let signal = tokio::select! {
                error = self.unexpected_exit() => return Err(error),
                signal = signals.next_any() => signal,
            };
            if signal != SignalKind::hangup() {
                return Ok(());
            }
            reload();
        }
    }

    /// Stops the daemon and waits for it to exit. Returns immediately after [`Running::unexpected_exit`] has
    /// returned.
    pub async fn stop(mut self) -> Result<(), Error> {
        self.stop.cancel();
        if self.finished {
            return Ok(());
        }
        // A panic ends the process, so joining fails only if the runtime has canceled the task.
        (&mut self.task).await.unwrap_or(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stop_returns_the_daemon_error() {
        let stop = CancellationToken::new();
        let stop_requested = stop.clone();
        let running = Running::spawn("server", stop, async move {
            stop_requested.cancelled().await;
            Err(Error::internal("the disk is full"))
        });
        assert_eq!(running.stop().await.expect_err("failed").message, "the disk is full");
    }

    #[tokio::test]
    async fn unexpected_clean_exit_is_an_error() {
        let mut running = Running::spawn("agent", CancellationToken::new(), async { Ok(()) });
        assert_eq!(running.unexpected_exit().await.message, "the agent exited unexpectedly");
        assert_eq!(running.stop().await, Ok(()));
    }
}
