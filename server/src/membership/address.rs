//! Reports the address of a restarted server to the leader, because the address may have changed.

use std::time::Duration;

use proto::error::{Error, Kind};
use tokio::time::sleep;

use super::{Membership, join, wire};

const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Reports this server's address once, retrying until a leader accepts it. The address in the local log may
/// be stale, so it is not consulted. A server that is not a member yet reports its address when it joins.
pub(super) async fn run(membership: &Membership) {
    if membership.shared.cluster.raft().members().is_empty() {
        return;
    }
    let mut last_logged = None;
    loop {
        match report_address(membership).await {
            Ok(()) => return,
            Err(error) if error.kind == Kind::Refused => {
                if last_logged.as_ref() != Some(&error.message) {
                    tracing::error!("{}", error.message);
                    last_logged = Some(error.message);
                }
            }
            Err(error) => {
                tracing::debug!(
                    error = error.message,
                    "cannot report this server's address to the leader; retrying"
                )
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Sends this server's address to the current leader, which may be this server.
async fn report_address(membership: &Membership) -> Result<(), Error> {
    let shared = &membership.shared;
    if shared.cluster.leadership().borrow().is_leader {
        // Once the leader epoch has started, the local membership is up to date.
        return match shared.cluster.leader_epoch() {
            Some(_) => join::admit(membership, &membership.local_info()).await,
            None => Err(Error::unavailable("this server is still establishing leadership")),
        };
    }
    let own = &shared.config.own;
    let members = shared.cluster.raft().members();
    let listed = members.iter().filter(|status| status.member.id != own.id).map(|status| &status.member.addr);
    let own_info = || wire::info_to_wire(&membership.local_info());
    let mut last = Error::unavailable("no other server is known");
    for addr in listed.chain(&shared.config.join).filter(|addr| **addr != own.addr) {
        let result = match shared.clients.join(addr, own_info()).await {
            Ok(response) if response.leader.is_empty() => return Ok(()),
            Ok(response) if response.leader == own.addr => continue,
            Ok(response) => shared.clients.join(&response.leader, own_info()).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(response) if response.leader.is_empty() => return Ok(()),
            Ok(_) => {}
            Err(error) if error.kind == Kind::Refused => return Err(error),
            Err(error) => last = error,
        }
    }
    Err(last)
}
