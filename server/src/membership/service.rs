//! The `Peer` gRPC service: status exchange, probes and join requests.

use proto::error::Error;
use proto::wire::v1;
use tonic::{Request, Response, Status};

use super::{Membership, PEERS_MAX, fitness, join, wire};

pub struct Service {
    pub(super) membership: Membership,
}

#[tonic::async_trait]
impl v1::peer_server::Peer for Service {
    async fn status(&self, request: Request<v1::PeerInfo>) -> Result<Response<v1::PeerInfo>, Status> {
        let info = wire::info_from_wire(request.into_inner())?;
        if info.server.id != self.membership.shared.config.own.id {
            self.membership.record_peer(info);
        }
        Ok(Response::new(wire::info_to_wire(&self.membership.local_info())))
    }

    async fn probe(&self, request: Request<v1::ProbeRequest>) -> Result<Response<v1::ProbeResponse>, Status> {
        let v1::ProbeRequest { mut addresses, needed } = request.into_inner();
        addresses.truncate(PEERS_MAX);
        let connected = fitness::can_connect(&addresses, needed as usize).await;
        let status = Some(wire::info_to_wire(&self.membership.local_info()));
        Ok(Response::new(v1::ProbeResponse { connected, status }))
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        let from = request.into_inner().from;
        let from = from.ok_or_else(|| Error::invalid("the join request does not identify a server"))?;
        let joiner = wire::info_from_wire(from)?;
        let leadership = self.membership.shared.cluster.leadership().borrow().clone();
        if !leadership.is_leader {
            let leader = leadership
                .leader
                .ok_or_else(|| Error::unavailable("cannot add a server while the cluster has no leader"))?;
            return Ok(Response::new(v1::JoinResponse { leader }));
        }
        join::admit(&self.membership, &joiner).await?;
        Ok(Response::new(v1::JoinResponse::default()))
    }
}
