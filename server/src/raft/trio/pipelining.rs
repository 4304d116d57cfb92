use std::sync::atomic::Ordering::SeqCst;

use super::*;

impl Trio {
    fn end_of_log(&self, id: u64) -> Option<u64> {
        self.servers[&id].handle.metrics().last_log
    }

    async fn all_have_answered(&self, leader: u64) {
        let has_all = |trio: &Self| {
            let members = trio.servers[&leader].handle.members();
            members.iter().all(|status| status.matched == trio.end_of_log(leader))
        };
        self.wait_for("all have answered", has_all).await;
    }
}

/// Promise: an entry does not wait for a follower's answer to the one before.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_gets_the_next_entry_before_its_answer_to_the_last_has_arrived() {
    let trio = Trio::formed().await;
    let leader = trio.leader().await;
    trio.all_have_answered(leader).await;
    let far = trio.others(leader)[0];
    let line = trio.lines.line(leader, far);
    let (connections, end) = (line.log_connections.load(SeqCst), trio.end_of_log(leader).unwrap());
    line.holds_answers.store(true, SeqCst);
    for number in 1..=2 {
        trio.add(number).await;
        trio.wait_for("it has the entry", |trio| trio.end_of_log(far) == Some(end + number)).await;
    }
    assert_eq!(line.log_connections.load(SeqCst), connections, "nothing was given up and sent anew");
    let members = trio.servers[&leader].handle.members();
    let known = members.iter().find(|status| status.member.id == far).unwrap();
    assert_eq!(known.matched, Some(end), "what is only sent does not count");

    // More than may be on its way.
    trio.add(3).await;
    trio.add(4).await;
    line.holds_answers.store(false, SeqCst);
    trio.all_have(10).await;
    trio.all_have_answered(leader).await;
}

/// Promise: an entry that overtakes the one before it is acknowledged only when a majority has both.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_entry_that_overtakes_a_large_one_survives_its_leader() {
    let mut trio = Trio::formed().await;
    let leader = trio.leader().await;
    trio.all_have_answered(leader).await;
    for other in trio.others(leader) {
        trio.lines.line(leader, other).log_rate.store(300 << 10, SeqCst);
    }
    let mut large = add(1).to_vec();
    large.resize(200 << 10, 0);
    let (handle, end) = (&trio.servers[&leader].handle, trio.end_of_log(leader));
    let small = async {
        trio.wait_for("the large one is on its way", |trio| trio.end_of_log(leader) > end).await;
        handle.propose(add(2)).await
    };
    let (large, small) = tokio::join!(handle.propose(large.into()), small);
    assert_eq!((large.unwrap().unwrap(), small.unwrap().unwrap()), (1, 3));
    trio.set_cut_off(leader, true);
    trio.kill(leader);
    trio.all_have(3).await;
}
