//! Tests of several proxies over loopback.

mod roles;
mod streams;
mod testing;

use std::time::Duration;

use client_core::names::access::{Connect, PortRef, Refusal};
use pki::tls::PeerTls;
use proto::catalog::{Change, NodeEntry};
use proto::ids::{AllocId, NodeId};
use testing::{Cluster, GROUP, PORT, SLOT, TIMEOUT, assert_echoes, assert_reset, credentials, listen, until};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::limits::{ConnectionSet, MAX_UNIDENTIFIED};
use crate::tunnel::{self, Request};

const SECOND: Duration = Duration::from_secs(1);

async fn copies_of_next(cluster: &Cluster, count: usize) -> Vec<u8> {
    let mut copies = Vec::new();
    for _ in 0..count {
        copies.push(cluster.nodes[0].greeted(GROUP).await.1);
    }
    copies.sort_unstable();
    copies
}

#[tokio::test]
async fn connections_take_turns_among_ready_and_eligible_copies() {
    let mut cluster = Cluster::new(3).await;
    for (id, node) in [(1, 0), (2, 1), (3, 2)] {
        cluster.place_echo(id, node).await;
    }
    cluster.wait_for_candidates(3).await;
    assert_eq!(copies_of_next(&cluster, 6).await, [1, 1, 2, 2, 3, 3]);
    cluster.copies.get_mut(&AllocId(1)).unwrap().is_eligible = false;
    cluster.publish();
    cluster.nodes[1].set_ready(2, false);
    assert_eq!(copies_of_next(&cluster, 3).await, [3, 3, 3]);
}

#[tokio::test]
async fn failed_connect_tries_the_next_copy_and_loses_no_byte() {
    let mut cluster = Cluster::new(3).await;
    for (id, node) in [(1, 0), (2, 1)] {
        cluster.place(id, node, ([127, 0, 0, 1], 1).into());
    }
    cluster.place_echo(3, 2).await;
    cluster.wait_for_candidates(3).await;
    for _ in 0..3 {
        let mut socket = cluster.nodes[0].open("default", GROUP).await;
        socket.write_u8(9).await.unwrap();
        assert_eq!(socket.read_u16().await.unwrap().to_be_bytes(), [3, 9]);
    }
}

#[tokio::test]
async fn connection_without_a_candidate_is_held_and_slot_ignores_health() {
    let mut cluster = Cluster::new(2).await;
    cluster.place_echo(1, 1).await;
    let (caller, host) = (&cluster.nodes[0], &cluster.nodes[1]);
    cluster.wait_for_candidates(1).await;
    caller.proxy.settled().await;
    host.set_ready(1, false);
    until(|| caller.is_holding(GROUP)).await;
    assert!(caller.is_live(SLOT));
    assert_eq!(caller.greeted(SLOT).await.1, 1);
    let mut early = caller.open("default", GROUP).await;
    sleep(SECOND * 2).await;
    host.set_ready(1, true);
    assert_eq!(early.read_u8().await.unwrap(), 1);
    assert!(caller.is_live(GROUP));

    host.set_ready(1, false);
    sleep(crate::peers::HOLD_TIMEOUT).await;
    until(|| !caller.is_live(GROUP)).await;
    assert_reset(&mut caller.open("default", GROUP).await).await;
}

#[tokio::test]
async fn other_namespace_is_reset_on_the_same_node_and_through_the_tunnel() {
    for node in [0, 1] {
        let mut cluster = Cluster::new(2).await;
        cluster.place_echo(1, node).await;
        cluster.wait_for_candidates(1).await;
        let error = cluster.nodes[0].open("staging", GROUP).await.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        assert!(cluster.nodes[node].tables.problems.borrow().is_empty());
        cluster.nodes[node].tables.allocs.send_modify(|allocs| {
            allocs.get_mut(&AllocId(1)).unwrap().access.allow_from.insert("staging".into());
        });
        assert_eq!(cluster.nodes[0].open("staging", GROUP).await.read_u8().await.unwrap(), 1);
    }
}

