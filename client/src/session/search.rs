//! The search for the server that leads.
//!
//! A machine that is gone refuses nothing, and to wait for it takes longer than a new leader waits for this node. So who is asked has a
//! head start, no more: then the next one is asked beside it, as RFC 8305 does with the addresses of a host.

use std::collections::BTreeSet;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use proto::ids::random_u64;
use tokio::time::{Instant, sleep_until};

use super::route::Route;

/// Knocks at the servers of a route until one opens, and returns it with what it said; none when there are no servers. `missed` tells the
/// route what else a knock came to. One knock at most is under way per address, and those still under way then are dropped.
pub(super) async fn search<Open, Why, Knock: Future<Output = Result<Open, Why>>>(
    route: &mut Route,
    knock: impl Fn(String) -> Knock,
    missed: impl Fn(&mut Route, &str, Why),
) -> Option<(String, Open)> {
    let (mut knocks, mut awaited) = (FuturesUnordered::new(), BTreeSet::<String>::new());
    let mut next = Instant::now() + route.pause(random_u64());
    loop {
        tokio::select! {
            () = sleep_until(next) => {
                let server = route.whom()?;
                if awaited.insert(server.clone()) {
                    knocks.push(knock(server.clone()).map(|answer| (server, answer)));
                }
                next = Instant::now() + route.pause(random_u64()).max(route.head_start());
            }
            Some((server, answer)) = knocks.next() => {
                awaited.remove(&server);
                match answer {
                    Ok(open) => {
                        for server in awaited {
                            tracing::info!(server, "has not answered before the server that leads");
                        }
                        return Some((server, open));
                    }
                    Err(why) => missed(route, &server, why),
                }
                // Never later: the knock that has failed may be an old one.
                next = next.min(Instant::now() + route.pause(random_u64()));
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

    /// Searches among servers that behave as they are called. Returns who opened, when, and who was asked.
    async fn among(servers: &[&str]) -> (Option<String>, Duration, Vec<String>) {
        let mut route = Route::new(servers.iter().map(|&server| server.to_owned()).collect());
        let (begun, asked) = (Instant::now(), RefCell::new(Vec::new()));
        let knock = |server: String| {
            asked.borrow_mut().push(server.clone());
            async move {
                match server.split_once(' ') {
                    Some(("names", leader)) => Err(Some(leader.to_owned())),
                    Some(("gone", _)) => sleep(DIAL_TIMEOUT).map(|()| Err(None)).await,
                    Some(("slow", _)) => sleep(DIAL_TIMEOUT).map(Ok).await,
                    _ => Ok(()),
                }
            }
        };
        let missed = |route: &mut Route, _: &str, leader: Option<String>| match leader {
            Some(leader) => route.redirected(&leader),
            None => route.failed(),
        };
        let found = search(&mut route, knock, missed).await;
        (found.map(|(server, ())| server), begun.elapsed(), asked.take())
    }

    #[tokio::test(start_paused = true)]
    async fn where_servers_answer_no_other_is_troubled() {
        let (_, took, asked) = among(&["names leader", "gone 1"]).await;
        assert_eq!(asked, ["names leader", "leader"]);
        assert_eq!(took, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_is_gone_costs_its_head_start_even_where_it_is_said_to_lead() {
        let (found, took, _) = among(&["gone 1", "names gone 2", "names leader"]).await;
        assert_eq!((found.as_deref(), took), (Some("leader"), DIAL_HEAD_START * 2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_leader_is_asked_once_and_waited_for() {
        let (found, took, asked) = among(&["slow leader", "names slow leader"]).await;
        assert_eq!((found.as_deref(), took), (Some("slow leader"), DIAL_TIMEOUT));
        assert_eq!(asked.iter().filter(|server| *server == "slow leader").count(), 1);
        assert!(asked.len() < 10, "nor are the others flooded: {asked:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn without_servers_it_ends() {
        assert_eq!(among(&[]).await.0, None);
    }
}
