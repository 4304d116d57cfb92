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

/// How a task has reacted to the checks of each port.
#[derive(Default)]
pub(super) struct Reactions(Mutex<BTreeMap<u16, PortHistory>>);

#[derive(Clone, Copy, Default)]
struct PortHistory {
    /// Whether the task has ever greeted or closed a connection.
    has_reacted: bool,
    /// Whether the latest check found the task occupied with its only client.
    is_busy: bool,
    silent_since: Option<Instant>,
}

impl Reactions {
    pub(super) async fn check(
        &self,
        pid: u32,
        (host, port): Address,
        limit: Duration,
        tolerated: Duration,
    ) -> CheckOutcome {
        let before = self.0.lock().get(&port).copied().unwrap_or_default();
        let is_busy = async || spawn_blocking(move || serves_only_client(pid, port)).await.unwrap_or(false);
        // Further connections would fill the backlog of a busy task.
        if before.is_busy && is_busy().await {
            return CheckOutcome::Passed;
        }

        let started = Instant::now();
        let mut stream = match timeout(limit, TcpStream::connect((host.as_str(), port))).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return CheckOutcome::Failed(describe_io_error(&error)),
            Err(_) => return timed_out(limit),
        };

        let wait = if before.has_reacted { limit } else { FIRST_WAIT };
        let reacts = stream.shutdown().await.is_err() || timeout(wait, stream.read_u8()).await.is_ok();

        let is_busy = !reacts && is_busy().await;
        let is_silent = before.has_reacted && !reacts && !is_busy;
        let silent_since = is_silent.then(|| before.silent_since.unwrap_or(started));
        self.0
            .lock()
            .insert(port, PortHistory { has_reacted: before.has_reacted || reacts, is_busy, silent_since });

        if silent_since.is_some_and(|since| since.elapsed() >= tolerated) {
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
        while !frozen.0.lock().values().any(|port| port.has_reacted) {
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
        const BACKLOG: u32 = 5;
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(BACKLOG).unwrap();
        let address = listener.local_addr().unwrap();

        let history = PortHistory { has_reacted: true, ..PortHistory::default() };
        let reactions = Reactions(Mutex::new([(address.port(), history)].into()));
        let passes = async || {
            let address = ("127.0.0.1".into(), address.port());
            let limit = Duration::from_millis(500);
            reactions.check(std::process::id(), address, limit, Duration::ZERO).await == CheckOutcome::Passed
        };

        let mut client = TcpStream::connect(address).await.unwrap();
        let (mut accepted, _) = listener.accept().await.unwrap();
        for _ in 0..2 * BACKLOG {
            assert!(passes().await);
        }

        client.write_u8(1).await.unwrap();
        assert!(!passes().await, "the request is unread");
        accepted.read_u8().await.unwrap();
        assert!(passes().await);

        let _second = TcpStream::connect(address).await.unwrap();
        assert!(!passes().await, "the second client waits");
    }
}