#[tokio::test]
async fn silent_node_is_skipped_at_once_and_then_reset_on_both_sides() {
    let (mut cluster, (listener, address)) = (Cluster::new(3).await, listen().await);
    let silence = cluster.interpose(1).await;
    cluster.place(1, 1, address);
    cluster.wait_for_candidates(1).await;
    let mut client = cluster.nodes[0].open("default", GROUP).await;
    let (mut server, _) = listener.accept().await.unwrap();
    server.write_u8(1).await.unwrap();
    client.read_u8().await.unwrap();
    cluster.place_echo(2, 2).await;
    cluster.wait_for_candidates(2).await;
    silence.cancel();
    let start = Instant::now();
    assert_eq!(copies_of_next(&cluster, 4).await, [2; 4]);
    assert!(start.elapsed() < SECOND * 3, "{:?}", start.elapsed());
    let problems = &cluster.nodes[0].tables.problems;
    assert_reset(&mut client).await;
    assert!(start.elapsed() > SECOND * 3);
    assert_reset(&mut server).await;
    cluster.wait_for_candidates(1).await;
    until(|| !problems.borrow().is_empty()).await;
    let message = problems.borrow()["names.unreachable.n1"].clone();
    assert!(message.contains("node `n1` at localhost: timed out; open TCP port "), "{message}");
    cluster.register(1, Some(1), false);
    until(|| problems.borrow().is_empty()).await;
    cluster.register(1, Some(cluster.nodes[1].address().port()), true);
    cluster.wait_for_candidates(2).await;
}

#[tokio::test]
async fn connection_to_a_dead_node_is_reset_after_its_copy_has_left_the_catalog() {
    let mut cluster = Cluster::new(2).await;
    let silence = cluster.interpose(1).await;
    cluster.place_echo(1, 1).await;
    cluster.wait_for_candidates(1).await;
    let (mut socket, _) = cluster.nodes[0].greeted(GROUP).await;
    cluster.copies.clear();
    cluster.publish();
    until(|| !cluster.nodes[0].is_live(GROUP)).await;
    assert_echoes(&mut socket).await;
    silence.cancel();
    assert_reset(&mut socket).await;
    until(|| cluster.nodes[1].proxy.0.limits.links.used() == 0).await;
}

#[tokio::test]
async fn distant_node_gets_a_link_with_the_first_connection_or_lookup() {
    let mut cluster = Cluster::new(6).await;
    cluster.place_echo(1, 5).await;
    let (caller, distant) = (&cluster.nodes[0], &cluster.nodes[5]);
    until(|| caller.is_live(GROUP)).await;
    caller.proxy.settled().await;
    assert_eq!(distant.proxy.0.limits.links.used(), 0);

    assert_eq!(caller.greeted(GROUP).await.1, 1);
    distant.set_ready(1, false);
    until(|| caller.is_holding(GROUP)).await;

    let new_caller = caller.successor().await;
    until(|| new_caller.is_live(GROUP)).await;
    new_caller.proxy.peers().prepare(GROUP).await;
    assert!(!new_caller.is_live(GROUP), "the first connection is refused");
}

#[tokio::test]
async fn abandoned_response_is_not_read_to_its_end() {
    let (mut cluster, (listener, address)) = (Cluster::new(1).await, listen().await);
    cluster.place(1, 0, address);
    let upstream = cluster.nodes[0]
        .proxy
        .connect(&proto::ids::JobKey::new("default", "web"), std::net::SocketAddrV4::new(GROUP, PORT))
        .await
        .unwrap();
    let (mut copy, _) = listener.accept().await.unwrap();

    super::UpstreamStream::new(upstream).shutdown().await.unwrap();
    copy.write_all(&vec![0; 32 << 20]).await.unwrap_err();
}

#[tokio::test]
async fn upgrade_fails_no_connection_and_the_old_process_ends_with_its_last_one() {
    let mut cluster = Cluster::new(2).await;
    cluster.place_echo(1, 1).await;
    cluster.wait_for_candidates(1).await;
    let (caller, old) = (&cluster.nodes[0], &cluster.nodes[1]);
    let (mut socket, _) = caller.greeted(GROUP).await;
    until(|| caller.is_live(GROUP)).await;
    let live = caller.proxy.live();
    old.stop.cancel();
    sleep(Duration::from_millis(300)).await;
    let new = old.successor().await;
    let start = Instant::now();
    while start.elapsed() < SECOND * 7 {
        assert_eq!(caller.greeted(GROUP).await.1, 1);
        sleep(Duration::from_millis(100)).await;
    }
    assert_echoes(&mut socket).await;
    assert!(!live.has_changed().unwrap() && !old.serving.is_finished());
    drop(socket);
    until(|| old.serving.is_finished()).await;
    let new_caller = caller.successor().await;
    new_caller.proxy.settled().await;
    assert!(new_caller.is_live(GROUP));
    new.set_ready(1, false);
    until(|| caller.is_holding(GROUP)).await;
}

