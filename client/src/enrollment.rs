//! Obtains the agent's certificate with the cluster key, stores it in the data directory, and renews it
//! before it expires.

use std::path::Path;
use std::sync::Arc;

use pki::enroll_client::{self, Enrolled};
use pki::files::{self, PkiDir};
use pki::proof::Secret;
use pki::renew::{self, Renewal};
use pki::tls::{Credentials, Trust};
use pki::{Identity, Member, purpose};
use proto::key::ClusterKey;
use proto::time::{Timestamp, now};
use tokio::sync::Mutex;

/// The agent's cluster credentials. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Membership {
    shared: Arc<Shared>,
}

struct Shared {
    dir: PkiDir,
    member: Member,
    secrets: Vec<Secret>,
    credentials: Credentials,
    /// Serializes enrollment, so that a second caller reuses the certificate that the first obtained.
    enroll_lock: Mutex<()>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("member", &self.member).finish_non_exhaustive()
    }
}

/// Returns whether the data directory holds a certificate, in which case the agent needs no key or token.
#[must_use]
pub fn has_enrolled(data_dir: &Path) -> bool {
    matches!(PkiDir::new(data_dir).member(), Ok(Some(_)))
}

/// An error that leaves the agent without a valid certificate.
#[derive(Debug, thiserror::Error)]
pub enum EnrollmentError {
    /// The certificate files cannot be read or written.
    #[error(transparent)]
    Files(files::Error),
    /// The server did not issue a certificate.
    #[error(transparent)]
    Request(enroll_client::Error),
    /// The certificate has expired, and the server did not replace it without the cluster key.
    #[error(
        "the agent's certificate expired on {at}, and the local time is {now}: check the clocks of this node and the servers; if they are right, start the agent once with --key-file"
    )]
    Expired { at: Timestamp, now: Timestamp, source: Box<enroll_client::Error> },
    /// A renewal would have shortened the validity.
    #[error("the server issued a certificate that expires on {0}, before the current one: check its clock")]
    Shorter(Timestamp),
    /// A new certificate is needed, but the cluster key is not available.
    #[error(
        "the agent's certificate {problem}, and enrolling again requires the cluster key: start the agent once with --key-file"
    )]
    NoKey {
        /// The problem with the current certificate.
        problem: &'static str,
    },
}

impl Membership {
    /// Loads the credentials from the data directory. The key is not needed once the agent has enrolled.
    ///
    /// Returns `None` if there is neither a key nor a certificate. The agent then connects without TLS.
    ///
    /// # Errors
    /// [`EnrollmentError::Files`] if the stored files cannot be read.
    pub fn open(
        data_dir: &Path,
        member: Member,
        key: Option<&ClusterKey>,
    ) -> Result<Option<Self>, EnrollmentError> {
        let dir = PkiDir::new(data_dir);
        let (identity, trust) =
            (dir.member().map_err(EnrollmentError::Files)?, dir.trust().map_err(EnrollmentError::Files)?);
        if key.is_none() && identity.is_none() {
            return Ok(None);
        }
        let credentials = match (identity, trust) {
            // A renamed agent must enroll again, because servers compare its name with its certificate.
            (Some(identity), Some(trust)) if identity.info().member == member => {
                Credentials::for_member(identity, trust)
            }
            _ => Credentials::for_client(Trust::empty()),
        };
        let secrets = key.map(|key| key.secret(purpose::ENROLL)).into_iter().collect();
        let shared = Shared { dir, member, secrets, credentials, enroll_lock: Mutex::default() };
        Ok(Some(Self { shared: Arc::new(shared) }))
    }

    /// Returns the agent's certificate and trusted CAs.
    #[must_use]
    pub fn credentials(&self) -> &Credentials {
        &self.shared.credentials
    }

    /// Enrolls with the server at `addr`, unless the agent already has a valid certificate.
    ///
    /// # Errors
    /// See [`EnrollmentError`].
    pub async fn ensure(&self, addr: &str) -> Result<(), EnrollmentError> {
        let shared = &self.shared;
        let _guard = shared.enroll_lock.lock().await;
        let problem = match self.renewal(now()) {
            Some(Renewal::Fresh(_) | Renewal::Due(_)) => return Ok(()),
            Some(Renewal::Expired(_)) if !self.has_key() => return self.renew_expired(addr).await,
            Some(Renewal::Expired(_)) => "has expired",
            None => "is missing or belongs to another node",
        };
        if shared.secrets.is_empty() {
            return Err(EnrollmentError::NoKey { problem });
        }
        self.enroll(addr).await
    }

