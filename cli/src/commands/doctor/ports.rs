//! Connects to the ports that the other nodes report. The agents notice a closed port only once a task needs it.

use std::io::{self, ErrorKind};
use std::time::Duration;

use futures::future::join_all;
use proto::model::{Liveness, NodeIdentity};
use proto::view::{Diagnosis, NodeView, Topic};
use tokio::net::TcpStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns `None` if this host is not a node, because a firewall should then reject its connections.
pub(super) async fn check(nodes: &[NodeView]) -> Option<Vec<Diagnosis>> {
    let own = nodes.iter().find(|node| is_this_host(&node.address))?;
    let others = nodes.iter().filter(|node| node.liveness == Liveness::Up && node.id != own.id);
    Some(join_all(others.map(|node| check_node(&own.name, node))).await.concat())
}

/// A host uses its own address as the source of packets to that address.
fn is_this_host(address: &str) -> bool {
    let Ok(ip) = address.parse() else { return false };
    let source = std::net::UdpSocket::bind(if address.contains(':') { "[::]:0" } else { "0.0.0.0:0" })
        .and_then(|socket| {
            socket.connect(std::net::SocketAddr::new(ip, 1))?;
            socket.local_addr()
        });
    source.is_ok_and(|source| source.ip() == ip)
}

async fn check_node(from: &str, node: &NodeView) -> Vec<Diagnosis> {
    let NodeView { name, address, attributes, .. } = node;
    let ports = |key| {
        let listed = attributes.get(key).into_iter().flat_map(|list| list.split(','));
        listed.filter_map(|port| port.parse::<u16>().ok()).filter(|port| *port != 0)
    };
    let describe =
        |port, error| format!("{from} cannot connect to TCP port {port} of {name} at {address}: {error}");
    let fix =
        |port| format!("open the port in the firewall of {name}, for example with `ufw allow {port}/tcp`");
    let mut found = Vec::new();
    for port in ports(NodeIdentity::NAMES_PORT) {
        if let Err(error) = connect(address, port).await {
            found.push(Diagnosis::failure(Topic::Ports, describe(port, error), fix(port)));
        }
    }
    // The ingress may listen only on a public address, and a firewall may admit only a load balancer.
    for port in ports(NodeIdentity::INGRESS_PORTS) {
        if let Err(error) = connect(address, port).await
            && error.kind() != ErrorKind::ConnectionRefused
        {
            found.push(Diagnosis::warning(Topic::Ports, describe(port, error), fix(port)));
        }
    }
    found
}

async fn connect(address: &str, port: u16) -> io::Result<TcpStream> {
    tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect((address, port))).await?
}
