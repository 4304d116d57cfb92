//! Reports the traffic of the routes to the leader.

use network::tables::UnreportedTraffic;
use proto::encoding::encode;
use proto::wire::v1::agent_message::Kind;

use super::uplink::Uplink;

/// Sends reports until the session ends. The ingress process provides at most one per second.
pub(super) async fn run(traffic: UnreportedTraffic, uplink: Uplink) {
    while uplink.send(Kind::Traffic(encode(&traffic.take().await).into())).await.is_ok() {}
}