    async fn renew_expired(&self, addr: &str) -> Result<(), EnrollmentError> {
        let dir = &self.shared.dir;
        let stored = dir.member().map_err(EnrollmentError::Files)?;
        let Some((expired, trust)) = stored.zip(dir.trust().map_err(EnrollmentError::Files)?) else {
            return Err(EnrollmentError::NoKey { problem: "is missing" });
        };
        let at = expired.info().expires_at;
        let (identity, trust) = enroll_client::renew_expired(addr, &expired, trust)
            .await
            .map_err(|source| EnrollmentError::Expired { at, now: now(), source: Box::new(source) })?;
        tracing::warn!(
            server = addr,
            "replaced an expired certificate; the clock of a member is or was wrong"
        );
        self.install_renewed(&identity, trust)
    }

    /// Installs a renewed certificate, unless a server whose clock is behind has dated it too early.
    fn install_renewed(&self, identity: &Identity, trust: Trust) -> Result<(), EnrollmentError> {
        let expires_at = identity.info().expires_at;
        if self.shared.credentials.identity().is_some_and(|current| expires_at < current.expires_at) {
            return Err(EnrollmentError::Shorter(expires_at));
        }
        self.install(identity, trust)
    }

    /// Enrolls again even though the certificate is valid. This is needed when the server has a different CA,
    /// for example because it replaces lost servers. The server is trusted because it has the cluster key.
    /// Whether the agent belongs to its cluster is checked at registration.
    ///
    /// # Errors
    /// See [`EnrollmentError`].
    pub async fn reenroll(&self, addr: &str) -> Result<(), EnrollmentError> {
        let _guard = self.shared.enroll_lock.lock().await;
        self.enroll(addr).await
    }

    /// Returns whether the cluster key is available for enrollment.
    #[must_use]
    pub fn has_key(&self) -> bool {
        !self.shared.secrets.is_empty()
    }

    async fn enroll(&self, addr: &str) -> Result<(), EnrollmentError> {
        let shared = &self.shared;
        let enrolled = enroll_client::enroll(addr, &shared.secrets, &[], &shared.member, &[]).await;
        let Enrolled { identity, trust, .. } = enrolled.map_err(EnrollmentError::Request)?;
        tracing::info!(server = addr, "enrolled and received a certificate");
        self.install(&identity, trust)
    }

    /// Renews the certificate before it expires, until the future is dropped. An expired certificate is
    /// replaced on the next connection attempt.
    pub async fn run(self, servers: impl Fn() -> Vec<String>) {
        loop {
            let wait = match self.renewal(now()) {
                Some(Renewal::Due(retry_delay)) => {
                    self.renew(&servers()).await;
                    retry_delay
                }
                Some(Renewal::Fresh(wait) | Renewal::Expired(wait)) => wait,
                None => pki::renew::MIN_RETRY_DELAY,
            };
            tokio::time::sleep(wait).await;
        }
    }

    /// Tries each server in order until one renews the certificate.
    async fn renew(&self, servers: &[String]) {
        for server in servers {
            let renewed = enroll_client::renew(server, &self.shared.credentials)
                .await
                .map_err(EnrollmentError::Request);
            match renewed.and_then(|(identity, trust)| self.install_renewed(&identity, trust)) {
                Ok(()) => {
                    tracing::info!(server, "agent certificate renewed");
                    return;
                }
                Err(error) => {
                    tracing::warn!(server, %error, "cannot renew the agent certificate; will retry")
                }
            }
        }
    }

    fn install(&self, identity: &Identity, trust: Trust) -> Result<(), EnrollmentError> {
        let Shared { dir, credentials, .. } = &*self.shared;
        dir.save_member(identity).map_err(EnrollmentError::Files)?;
        dir.save_trust(&trust).map_err(EnrollmentError::Files)?;
        credentials.set_trust(trust);
        credentials.set_identity(identity);
        Ok(())
    }

    /// Returns the renewal state of the certificate, or `None` if there is no certificate.
    fn renewal(&self, now: Timestamp) -> Option<Renewal> {
        let Shared { credentials, member, .. } = &*self.shared;
        let identity = credentials.identity().filter(|_| credentials.is_enrolled())?;
        Some(renew::decide(&identity, now, member.id))
    }
}
