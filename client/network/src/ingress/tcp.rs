//! Serves the connections to a TCP route. Each counts like one request, in the limits and in the traffic.

use std::net::IpAddr;

use hyper::StatusCode;
use proto::model::Route;
use tokio::net::TcpStream;

use super::Ingress;
use super::access_log::Entry;
use super::body::Permits;
use super::outcome::{Delivery, Outcome};
use super::routes::ActiveRoute;
use crate::peers::Order;
use crate::proxy::Upstream;

impl Ingress {
    /// Forwards a connection until it ends. A connection that is refused, or finds no copy, is reset.
    pub(super) async fn serve_tcp(&self, mut socket: TcpStream, client: IpAddr, port: u16) {
        let routes = self.routes.load_full();
        let name = Route::new_tcp(port).name();
        let Some(route) = routes.get(&name) else { return };

        let entry = routes.config.access_log.then(|| Entry::of_connection(client, name));
        let mut outcome = Outcome::new(self, entry);
        outcome.route = Some(route);

        let opened = self.open(route, client, &mut outcome).await;
        outcome.status = Some(opened.as_ref().map_or_else(|status| *status, |_| StatusCode::OK));
        // The connection may last for months, and must not keep this configuration in memory.
        drop(outcome);
        drop(routes);

        if let Ok((upstream, _permits)) = opened {
            upstream.relay(&mut socket).await;
        }
    }

    async fn open(
        &self,
        route: &ActiveRoute,
        client: IpAddr,
        outcome: &mut Outcome<'_>,
    ) -> Result<(Upstream, Permits), StatusCode> {
        let permits = self.admit(route, client)?;
        let target =
            route.target.as_ref().filter(|_| !route.is_stopped).ok_or(StatusCode::SERVICE_UNAVAILABLE)?;

        let order = Order { turn: self.proxy.peers().next_turn(target), ..Order::default() };
        let connect = || self.proxy.connect_route(target, &route.ports, &order);
        let upstream = self.backends.wait_for_copy(route, outcome, connect).await?;

        outcome.delivery = Some(Delivery::to(upstream.alloc));
        Ok((upstream, permits))
    }
}
