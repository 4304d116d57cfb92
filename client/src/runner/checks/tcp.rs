//! TCP checks. The kernel completes the connections of a frozen task, so the check also watches for a reaction.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use proto::model::Check;
use proto::units::show_duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::{Address, CheckOutcome, timed_out};
use crate::discovery::http::describe_io_error;
use crate::node::sockets::serves_only_client;

/// The wait for a task that has never reacted. It may ignore its connections by design.
const FIRST_WAIT: Duration = Duration::from_millis(50);

/// A busy task may leave connections waiting for this long.
const MAX_SILENCE: Duration = Duration::from_secs(15);

/// Returns the silence before the first failure. The time until the last of the check's `failures` counts as silence too.
pub(super) fn tolerated_silence(check: &Check) -> Duration {
    MAX_SILENCE.saturating_sub(check.interval.saturating_mul(check.failures.saturating_sub(1)))
}

/// The ports on which a task has greeted or closed a connection, each with the start of its current silence.
#[derive(Default)]
pub(super) struct Reactions(Mutex<BTreeMap<u16, Option<Instant>>>);

impl Reactions {
    pub(super) async fn check(
        &self,
        pid: u32,
        (host, port): Address,
        limit: Duration,
        tolerated: Duration,
    ) -> CheckOutcome {
        let started = Instant::now();
        let mut stream = match timeout(limit, TcpStream::connect((host.as_str(), port))).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return CheckOutcome::Failed(describe_io_error(&error)),
            Err(_) => return timed_out(limit),
        };

        let has_ever_reacted = self.0.lock().contains_key(&port);
        let wait = if has_ever_reacted { limit } else { FIRST_WAIT };
        let has_reacted = stream.shutdown().await.is_err() || timeout(wait, stream.read_u8()).await.is_ok();

        let mut is_busy = false;
        if has_ever_reacted && !has_reacted {
            is_busy = spawn_blocking(move || serves_only_client(pid, port)).await.unwrap_or(false);
        }

        let mut ports = self.0.lock();
        if has_reacted || is_busy {
            ports.insert(port, None);
        } else if let Some(silence) = ports.get_mut(&port)
            && silence.get_or_insert(started).elapsed() >= tolerated
        {
            let time = show_duration(tolerated.max(limit));
            return CheckOutcome::Failed(format!(
                "timed out after {time}: the task no longer handles its connections"
            ));
        }
        CheckOutcome::Passed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn silence_fails_only_a_task_that_has_reacted_before() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let check = async |reactions: &Reactions| {
            reactions
                .check(
                    std::process::id(),
                    ("127.0.0.1".into(), port),
                    Duration::from_millis(500),
                    MAX_SILENCE,
                )
                .await
        };

        let (frozen, passive) = (Reactions::default(), Reactions::default());
        while frozen.0.lock().is_empty() {
            tokio::join!(check(&frozen), async { drop(listener.accept().await) });
        }
        assert_eq!(
            [check(&frozen).await, check(&passive).await],
            [CheckOutcome::Passed, CheckOutcome::Passed]
        );

        tokio::time::pause();
        tokio::time::advance(MAX_SILENCE).await;
        tokio::time::resume();
        assert!(matches!(check(&frozen).await, CheckOutcome::Failed(_)));
        assert_eq!(check(&passive).await, CheckOutcome::Passed);
    }

    #[tokio::test]
    async fn server_that_is_busy_with_one_client_fails_only_if_somebody_waits() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let reactions = Reactions(Mutex::new([(address.port(), None)].into()));
        let passes = async || {
            let address = ("127.0.0.1".into(), address.port());
            let limit = Duration::from_millis(500);
            reactions.check(std::process::id(), address, limit, Duration::ZERO).await == CheckOutcome::Passed
        };

        let mut client = TcpStream::connect(address).await.unwrap();
        let (mut accepted, _) = listener.accept().await.unwrap();
        assert!(passes().await);

        client.write_u8(1).await.unwrap();
        assert!(!passes().await, "the request is unread");
        accepted.read_u8().await.unwrap();
        assert!(passes().await);

        let _second = TcpStream::connect(address).await.unwrap();
        assert!(!passes().await, "the second client waits");
    }
}
