//! Servers start in any order, lose messages and crash, and never form two clusters.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

fn server(id: u64) -> Server {
    Server { id, addr: format!("10.0.0.{id}:4650"), name: format!("s{id}") }
}

/// A newly started server with `--bootstrap-expect 3`.
fn fresh(id: u64) -> PeerInfo {
    PeerInfo {
        server: server(id),
        wire: 1,
        min_wire: 1,
        state: 1,
        cluster_version: 1,
        disk: 1,
        version: "0.1.0".into(),
        cluster: 0,
        replaces: vec![],
        formed: false,
        expect: 3,
        visible_peers: [id].into(),
        intent: None,
        applied: 0,
        keys: vec![],
        free_disk: None,
        data_dir: None,
        snapshot_failure: None,
        state_digest: None,
        certificate_expires_at: None,
        wall: proto::time::Timestamp(0),
    }
}

fn seeing(id: u64, sees: &[u64]) -> PeerInfo {
    PeerInfo { visible_peers: sees.iter().copied().collect(), ..fresh(id) }
}

fn member(id: u64, cluster: u64) -> PeerInfo {
    PeerInfo { cluster, formed: true, ..fresh(id) }
}

fn refusal(step: BootstrapStep) -> String {
    match step {
        BootstrapStep::Refuse(reason) => reason,
        other => panic!("not refused: {other:?}"),
    }
}

fn waits(step: &BootstrapStep) -> bool {
    matches!(step, BootstrapStep::Wait(_))
}

const SET: [u64; 3] = [1, 2, 3];

fn set() -> Vec<Server> {
    SET.map(server).to_vec()
}

#[test]
fn single_expected_server_forms_only_if_no_other_address_could_be_a_cluster() {
    let expecting = |id, expect| PeerInfo { expect, ..fresh(id) };
    let own = expecting(1, 1);
    let alone = BootstrapStep::RecordIntent(RecordIntent::Form(vec![server(1)]));
    assert_eq!(decide(&own, &[], 0), alone);
    assert_eq!(decide(&own, std::slice::from_ref(&own), 0), alone, "another spelling of its own address");
    assert_eq!(decide(&own, &[expecting(2, 0)], 0), alone, "the other server waits to join");
    assert!(waits(&decide(&own, &[], 1)), "the other address is unreachable");
    assert!(refusal(decide(&own, &[expecting(2, 1), expecting(3, 1)], 2)).contains("set it to 3"));
    assert_eq!(decide(&own, &[member(2, 7)], 1), BootstrapStep::RecordIntent(RecordIntent::Join(7)));
    let advice = decide(&expecting(1, 0), &[], 0);
    assert!(matches!(advice, BootstrapStep::Wait(text) if text.contains("add --bootstrap-expect 1")));
}

#[test]
fn servers_from_before_a_recovery_are_ignored() {
    let (recovered, old) = (PeerInfo { replaces: vec![7], ..member(1, 8) }, member(2, 7));
    assert_eq!(decide(&recovered, std::slice::from_ref(&old), 2), BootstrapStep::Done);
    let both = [old, recovered];
    assert_eq!(decide(&fresh(3), &both, 2), BootstrapStep::RecordIntent(RecordIntent::Join(8)));
    let early = PeerInfo { intent: Some(RecordIntent::Join(7)), ..fresh(3) };
    assert_eq!(decide(&early, &both, 2), BootstrapStep::RequestJoin(server(1)));
}

#[test]
fn lowest_id_proposes_once_all_servers_see_each_other() {
    let all = SET.map(|id| seeing(id, &SET));
    assert_eq!(decide(&all[0], &all, 2), BootstrapStep::RecordIntent(RecordIntent::Form(set())));
    assert!(waits(&decide(&all[1], &all, 2)));
    assert!(waits(&decide(&all[0], &all[..2], 2)), "two of three are not enough");
    let blind = [all[0].clone(), all[1].clone(), seeing(3, &[1, 3])];
    assert!(waits(&decide(&all[0], &blind, 2)), "all servers must see the same peers");
}

#[test]
fn cluster_is_created_only_when_all_intents_match() {
    let with_intent = |id| PeerInfo { intent: Some(RecordIntent::Form(set())), ..fresh(id) };
    let proposed = [with_intent(1), seeing(2, &SET), seeing(3, &SET)];
    assert_eq!(decide(&proposed[1], &proposed, 2), BootstrapStep::RecordIntent(RecordIntent::Form(set())));
    assert!(waits(&decide(&proposed[0], &proposed, 2)));
    let all = SET.map(with_intent);
    assert_eq!(decide(&all[0], &all, 2), BootstrapStep::Bootstrap(set()));
    let waiting = decide(&all[0], &all[..2], 2);
    assert!(
        matches!(&waiting, BootstrapStep::Wait(reason) if reason.contains("s3 at 10.0.0.3:4650")),
        "{waiting:?}"
    );
}