#[tokio::test]
async fn node_that_leaves_the_catalog_or_has_a_replaced_key_loses_its_connections() {
    // Only the other side learns of the removal, as when the removed node is hostile.
    for (removed, informed, is_replaced) in [(0, 1, false), (1, 0, false), (0, 1, true), (1, 0, true)] {
        let mut cluster = Cluster::new(2).await;
        cluster.place_echo(1, 1).await;
        cluster.wait_for_candidates(1).await;
        let (mut socket, _) = cluster.nodes[0].greeted(GROUP).await;
        let tables = &cluster.nodes[informed].tables;
        let entry =
            NodeEntry { key: Some([1; 32]), ..tables.catalog.borrow().nodes()[&NodeId(removed)].clone() };
        tables.change_catalog(vec![Change::Node(NodeId(removed), is_replaced.then_some(entry))]);
        timeout(SECOND * 3, assert_reset(&mut socket)).await.unwrap();
        assert!(cluster.nodes[0].open("default", GROUP).await.read_u8().await.is_err());
    }
}

#[tokio::test]
async fn key_of_a_node_acts_only_for_its_jobs_and_that_of_its_ingress_only_for_routes() {
    let mut cluster = Cluster::new(2).await;
    cluster.place_echo(1, 1).await;
    let destination = &cluster.nodes[1];
    destination.tables.allocs.send_modify(|allocs| {
        allocs.get_mut(&AllocId(1)).unwrap().port_numbers =
            [("http".into(), PORT), ("sql".into(), PORT)].into();
    });
    let tables = destination.tables.clone();
    let confirming = tokio::spawn(async move {
        loop {
            tables.confirm_catalog();
            tokio::time::sleep(SECOND).await;
        }
    });

    let node = cluster.nodes[0].credentials.clone();
    let ingress = credentials(&cluster.ca, 0);
    ingress.set_identity(&pki::Identity::from_pem(&node.delegated_pem().unwrap()).unwrap());
    let send = async |own: &pki::tls::Credentials, request: Request| {
        let mut stream =
            tunnel::open(&PeerTls::new(own.clone()), NodeId(1), None, destination.address()).await.unwrap();
        tunnel::request(&mut stream, &request).await.unwrap()
    };
    let connect = |job: &str, port: PortRef| {
        let caller = proto::ids::JobKey::new("default", job);
        let selector = proto::catalog::Selector::Group;
        Request::Connect(Connect { caller, alloc: AllocId(1), selector, accepts_slow: false, port })
    };
    let named = |name: &str| PortRef::Names(vec![name.to_owned()]);

    let mut entry = destination.tables.catalog.borrow().nodes()[&NodeId(0)].clone();
    let (key, mut group) = destination.tables.catalog.borrow().groups().clone().pop_first().unwrap();
    entry.is_ingress = true;
    group.routed_ports.insert("http".into());
    destination
        .tables
        .change_catalog(vec![Change::Node(NodeId(0), Some(entry)), Change::Group(key, Some(group))]);

    assert_eq!(send(&node, connect("web", PortRef::Number(PORT))).await, Ok(()));
    assert_eq!(send(&ingress, connect("db", named("http"))).await, Ok(()));
    assert_eq!(send(&ingress, Request::Transfer(1)).await, Err(Refusal::Denied));
    let refused = futures::future::join_all([
        send(&node, connect("db", PortRef::Number(PORT))),
        send(&node, connect("db", named("http"))),
        send(&ingress, connect("web", PortRef::Number(PORT))),
        send(&ingress, connect("db", named("sql"))),
    ]);
    assert_eq!(refused.await, [Err(Refusal::NotPlaced); 4]);

    confirming.abort();
    let unknown_placement = send(&node, connect("new", PortRef::Number(PORT)));
    assert_eq!(unknown_placement.await, Ok(()), "a node without servers locks no task out");
}

#[tokio::test]
async fn hostile_peers_are_rejected_and_disturb_nobody() {
    let mut cluster = Cluster::new(2).await;
    cluster.place_echo(1, 1).await;
    let address = cluster.nodes[1].address();
    let mut silent = TcpStream::connect(address).await.unwrap();
    let mut garbage = TcpStream::connect(address).await.unwrap();
    garbage.write_all(&[0xff; 100]).await.unwrap();
    assert_reset(&mut garbage).await;
    let open = async |own| tunnel::open(&PeerTls::new(own), NodeId(1), None, address).await.unwrap();
    let mut unknown = open(credentials(&cluster.ca, 9)).await;
    assert_eq!(tunnel::request(&mut unknown, &Request::Link).await.unwrap(), Err(Refusal::UnknownNode));
    let mut member = open(cluster.nodes[0].credentials.clone()).await;
    member.write_all(&[0xff; 100]).await.unwrap();
    assert!(member.read_u8().await.is_err());
    cluster.wait_for_candidates(1).await;
    assert_eq!(cluster.nodes[0].greeted(GROUP).await.1, 1);
    assert_reset(&mut silent).await;
}

