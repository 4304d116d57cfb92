use faults::cluster::{Cluster, LONG_TIMEOUT};
use support::wait::until;

/// Waits until all three servers report the same digest for a revision after `revision`, and returns that revision.
fn wait_for_agreement(cluster: &Cluster, revision: u64) -> u64 {
    until(LONG_TIMEOUT, "the servers report one digest", || {
        let members = cluster.members()?;
        let first = &members[0]["state_digest"];
        let agree = members.len() == 3 && members.iter().all(|member| member["state_digest"] == *first);

        match first["revision"].as_u64() {
            Some(found) if agree && found > revision => Ok(found),
            _ => Err(format!("{members:?}")),
        }
    })
}

#[test]
fn servers_agree_on_the_digest_of_their_state_after_a_leader_crash() {
    let mut cluster = Cluster::start_three();
    cluster.serve("web", 3);
    let before = wait_for_agreement(&cluster, 0);

    let leader = cluster.leader();
    cluster.kill_server(leader);
    cluster.start_server(leader);
    wait_for_agreement(&cluster, before);
}
