//! Compares the cluster key with that of the other servers. Servers with different keys would wait for each other forever.

use std::path::Path;
use std::time::Duration;

use pki::enroll::ProofError;
use pki::tls::{KeyConnector, Keys, explain};
use proto::error::Error;
use proto::key::ClusterKey;

use crate::install::Setup;

const TIMEOUT: Duration = Duration::from_secs(2);

/// The answers of the other servers. A server that is not running yet gives none.
#[derive(Default)]
pub(super) struct Answers {
    pub(super) has_match: bool,
    mismatches: Vec<String>,
}

/// Tries the key in `file` on each other server.
pub(super) async fn compare(file: &Path, setup: &Setup) -> Result<Answers, Error> {
    let keys = ClusterKey::read_all(file).map_err(|error| Error::refused(error.to_string()))?;
    let secrets = keys.iter().map(|key| key.secret(pki::purpose::PEER)).collect();
    let connector = KeyConnector::new(Keys::new(secrets));

    let peers = &setup.servers_from_here()[1..];
    let attempts = peers.iter().map(|peer| tokio::time::timeout(TIMEOUT, connector.dial(peer)));
    let results = futures::future::join_all(attempts).await;

    let wrong_key = Some(ProofError::WrongKey.to_string());
    let mut answers = Answers::default();
    for (peer, result) in peers.iter().zip(results) {
        match result {
            Ok(Ok(_)) => answers.has_match = true,
            Ok(Err(error)) if explain(&error) == wrong_key => answers.mismatches.push(peer.clone()),
            _ => {}
        }
    }
    Ok(answers)
}

impl Answers {
    /// # Errors
    /// `Kind::Refused` if a server has another key than the one in `file`.
    pub(super) fn reject_mismatch(&self, file: &Path) -> Result<(), Error> {
        if self.mismatches.is_empty() {
            return Ok(());
        }

        let (file, peers) = (file.display(), self.mismatches.join(" and "));
        let hint = format!(
            "all servers need the same key file; if a new host was set up with the wrong one, run `minijob down --purge` \
             there, remove {}, and run `minijob up` again",
            Setup::key_file()
        );
        Err(Error::refused(format!("cluster key mismatch: {file} is not the key of {peers}")).hint(hint))
    }
}