#[test]
fn late_server_records_intent_before_joining() {
    let late = PeerInfo { expect: 0, ..fresh(4) };
    assert_eq!(decide(&late, &[member(1, 7)], 3), BootstrapStep::RecordIntent(RecordIntent::Join(7)));
    let with_intent = PeerInfo { intent: Some(RecordIntent::Join(7)), ..late.clone() };
    assert_eq!(decide(&with_intent, &[member(1, 7)], 3), BootstrapStep::RequestJoin(server(1)));
    assert!(waits(&decide(&with_intent, &[], 3)));
    assert!(
        waits(&decide(&late, &[fresh(1)], 3)),
        "there is no cluster yet, and this server does not bootstrap"
    );
    assert!(waits(&decide(&late, &[member(1, 0)], 3)), "the cluster has no ID yet");
}

#[test]
fn existing_member_ignores_bootstrapping_peers() {
    let own = member(1, 7);
    assert_eq!(decide(&own, &[fresh(2), member(3, 7)], 2), BootstrapStep::Done);
    let again = PeerInfo { intent: Some(RecordIntent::Form(set())), ..own };
    assert_eq!(decide(&again, &[], 2), BootstrapStep::Done);
}

#[test]
fn conflicts_are_rejected_with_a_fix() {
    let own = seeing(1, &SET);
    let refused = |peer: PeerInfo| refusal(decide(&own, &[peer, seeing(3, &SET)], 2));
    let named = PeerInfo { server: Server { name: "s1".into(), ..server(2) }, ..fresh(2) };
    assert!(refused(named).contains("are both named s1: give each a unique --name"), "name");
    let placed = PeerInfo { server: Server { addr: server(1).addr, ..server(2) }, ..fresh(2) };
    assert!(refused(placed).contains("--advertise"), "address");
    assert!(refused(PeerInfo { expect: 5, ..fresh(2) }).contains("--bootstrap-expect"), "number");
    let newer = PeerInfo { wire: 9, min_wire: 8, version: "9.0".into(), ..fresh(2) };
    assert!(refused(newer).contains("with wire version 9"), "wire");
    assert!(refused(PeerInfo { state: 2, ..fresh(2) }).contains("the same version"), "state");
    let copy = PeerInfo { server: Server { addr: server(2).addr, ..server(1) }, ..fresh(1) };
    assert!(refused(copy).contains("is a copy"), "data directory");
    let two = refusal(decide(&own, &[member(2, 7), member(3, 8)], 2));
    assert!(two.contains("cluster 7") && two.contains("cluster 8"), "{two}");
    let elsewhere = refusal(decide(&member(1, 7), &[member(2, 8)], 1));
    assert!(
        elsewhere.starts_with(
            "this server belongs to cluster 7, but server s2 at 10.0.0.2:4650 belongs to cluster 8"
        ),
        "{elsewhere}"
    );
    let old = refusal(decide(&own, &[PeerInfo { state: 2, cluster_version: 2, ..member(2, 7) }], 2));
    assert!(old.contains("uses state version 2"), "{old}");
    assert!(refusal(decide(&own, &[], 3)).contains("set it to 4 on all of them"), "one too many");
}

#[test]
fn old_server_joins_until_the_cluster_version_is_raised() {
    let upgraded = PeerInfo { state: 2, ..member(2, 7) };
    assert_eq!(decide(&fresh(1), &[upgraded], 2), BootstrapStep::RecordIntent(RecordIntent::Join(7)));
}

#[test]
fn leader_admits_new_server_and_replaces_wiped_one() {
    let members = set();
    assert_eq!(admit(&members, &server(4), false), Admission::Add);
    assert_eq!(admit(&members, &server(2), true), Admission::Member);
    assert_eq!(admit(&members, &Server { id: 9, ..server(2) }, false), Admission::Replace(2));
    let refused = |joiner: Server, has_log| match admit(&members, &joiner, has_log) {
        Admission::Refuse(reason) => reason,
        other => panic!("{other:?}"),
    };
    assert!(refused(server(4), true).contains("was removed"));
    for joiner in [Server { name: "s2".into(), ..server(9) }, Server { addr: server(2).addr, ..server(9) }] {
        assert_eq!(admit(&members, &joiner, false), Admission::ReplaceIfGone(server(2)));
    }
}

#[test]
fn lagging_learner_is_not_promoted() {
    assert!(!has_caught_up(None, 0, 10) && !has_caught_up(Some(5), 16, 10));
    assert!(has_caught_up(Some(6), 16, 10) && has_caught_up(Some(20), 16, 10));
}

#[test]
fn member_address_changes_unless_already_in_use() {
    let members: Vec<Server> = (1..4).map(server).collect();
    let at = |addr: &str| Server { addr: addr.to_owned(), ..members[0].clone() };
    assert_eq!(admit(&members, &members[0], true), Admission::Member);
    assert_eq!(admit(&members, &at("10.9.9.9:1"), true), Admission::Move(members[0].clone()));
    let refused = admit(&members, &at(&members[1].addr), true);
    assert!(matches!(&refused, Admission::Refuse(reason) if reason.contains("--advertise")), "{refused:?}");
}

