//! Shows the status of the cluster keys and replaces the admin token.

use proto::api::cluster::GetKeys;
use proto::api::tokens::SetOperatorToken;
use proto::error::Error;
use proto::view::{KeyHolder, KeyStatus, WriteResult};
use server_core::state::{Kind, OperatorToken};

use super::{Call, Handler};

/// Queries all servers for their cluster keys, and reports which key encrypts the cluster's CA.
///
/// # Errors
/// `refused` if this server has no cluster key.
impl Handler for GetKeys {
    async fn handle(self, Call { context, cluster, .. }: Call<'_>) -> Result<KeyStatus, Error> {
        let membership = context.membership.as_ref();
        let membership = membership.ok_or_else(|| Error::refused("this cluster has no key"))?;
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
}

/// Replaces the admin token, given the hash of the new one. The previous token and the initial token stop
/// working. Setting the same hash again changes nothing.
///
/// # Errors
/// `refused` if the cluster has no key.
impl Handler for SetOperatorToken {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        if call.context.membership.is_none() {
            let message = "cannot rotate the token: a server without a cluster key reads it from the file `token` in its data directory";
            let hint =
                "stop the server, delete that file, and start the server again to generate a new token";
            return Err(Error::refused(message).hint(hint));
        }
        let token = OperatorToken { hash: self.hash, initial: false };
        call.write(Kind::PutOperatorToken(token)).await
    }
}
