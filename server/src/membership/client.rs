//! gRPC clients of the `Peer` service, one per address.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::error::Error;
use proto::wire::v1;
use proto::wire::v1::peer_client::PeerClient;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::membership::PEERS_MAX;
use crate::membership::fitness::CONNECT_TIMEOUT;
use crate::raft::{Dial, Purpose};

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for the probed server to connect, and one slow round trip.
const PROBE_TIMEOUT: Duration = CONNECT_TIMEOUT.saturating_add(Duration::from_millis(400));

/// Time for the leader to make two membership changes.
const JOIN_TIMEOUT: Duration = Duration::from_secs(25);

type Client = PeerClient<Channel>;

#[derive(Debug)]
pub(super) struct PeerClients {
    dial: Arc<dyn Dial>,
    clients: Mutex<BTreeMap<String, Client>>,
}

impl PeerClients {
    pub(super) fn new(dial: Arc<dyn Dial>) -> Self {
        Self { dial, clients: Mutex::default() }
    }

    pub(super) async fn peer_info(&self, addr: &str, own: v1::PeerInfo) -> Result<v1::PeerInfo, Error> {
        let mut client = self.client(addr)?;
        response(addr, timeout(STATUS_TIMEOUT, client.status(own)).await)
    }

    pub(super) async fn join(&self, addr: &str, own: v1::PeerInfo) -> Result<v1::JoinResponse, Error> {
        let mut client = self.client(addr)?;
        response(addr, timeout(JOIN_TIMEOUT, client.join(v1::JoinRequest { from: Some(own) })).await)
    }

    pub(super) async fn probe(
        &self,
        addr: &str,
        request: v1::ProbeRequest,
    ) -> Result<v1::ProbeResponse, Error> {
        let mut client = self.client(addr)?;
        response(addr, timeout(PROBE_TIMEOUT, client.probe(request)).await)
    }

    fn client(&self, addr: &str) -> Result<Client, Error> {
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(addr) {
            return Ok(client.clone());
        }
        let channel = self.dial.dial(addr, Purpose::Calls);
        let channel = channel.map_err(|error| Error::invalid(error.to_string()))?;
        let client = PeerClient::new(channel);
        if clients.len() >= PEERS_MAX {
            // Evict stale addresses. Clients for live peers are recreated on their next call.
            clients.clear();
        }
        clients.insert(addr.to_owned(), client.clone());
        Ok(client)
    }
}

type TimedResponse<T> = Result<Result<tonic::Response<T>, tonic::Status>, tokio::time::error::Elapsed>;

fn response<T>(addr: &str, response: TimedResponse<T>) -> Result<T, Error> {
    match response {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(Error::from(&status)),
        Err(_) => Err(Error::unavailable(format!("request to the server at {addr} timed out"))),
    }
}
