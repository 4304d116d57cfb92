//! Shows the status of the cluster keys and replaces the admin token.

use proto::error::{Error, Kind as ErrorKind};
use proto::ids::RequestId;
use proto::view::{KeyHolder, KeyStatus, WriteResult};
use server_core::state::{Kind, OperatorToken};

use super::jobs::write_result;
use super::{Caller, Capability};
use crate::cluster::Cluster;
use crate::membership::Membership;

/// Queries all servers for their cluster keys, and reports which key encrypts the cluster's CA.
///
/// # Errors
/// `forbidden`, or `refused` if this server has no cluster key.
pub async fn key_status(
    cluster: &Cluster,
    membership: Option<&Membership>,
    caller: &Caller,
) -> Result<KeyStatus, Error> {
    caller.require(Capability::Admin)?;
    let membership = membership.ok_or_else(|| Error::new(ErrorKind::Refused, "this cluster has no key"))?;
    let fingerprint = |fingerprint: &u64| format!("{fingerprint:016x}");
    let holder = |(name, keys): (String, Option<Vec<u64>>)| KeyHolder {
        name,
        reachable: keys.is_some(),
        keys: keys.iter().flatten().map(fingerprint).collect(),
    };
    let mut servers: Vec<_> = membership.all_key_fingerprints().await.into_iter().map(holder).collect();
    servers.sort_by(|one, other| one.name.cmp(&other.name));
    let sealed_with = membership.sealed_with(&cluster.snapshot()).as_ref().map(fingerprint);
    Ok(KeyStatus { sealed_with, servers })
}

/// Replaces the admin token, given the hash of the new one. The previous token and the initial token stop
/// working. Setting the same hash again changes nothing.
///
/// # Errors
/// `forbidden`, `invalid` if `hash` is not 32 bytes long, `refused` if the cluster has no key, or an error of
/// [`Cluster::write`].
pub async fn set_operator_token(
    cluster: &Cluster,
    has_key: bool,
    caller: &Caller,
    request: RequestId,
    hash: &[u8],
) -> Result<WriteResult, Error> {
    caller.require(Capability::Admin)?;
    if !has_key {
        let error = Error::new(
            ErrorKind::Refused,
            "cannot rotate the token: a server without a cluster key reads it from the file `token` in its data directory",
        );
        return Err(error
            .hint("stop the server, delete that file, and start the server again to generate a new token"));
    }
    let bad_length =
        |_| Error::new(ErrorKind::Invalid, format!("the hash must have 32 bytes, but has {}", hash.len()));
    let token = OperatorToken { hash: hash.try_into().map_err(bad_length)?, initial: false };
    write_result(cluster.write(caller, request, Kind::PutOperatorToken(token)).await?)
}
