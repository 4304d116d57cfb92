//! Generates the commands for credentials, secrets and restores.

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proto::ids::ClusterEpoch;
use proto::time::Timestamp;

use super::commands::{key, millis};
use crate::state::{Authority, Kind, OperatorToken, Revocation};

pub(super) fn kind() -> impl Strategy<Value = Kind> {
    prop_oneof![
        (vec(any::<u8>(), 0..5), "\\PC{0,9}").prop_map(|(sealed, trust)| Kind::PutAuthority(Authority {
            sealed_with: sealed.len() as u64,
            sealed,
            trust
        })),
        (any::<u64>(), option::of(("\\PC{0,9}", any::<u64>()))).prop_map(|(id, revoked)| {
            Kind::RevokeMember {
                id,
                revoked: revoked.map(|(name, until)| Revocation {
                    role: "agent".into(),
                    name,
                    until: Timestamp(until),
                }),
            }
        }),
        (any::<[u8; 32]>(), any::<bool>())
            .prop_map(|(hash, initial)| Kind::PutOperatorToken(OperatorToken { hash, initial })),
        (any::<[u8; 32]>(), option::of(millis())).prop_map(|(hash, ttl)| {
            let (role, scopes) = (proto::model::access::Role::Viewer, vec!["a/b*".parse().expect("a scope")]);
            let spec = crate::state::TokenSpec { name: "ci".into(), role, scopes, ttl };
            match ttl.filter(|_| hash[0] < 128) {
                Some(grace) => Kind::RotateToken { hash, spec, grace },
                None => Kind::CreateToken { hash, spec },
            }
        }),
        "[a-z]{1,5}".prop_map(|name| Kind::RevokeToken { name }),
        (0u64..3, 0u64..9, vec(any::<u8>(), 0..9)).prop_map(|(upload, offset, data)| Kind::RestoreChunk {
            upload,
            offset,
            data: data.into()
        }),
        (0u64..3, 0u64..9, any::<u64>(), any::<bool>()).prop_map(|(upload, bytes, cluster_epoch, force)| {
            Kind::Restore {
                upload,
                bytes,
                cluster_epoch: ClusterEpoch(cluster_epoch),
                force,
                secrets: Default::default(),
            }
        }),
        (key(), 0u8..4, any::<bool>()).prop_map(|(id, byte, no_rollback)| {
            use crate::state::secrets::{DataKey, SealedValue};
            let (sealed, digest) = (bytes::Bytes::from(vec![byte]), [byte; 32]);
            match byte {
                0 => Kind::PutDataKey {
                    key: DataKey { id: 1, wrapped_by: 2, wrapped: sealed },
                    replaces: None,
                },
                1 => Kind::RemoveSecret { id },
                _ => Kind::PutSecrets {
                    values: vec![(id, SealedValue { key_id: 1, digest, sealed })],
                    no_rollback,
                },
            }
        }),
        (1u64..9)
            .prop_map(|epoch| Kind::Recover { cluster_epoch: ClusterEpoch(epoch), survivor: "s1".into() }),
    ]
}
