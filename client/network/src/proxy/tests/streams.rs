//! The bytes, ends and resets of one connection, on one node and through the tunnel.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::testing::{Cluster, GROUP, TIMEOUT, assert_reset, listen, until};

/// Runs `test` with the client's and the server's socket, for a local and for a remote copy.
async fn with_both_paths(test: impl AsyncFn(TcpStream, TcpStream)) {
    let run = async |node| {
        let (mut cluster, (listener, address)) = (Cluster::new(2).await, listen().await);
        cluster.place(1, node, address);
        cluster.wait_for_candidates(1).await;
        let client = cluster.nodes[0].open("default", GROUP).await;
        test(client, listener.accept().await.unwrap().0).await;
        let limits = [0, 1].map(|node| &cluster.nodes[node].proxy.0.limits);
        until(|| limits[0].outgoing.used() + limits[1].names.by_node.used() == 0).await;
    };
    timeout(TIMEOUT * 4, async { tokio::join!(run(0), run(1)) }).await.unwrap();
}

async fn read_all(socket: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    socket.read_to_end(&mut bytes).await.unwrap();
    bytes
}

#[tokio::test]
async fn half_closed_connection_delivers_everything_to_a_slow_reader() {
    let data: Vec<u8> = (0..251).collect::<Vec<u8>>().repeat(100_000);
    for is_reversed in [false, true] {
        with_both_paths(async |client, server| {
            let (mut asker, mut sender) = if is_reversed { (server, client) } else { (client, server) };
            asker.write_all(b"request").await.unwrap();
            asker.shutdown().await.unwrap();
            assert_eq!(read_all(&mut sender).await, b"request");
            let send = async {
                sender.write_all(&data).await.unwrap();
                drop(sender);
            };
            let receive = async {
                sleep(Duration::from_millis(2_500)).await;
                read_all(&mut asker).await
            };
            assert!(tokio::join!(send, receive).1 == data);
        })
        .await;
    }
}

#[tokio::test]
async fn reset_arrives_as_a_reset_after_the_last_message() {
    for is_reversed in [false, true] {
        with_both_paths(async |mut client, mut server| {
            client.write_u8(1).await.unwrap();
            server.read_u8().await.unwrap();
            let (mut reader, mut failing) = if is_reversed { (server, client) } else { (client, server) };
            failing.write_u8(7).await.unwrap();
            failing.set_zero_linger().unwrap();
            drop(failing);
            assert_eq!(reader.read_u8().await.unwrap(), 7);
            assert_reset(&mut reader).await;
        })
        .await;
    }
}

#[tokio::test]
async fn reset_that_a_write_finds_first_is_no_clean_end() {
    with_both_paths(async |mut client, mut server| {
        server.write_u8(1).await.unwrap();
        client.read_u8().await.unwrap();
        // Neither call yields, so the proxy finds the client's byte and the server's reset at the same time.
        client.try_write(b"x").unwrap();
        server.set_zero_linger().unwrap();
        drop(server);
        assert_reset(&mut client).await;
    })
    .await;
}

#[tokio::test]
async fn reset_after_a_half_close_ends_the_connection() {
    with_both_paths(async |mut client, mut server| {
        client.shutdown().await.unwrap();
        assert_eq!(read_all(&mut server).await, b"");
        client.set_zero_linger().unwrap();
        drop(client);
        // The server stays open and silent, and the proxy must still release the connection.
        tokio::spawn(async move {
            sleep(TIMEOUT * 2).await;
            drop(server);
        });
    })
    .await;
}

#[tokio::test]
async fn writer_that_never_reads_learns_that_its_peer_has_closed() {
    with_both_paths(async |mut client, server| {
        drop(server);
        while client.write_all(&[0; 1 << 16]).await.is_ok() {}
    })
    .await;
}