#[tokio::test]
async fn direct_connection_to_the_proxy_port_is_rejected() {
    let (cluster, (listener, address)) = (Cluster::new(1).await, listen().await);
    let _client = TcpStream::connect(address).await.unwrap();
    let error = cluster.nodes[0].proxy.identify(&listener.accept().await.unwrap().0).await.unwrap_err();
    assert!(error.to_string().contains("the proxy's port"), "{error}");
}

#[tokio::test]
async fn too_many_unidentified_connections_evict_the_oldest_connection_of_the_busiest_address() {
    let unidentified = ConnectionSet::new(MAX_UNIDENTIFIED);
    let quiet = unidentified.enter([10, 0, 0, 1].into());
    let mut flood: Vec<_> = (0..MAX_UNIDENTIFIED).map(|_| unidentified.enter([10, 0, 0, 2].into())).collect();
    for (ticket, is_evicted) in [(quiet, false), (flood.remove(0), true), (flood.remove(0), false)] {
        let wait = ticket.wait(std::future::pending::<std::io::Result<()>>());
        assert_eq!(timeout(Duration::ZERO, wait).await.is_ok(), is_evicted);
    }
}

#[tokio::test]
async fn job_at_its_limit_leaves_room_for_another_job_and_is_reported() {
    let mut cluster = Cluster::new(2).await;
    cluster.place_echo(1, 1).await;
    cluster.wait_for_candidates(1).await;
    let (caller, host) = (&cluster.nodes[0], &cluster.nodes[1]);
    for (pool, node) in [(&caller.proxy.0.limits.outgoing, caller), (&host.proxy.0.limits.names.by_job, host)]
    {
        let hold = |job| {
            pool.try_acquire(&pool::Owner::Job(proto::ids::JobKey::new("default", job)), pool.capacity() / 2)
        };
        let other = hold("other").unwrap();
        assert_eq!(caller.greeted(GROUP).await.1, 1);
        drop(other);
        until(|| pool.used() == 0).await;
        let _own = hold("web").unwrap();
        assert!(caller.open("default", GROUP).await.read_u8().await.is_err());
        until(|| node.tables.problems.borrow().values().any(|message| message.contains("job `web` uses")))
            .await;
    }
}

#[tokio::test]
async fn drain_waits_for_open_connections_only_if_another_copy_serves() {
    let mut cluster = Cluster::new(2).await;
    cluster.place_echo(1, 1).await;
    cluster.wait_for_candidates(1).await;
    let host = cluster.nodes[1].proxy.clone();
    let is_drained = async |limit| timeout(limit, host.drain(AllocId(1))).await.is_ok();
    assert!(!is_drained(SECOND / 10).await, "a ready copy can still get connections");
    let (mut socket, _) = cluster.nodes[0].greeted(GROUP).await;
    cluster.nodes[1].set_ready(1, false);
    let keep_busy = async {
        loop {
            assert_echoes(&mut socket).await;
            sleep(SECOND / 10).await;
        }
    };
    tokio::select! {
        is_drained = is_drained(TIMEOUT) => assert!(is_drained),
        () = keep_busy => {}
    }

    cluster.place_echo(2, 0).await;
    until(|| cluster.nodes[1].is_live(GROUP) && !cluster.nodes[1].is_holding(GROUP)).await;
    assert!(!is_drained(SECOND * 2).await);
    drop(socket);
    assert!(is_drained(TIMEOUT).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn burst_of_connections_is_served_completely() {
    let mut cluster = Cluster::new(3).await;
    for (id, node) in [(1, 0), (2, 1), (3, 2)] {
        cluster.place_echo(id, node).await;
    }
    cluster.wait_for_candidates(3).await;
    let exchange = async || {
        let (mut socket, _) = cluster.nodes[0].greeted(GROUP).await;
        assert_echoes(&mut socket).await;
        socket.shutdown().await.unwrap();
        assert_eq!(socket.read(&mut [0]).await.unwrap(), 0);
    };
    for _ in 0..5 {
        futures::future::join_all((0..60).map(|_| exchange())).await;
    }
    let used =
        |node: &testing::Node| node.proxy.0.limits.outgoing.used() + node.proxy.0.limits.names.by_node.used();
    until(|| cluster.nodes.iter().all(|node| used(node) == 0)).await;
}
