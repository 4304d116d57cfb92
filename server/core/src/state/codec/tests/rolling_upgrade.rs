//! The cluster-version gate, with servers that support different maximum versions.

use proto::model::EventKind;

use super::*;
use crate::state::backup::{self, Meta};
use crate::state::codec::snapshot::read_snapshot_up_to;
use crate::state::{MAX_CLUSTER_VERSION, next_cluster_version};

const OLD: u32 = MAX_CLUSTER_VERSION;
const NEW: u32 = OLD + 1;

/// A server's state, and the maximum cluster version of its binary.
struct Server {
    state: State,
    supports: u32,
}

fn encoded(kind: Kind) -> Vec<u8> {
    encode_command(&Command::internal(Timestamp(1000), kind))
}

fn commit(servers: &mut [Server], kind: Kind) {
    let bytes = encoded(kind);
    for server in servers {
        let (command, _) = decode_with_hash(&bytes, server.supports).expect("every server can decode it");
        server.state.apply(command);
    }
}

fn state_at(version: u32) -> State {
    let mut world = World::new(1);
    world.apply(Kind::RaiseClusterVersion(version));
    world.state
}

#[test]
fn cluster_version_rises_only_after_the_last_server_is_upgraded() {
    let mut servers = [OLD; 3].map(|supports| Server { state: state_at(OLD), supports });
    for (upgraded, expected) in [OLD, OLD, NEW].into_iter().enumerate() {
        // The server restarts with the new binary and loads the snapshot that the old one wrote.
        let state = read_snapshot_up_to(&mut &*bytes_of(&servers[upgraded].state), NEW).unwrap();
        servers[upgraded] = Server { state, supports: NEW };

        let [leader, others @ ..] = &servers;
        let others = others.each_ref().map(|server| Some(server.supports));
        if let Some(version) = next_cluster_version(leader.state.cluster_version, leader.supports, &others) {
            commit(&mut servers, Kind::RaiseClusterVersion(version));
        }
        let job = Box::new(job("web", upgraded as u32));
        commit(&mut servers, Kind::PutJob { job, expected: None, message: String::new(), found: Vec::new() });

        // Every server has the leader's state and could install the leader's snapshot.
        let snapshot = bytes_of(&servers[0].state);
        for server in &servers {
            assert_eq!(server.state.cluster_version, expected);
            assert!(bytes_of(&server.state) == snapshot);
            read_snapshot_up_to(&mut &*snapshot, server.supports).unwrap();
        }
    }
}

#[test]
fn old_server_rejects_the_log_and_the_snapshot_of_a_newer_cluster() {
    let expected = format!("written by a newer minijob: state version {NEW}, this binary reads up to {OLD}");
    assert_eq!(decode_command(&encoded(Kind::RaiseClusterVersion(NEW))).unwrap_err().to_string(), expected);
    let state = state_at(NEW);
    assert_eq!(read(&bytes_of(&state)).unwrap_err().to_string(), expected);
    let file = backup::write(&state, &Meta::new(&state, state.now), Vec::new()).unwrap();
    assert!(backup::read(file.as_slice()).is_err());
}

#[test]
fn cluster_version_never_falls_and_each_raise_is_one_event() {
    let mut world = World::new(0);
    for (proposed, version, events) in [(3, 3, 1), (2, 3, 1), (3, 3, 1), (4, 4, 2)] {
        world.apply(Kind::RaiseClusterVersion(proposed));
        let raises = world.state.all_events().filter(|event| event.kind == EventKind::ClusterVersionRaised);
        assert_eq!((world.state.cluster_version, raises.count()), (version, events));
    }
}
