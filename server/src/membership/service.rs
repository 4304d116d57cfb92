//! The `Peer` gRPC service: status exchange and join requests.

use proto::error::{Error, Kind};
use proto::wire::v1;
use tonic::{Request, Response, Status};

use super::{Membership, join, joined, wire};

/// The service.
pub struct Service {
    membership: Membership,
}

impl Service {
    pub(super) fn new(membership: Membership) -> Self {
        Self { membership }
    }
}

#[tonic::async_trait]
impl v1::peer_server::Peer for Service {
    async fn greet(&self, request: Request<v1::PeerGreeting>) -> Result<Response<v1::PeerGreeting>, Status> {
        let greeting = wire::greeting_from_wire(request.into_inner())?;
        let is_stranger = greeting.server.id != self.membership.shared.config.own.id;
        if is_stranger {
            self.membership.hear(greeting);
        }
        Ok(Response::new(wire::greeting_to_wire(&self.membership.greeting())))
    }

    async fn join(&self, request: Request<v1::PeerJoin>) -> Result<Response<v1::PeerJoined>, Status> {
        let from = request.into_inner().from;
        let from = from.ok_or_else(|| Error::new(Kind::Invalid, "nobody asks to join"))?;
        let asks = wire::greeting_from_wire(from)?;
        let leadership = self.membership.shared.cluster.leadership().borrow().clone();
        if !leadership.leading {
            let leader = leadership.leader.ok_or_else(|| {
                Error::new(Kind::Unavailable, "no server leads at the moment, so none can be added")
            })?;
            return Ok(Response::new(v1::PeerJoined { leader }));
        }
        join::admit(&self.membership, &asks).await?;
        Ok(Response::new(joined()))
    }
}
