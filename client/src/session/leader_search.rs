//! Finds the leader.
//!
//! A host that is down does not refuse connections, and waiting for its timeout takes longer than a new
//! leader waits for this node. Each attempt therefore only gets a head start before the next server is dialed
//! in parallel, as in RFC 8305 (Happy Eyeballs).

use std::collections::BTreeSet;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use proto::ids::random_u64;
use tokio::time::{Instant, sleep_until};

use super::route::ServerSelector;

/// Dials servers until one accepts, and returns its address and response. Returns `None` if there are no
/// servers.
///
/// `on_failure` records each failed attempt in the selector. At most one attempt per address is in flight,
/// and the remaining ones are dropped on success.
pub(super) async fn find_leader<T, E, F: Future<Output = Result<T, E>>>(
    selector: &mut ServerSelector,
    dial: impl Fn(String) -> F,
    on_failure: impl Fn(&mut ServerSelector, &str, E),
) -> Option<(String, T)> {
    let (mut attempts, mut in_flight) = (FuturesUnordered::new(), BTreeSet::<String>::new());
    let mut next = Instant::now() + selector.backoff(random_u64());
    loop {
        tokio::select! {
            () = sleep_until(next) => {
                let server = selector.next_server()?;
                if in_flight.insert(server.clone()) {
                    attempts.push(dial(server.clone()).map(|result| (server, result)));
                }
                next = Instant::now() + selector.backoff(random_u64()).max(selector.head_start());
            }
            Some((server, result)) = attempts.next() => {
                in_flight.remove(&server);
                match result {
                    Ok(open) => {
                        for server in in_flight {
                            tracing::info!(server, "leader found before this server responded");
                        }
                        return Some((server, open));
                    }
                    Err(error) => on_failure(selector, &server, error),
                }
                // Never postpone the next dial, because the failed attempt may be an old one.
                next = next.min(Instant::now() + selector.backoff(random_u64()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;
    use crate::session::dial::DIAL_TIMEOUT;
    use crate::session::route::DIAL_HEAD_START;

    /// Runs a search among fake servers whose names describe their behavior. Returns the server found, the
    /// elapsed time, and the servers dialed.
    async fn search_among(servers: &[&str]) -> (Option<String>, Duration, Vec<String>) {
        let mut selector = ServerSelector::new(servers.iter().map(|&server| server.to_owned()).collect());
        let (started_at, dialed) = (Instant::now(), RefCell::new(Vec::new()));
        let dial = |server: String| {
            dialed.borrow_mut().push(server.clone());
            async move {
                match server.split_once(' ') {
                    Some(("names", leader)) => Err(Some(leader.to_owned())),
                    Some(("gone", _)) => sleep(DIAL_TIMEOUT).map(|()| Err(None)).await,
                    Some(("slow", _)) => sleep(DIAL_TIMEOUT).map(Ok).await,
                    _ => Ok(()),
                }
            }
        };
        let on_failure = |selector: &mut ServerSelector, _: &str, leader: Option<String>| match leader {
            Some(leader) => selector.redirected(&leader),
            None => selector.failed(),
        };
        let found = find_leader(&mut selector, dial, on_failure).await;
        (found.map(|(server, ())| server), started_at.elapsed(), dialed.take())
    }

    #[tokio::test(start_paused = true)]
    async fn responsive_servers_need_no_parallel_dials() {
        let (_, took, dialed) = search_among(&["names leader", "gone 1"]).await;
        assert_eq!(dialed, ["names leader", "leader"]);
        assert_eq!(took, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn dead_server_costs_only_its_head_start() {
        let (found, took, _) = search_among(&["gone 1", "names gone 2", "names leader"]).await;
        assert_eq!((found.as_deref(), took), (Some("leader"), DIAL_HEAD_START * 2));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_leader_is_dialed_once_and_awaited() {
        let (found, took, dialed) = search_among(&["slow leader", "names slow leader"]).await;
        assert_eq!((found.as_deref(), took), (Some("slow leader"), DIAL_TIMEOUT));
        assert_eq!(dialed.iter().filter(|server| *server == "slow leader").count(), 1);
        assert!(dialed.len() < 10, "the other servers are not flooded: {dialed:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn search_ends_without_servers() {
        assert_eq!(search_among(&[]).await.0, None);
    }
}
