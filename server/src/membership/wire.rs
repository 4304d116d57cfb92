//! Converts peer status to and from the messages of `peer.proto`.

use crate::membership::PEERS_MAX;
use pki::tls::KEYS_MAX;
use proto::encoding::{decode, encode};
use proto::error::Error;
use proto::wire::v1;
use server_core::membership::bootstrap::{PeerInfo, RecordIntent, Server};

pub(super) fn info_to_wire(info: &PeerInfo) -> v1::PeerInfo {
    v1::PeerInfo { msgpack: encode(info).into() }
}

pub(super) fn info_from_wire(info: v1::PeerInfo) -> Result<PeerInfo, Error> {
    let info = decode(&info.msgpack).ok().filter(is_valid);
    info.ok_or_else(|| Error::invalid("invalid peer status message"))
}

fn is_valid(info: &PeerInfo) -> bool {
    let is_complete = |server: &Server| server.id != 0 && !server.name.is_empty() && !server.addr.is_empty();
    let founders = match &info.intent {
        Some(RecordIntent::Form(servers)) => servers.as_slice(),
        Some(RecordIntent::Join(_)) | None => &[],
    };
    info.visible_peers.len().max(founders.len()) <= PEERS_MAX
        && info.keys.len() <= KEYS_MAX
        && founders.iter().chain([&info.server]).all(is_complete)
}

#[cfg(test)]
mod tests {
    use proto::time::Timestamp;

    use super::*;

    fn server(id: u64) -> Server {
        Server { id, addr: format!("10.0.0.{id}:4650"), name: format!("s{id}") }
    }

    fn info(intent: Option<RecordIntent>) -> PeerInfo {
        PeerInfo {
            server: server(1),
            wire: 3,
            min_wire: 2,
            state: 4,
            cluster_version: 3,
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
            data_dir: None,
            snapshot_failure: None,
            state_digest: None,
            certificate_expires_at: Some(Timestamp(5)),
            wall: Timestamp(6),
        }
    }

    #[test]
    fn peer_info_round_trips() {
        for intent in
            [None, Some(RecordIntent::Join(7)), Some(RecordIntent::Form(vec![server(1), server(2)]))]
        {
            let info = info(intent);
            assert_eq!(info_from_wire(info_to_wire(&info)).unwrap(), info);
        }
    }

    #[test]
    fn unknown_intent_and_invalid_servers_are_errors() {
        let mut unknown = encode(&info(Some(RecordIntent::Join(7))));
        let variant = unknown.windows(4).position(|name| name == b"Join").unwrap();
        unknown[variant] = b'C';
        assert!(info_from_wire(v1::PeerInfo { msgpack: unknown.into() }).is_err());
        assert!(info_from_wire(v1::PeerInfo::default()).is_err(), "a status without a server is invalid");
        for founders in [vec![server(0)], vec![server(1); PEERS_MAX + 1]] {
            assert!(info_from_wire(info_to_wire(&info(Some(RecordIntent::Form(founders))))).is_err());
        }
    }
}
