//! Connections to a group with a `primary` check. Copy 1 is on the caller's node, and copy 2 on another.

use std::time::Duration;

use proto::ids::AllocId;
use proto::model::ReplicationRole::{self, Primary, Replica, Unconfirmed};
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use super::testing::{Cluster, GROUP, SLOT, TIMEOUT, assert_echoes, assert_reset};

async fn replicated() -> Cluster {
    let mut cluster = Cluster::new(2).await;
    cluster.place_echo(1, 0).await;
    cluster.place_echo(2, 1).await;
    cluster.wait_for_candidates(2).await;

    set_roles(&cluster, [Replica, Replica]);
    cluster.wait_for_candidates(0).await;

    set_roles(&cluster, [Primary, Replica]);
    cluster.wait_for_candidates(1).await;
    cluster
}

fn set_roles(cluster: &Cluster, roles: [ReplicationRole; 2]) {
    for ((id, node), role) in (1..).zip(&cluster.nodes).zip(roles) {
        node.tables.allocs.send_modify(|allocs| allocs.get_mut(&AllocId(id)).unwrap().role = Some(role));
    }
}

#[tokio::test]
async fn demotion_resets_only_the_connections_through_the_name_of_the_group() {
    let cluster = replicated().await;
    let caller = &cluster.nodes[0];
    let (mut by_slot, _) = caller.greeted(SLOT).await;

    for (primary, next_roles) in [(1, [Replica, Primary]), (2, [Primary, Unconfirmed])] {
        let (mut socket, copy) = caller.greeted(GROUP).await;
        assert_eq!(copy, primary);

        set_roles(&cluster, next_roles);
        assert_reset(&mut socket).await;
    }
    assert_echoes(&mut by_slot).await;
}

#[tokio::test]
async fn new_connection_waits_until_one_claimant_is_left() {
    let cluster = replicated().await;
    let (mut open, _) = cluster.nodes[0].greeted(GROUP).await;

    set_roles(&cluster, [Primary, Primary]);
    cluster.wait_for_candidates(0).await;
    let mut waiting = cluster.nodes[0].open("default", GROUP).await;
    assert!(timeout(Duration::from_millis(1_500), waiting.read_u8()).await.is_err());

    set_roles(&cluster, [Primary, Replica]);
    assert_eq!(timeout(TIMEOUT, waiting.read_u8()).await.unwrap().unwrap(), 1);
    assert_echoes(&mut open).await;
}
