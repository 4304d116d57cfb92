//! Converts peer status to and from the messages of `peer.proto`.

use crate::membership::PEERS_MAX;
use pki::tls::KEYS_MAX;
use proto::error::{Error, Kind};
use proto::time::Timestamp;
use proto::wire::v1;
use server_core::membership::bootstrap::{PeerInfo, RecordIntent, Server};

pub(super) fn info_to_wire(info: &PeerInfo) -> v1::PeerInfo {
    v1::PeerInfo {
        wire: info.wire,
        min_wire: info.min_wire,
        state: info.state,
        disk: info.disk,
        version: info.version.clone(),
        server: Some(server_to_wire(&info.server)),
        cluster: info.cluster,
        replaces: info.replaces.clone(),
        formed: info.formed,
        expect: info.expect,
        reachable: info.visible_peers.iter().copied().collect(),
        intent: info.intent.as_ref().map(intent_to_wire),
        applied: info.applied,
        keys: info.keys.clone(),
        free_disk_bytes: info.free_disk,
        certificate_expires_at_ms: info.certificate_expires_at.map_or(0, |at| at.0),
        wall_ms: info.wall.0,
    }
}

pub(super) fn info_from_wire(info: v1::PeerInfo) -> Result<PeerInfo, Error> {
    let bad = || Error::new(Kind::Invalid, "invalid peer status message");
    if info.reachable.len() > PEERS_MAX || info.keys.len() > KEYS_MAX {
        return Err(bad());
    }
    Ok(PeerInfo {
        server: server_from_wire(info.server.ok_or_else(bad)?).ok_or_else(bad)?,
        wire: info.wire,
        min_wire: info.min_wire,
        state: info.state,
        disk: info.disk,
        version: info.version,
        cluster: info.cluster,
        formed: info.formed,
        expect: info.expect,
        replaces: info.replaces,
        visible_peers: info.reachable.into_iter().collect(),
        intent: match info.intent {
            Some(intent) => Some(intent_from_wire(intent).ok_or_else(bad)?),
            None => None,
        },
        applied: info.applied,
        keys: info.keys,
        free_disk: info.free_disk_bytes,
        certificate_expires_at: Some(Timestamp(info.certificate_expires_at_ms)).filter(|at| at.0 > 0),
        wall: Timestamp(info.wall_ms),
    })
}

pub(super) fn intent_to_wire(intent: &RecordIntent) -> v1::BootstrapIntent {
    use v1::bootstrap_intent::Kind;
    let kind = match intent {
        RecordIntent::Form(servers) => {
            Kind::Bootstrap(v1::PeerServers { servers: servers.iter().map(server_to_wire).collect() })
        }
        RecordIntent::Join(cluster) => Kind::Join(*cluster),
    };
    v1::BootstrapIntent { kind: Some(kind) }
}

/// Returns `None` if the intent is invalid or of a kind that this version does not know.
pub(super) fn intent_from_wire(intent: v1::BootstrapIntent) -> Option<RecordIntent> {
    use v1::bootstrap_intent::Kind;
    Some(match intent.kind? {
        Kind::Bootstrap(set) if set.servers.len() <= PEERS_MAX => {
            RecordIntent::Form(set.servers.into_iter().map(server_from_wire).collect::<Option<_>>()?)
        }
        Kind::Bootstrap(_) => return None,
        Kind::Join(cluster) => RecordIntent::Join(cluster),
    })
}

fn server_to_wire(server: &Server) -> v1::PeerServer {
    v1::PeerServer { id: server.id, name: server.name.clone(), address: server.addr.clone() }
}

fn server_from_wire(server: v1::PeerServer) -> Option<Server> {
    let is_complete = server.id != 0 && !server.name.is_empty() && !server.address.is_empty();
    is_complete.then_some(Server { id: server.id, addr: server.address, name: server.name })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(id: u64) -> Server {
        Server { id, addr: format!("10.0.0.{id}:4650"), name: format!("s{id}") }
    }

    #[test]
    fn peer_info_round_trips() {
        for intent in
            [None, Some(RecordIntent::Join(7)), Some(RecordIntent::Form(vec![server(1), server(2)]))]
        {
            let info = PeerInfo {
                server: server(1),
                wire: 3,
                min_wire: 2,
                state: 4,
                disk: 6,
                version: "1.2".into(),
                cluster: 5,
                replaces: vec![4],
                formed: true,
                expect: 3,
                visible_peers: [1, 2].into(),
                intent,
                applied: 9,
                keys: vec![7, 8],
                free_disk: Some(1 << 30),
                certificate_expires_at: Some(Timestamp(5)),
                wall: Timestamp(6),
            };
            assert_eq!(info_from_wire(info_to_wire(&info)).unwrap(), info);
        }
    }

    #[test]
    fn unknown_intent_is_an_error() {
        let unknown = v1::BootstrapIntent { kind: None };
        assert_eq!(intent_from_wire(unknown.clone()), None);
        let mut info = v1::PeerInfo { server: Some(server_to_wire(&server(1))), ..Default::default() };
        assert!(info_from_wire(info.clone()).is_ok());
        info.intent = Some(unknown);
        assert!(info_from_wire(info).is_err());
        assert!(info_from_wire(v1::PeerInfo::default()).is_err(), "a status without a server is invalid");
    }
}