#[test]
fn removal_that_loses_quorum_is_rejected() {
    let voters = |answer: &[bool]| (1..).zip(answer.iter().copied()).collect::<BTreeMap<u64, bool>>();
    assert_eq!(may_remove(&voters(&[true, true, false]), 3), Ok(()), "the dead one");
    assert!(may_remove(&voters(&[true, true, false]), 2).is_err_and(|reason| reason.contains("1 of 2")));
    assert_eq!(may_remove(&voters(&[true, true, true]), 2), Ok(()));
    assert!(may_remove(&voters(&[true]), 1).is_err());
    assert_eq!(may_remove(&voters(&[true, false]), 7), Ok(()), "not a voter");
}

/// A simulated set of servers, each with the last status it received from every peer. Only intents and logs
/// survive a crash.
struct World {
    statuses: Vec<PeerInfo>,
    received: Vec<BTreeMap<u64, PeerInfo>>,
    clusters: BTreeSet<Vec<Server>>,
}

#[derive(Clone, Debug)]
enum Event {
    /// The first server receives the current status of the second.
    Receive(usize, usize),
    /// The first server's copy of the second server's status expires.
    Expire(usize, usize),
    Decide(usize),
    Crash(usize),
}

impl World {
    /// The first `bootstrappers` servers create a cluster, and the others join it.
    fn new(servers: usize, bootstrappers: usize) -> Self {
        let expect = |id: usize| if id <= bootstrappers { bootstrappers as u32 } else { 0 };
        let statuses = (1..=servers).map(|id| PeerInfo { expect: expect(id), ..fresh(id as u64) }).collect();
        Self { statuses, received: vec![BTreeMap::new(); servers], clusters: BTreeSet::new() }
    }

    fn apply(&mut self, event: &Event) {
        match *event {
            Event::Receive(index, peer_index) => {
                let info = self.statuses[peer_index].clone();
                self.received[index].insert(info.server.id, info);
            }
            Event::Expire(index, peer_index) => drop(self.received[index].remove(&(peer_index as u64 + 1))),
            Event::Decide(index) => self.decide(index),
            Event::Crash(index) => self.received[index].clear(),
        }
        for (own, received) in self.statuses.iter_mut().zip(&self.received) {
            let fresh =
                received.values().filter(|peer| !peer.formed && peer.expect > 1 && peer.intent.is_none());
            own.visible_peers = fresh.map(|peer| peer.server.id).chain([own.server.id]).collect();
        }
    }

    fn decide(&mut self, index: usize) {
        let received: Vec<_> = self.received[index].values().cloned().collect();
        let others = self
            .statuses
            .iter()
            .filter(|other| other.expect > 1 && other.server.id != index as u64 + 1)
            .count();
        match decide(&self.statuses[index], &received, others) {
            BootstrapStep::Done | BootstrapStep::Wait(_) => {}
            BootstrapStep::Refuse(reason) => panic!("{reason}"),
            BootstrapStep::RecordIntent(promise) => {
                assert_eq!(self.statuses[index].intent, None, "an intent never changes");
                self.statuses[index].intent = Some(promise);
            }
            BootstrapStep::Bootstrap(servers) => {
                let intent_of = |server: &Server| &self.statuses[server.id as usize - 1].intent;
                assert!(
                    servers
                        .iter()
                        .all(|server| *intent_of(server) == Some(RecordIntent::Form(servers.clone())))
                );
                self.statuses[index].formed = true;
                self.statuses[index].cluster =
                    servers.iter().fold(1, |cluster, server| cluster * 10 + server.id);
                self.clusters.insert(servers);
            }
            BootstrapStep::RequestJoin(_) => self.statuses[index].formed = true,
        }
        assert!(self.clusters.len() <= 1, "two clusters: {:?}", self.clusters);
    }
}

fn events(servers: usize) -> impl Strategy<Value = Vec<Event>> {
    let one = 0..servers;
    let event = prop_oneof![
        6 => (one.clone(), one.clone()).prop_map(|(index, peer_index)| Event::Receive(index, peer_index)),
        1 => (one.clone(), one.clone()).prop_map(|(index, peer_index)| Event::Expire(index, peer_index)),
        4 => one.clone().prop_map(Event::Decide),
        1 => one.prop_map(Event::Crash),
    ];
    prop::collection::vec(event, 0..300)
}

proptest! {
    #[test]
    fn exactly_one_cluster_forms_in_any_event_order(
        (servers, events) in (2_usize..=6).prop_flat_map(|servers| (Just(servers), events(servers))),
        late in 0_usize..3,
    ) {
        let bootstrappers = servers.saturating_sub(late).max(2);
        let mut world = World::new(servers, bootstrappers);
        for event in &events {
            world.apply(event);
        }
        for _ in 0..8 {
            for (index, peer_index) in (0..servers).flat_map(|index| (0..servers).map(move |peer_index| (index, peer_index))) {
                if index != peer_index {
                    world.apply(&Event::Receive(index, peer_index));
                }
            }
            (0..servers).for_each(|index| world.apply(&Event::Decide(index)));
        }
        prop_assert_eq!(world.clusters.len(), 1);
        for own in &world.statuses {
            prop_assert!(own.formed || matches!(own.intent, Some(RecordIntent::Join(_))), "{:?}", own);
        }
    }
}
