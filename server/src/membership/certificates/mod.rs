//! This server's certificate, the cluster CA, and the enrollment of other members.
//!
//! Until the replicated state holds the CA, the server that created it keeps it in its data directory and sends it,
//! encrypted, to the servers that enroll with it. The first leader stores it in the state.

mod keys;
mod reconcile;
mod reload;
mod service;

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use pki::enroll_client::{self, Enrolled};
use pki::files::{self, PkiDir};
use pki::proof::{Secret, mac};
use pki::tls::{Acceptor, Credentials, Keys, Trust, TrustError};
use pki::{Ca, Identity, JoinToken, Member, PendingIdentity, ca, identity, purpose, seal};
use proto::key::ClusterKey;
use proto::time::Timestamp;
use proto::token::{self, TokenHash};
use proto::wire::v1::enrollment_server::EnrollmentServer;

pub use service::Service;

use server_core::state::{Authority, State};

use self::keys::KeyRing;
use crate::cluster::Cluster;
use crate::sync_arc::SyncArc;

/// The largest enrollment message. Four CA certificates and the encrypted CA key take 8 KiB.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug)]
pub struct Config {
    pub data_dir: PathBuf,
    pub own: Member,
    /// Host names and addresses to put in the certificate.
    pub hosts: Vec<String>,
    /// The valid cluster keys, newest first.
    pub keys: Vec<ClusterKey>,
}

/// Manages this server's certificate and the cluster CA. Cheap to clone.
#[derive(Clone)]
pub struct Certificates {
    shared: SyncArc<Shared>,
}

struct Shared {
    dir: PkiDir,
    own: Member,
    hosts: Vec<String>,
    keys: KeyRing,
    /// Hash of the initial admin token, derived from the oldest cluster key.
    first_token: Option<TokenHash>,
    credentials: Credentials,
    /// The CA stored in the data directory, until the state has it.
    local_ca: Mutex<Option<Arc<Ca>>>,
    /// Cache of the state's CA in decrypted form.
    decrypted_ca: Mutex<Option<(Arc<Authority>, Arc<Ca>)>>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Files(#[from] files::Error),
    #[error("cannot create a certificate: {0}")]
    Issue(ca::Error),
    #[error("cannot create a certificate: {0}")]
    Identity(identity::Error),
    /// Enrollment failed, or the CA cannot be decrypted.
    #[error(transparent)]
    Enroll(enroll_client::Error),
    #[error("cannot encrypt the cluster CA: {0}")]
    Seal(seal::Error),
    #[error("the cluster's CA cannot be used: {0}")]
    Trust(TrustError),
    /// The received CA is not among the certificates that its sender trusts.
    #[error("the server at {addr} sent a CA that it does not trust itself; try another server")]
    UntrustedCa { addr: String },
    #[error("this server has no certificate yet; try again in a moment")]
    NotReady,
}

impl Certificates {
    /// Loads the certificates from the data directory. Without one, the server uses a provisional certificate
    /// that peers verify with the cluster key.
    ///
    /// # Errors
    /// [`Error::Files`] if a file is unusable, or [`Error::Issue`] if the provisional certificate cannot be
    /// created.
    pub fn open(config: Config, now: Timestamp) -> Result<Self, Error> {
        let Config { data_dir, own, hosts, keys } = config;
        let dir = PkiDir::new(data_dir);
        let credentials = match (dir.member()?, dir.trust()?) {
            // Ignore a stored certificate that was issued for a different name.
            (Some(stored), Some(trust)) if stored.info().member == own => {
                Credentials::for_member(stored, trust)
            }
            _ => Credentials::provisional(&own, now).map_err(Error::Issue)?,
        };
        let shared = Shared {
            local_ca: Mutex::new(dir.authority()?.map(Arc::new)),
            dir,
            own,
            hosts,
            keys: KeyRing::new(&keys),
            first_token: keys.last().map(|key| token::hash(key.token().as_bytes())),
            credentials,
            decrypted_ca: Mutex::default(),
        };
        Ok(Self { shared: SyncArc::new(shared) })
    }

    #[must_use]
    pub fn credentials(&self) -> &Credentials {
        &self.shared.credentials
    }

    /// Returns the expiry time of this server's certificate, or of the operator's if that is earlier.
    #[must_use]
    pub fn certificate_expires_at(&self) -> Option<Timestamp> {
        let operator = self.credentials().operator_certificate().map(|it| it.expires_at());
        self.credentials().identity().map(|it| it.expires_at).into_iter().chain(operator).min()
    }

    /// Returns the secrets that authenticate servers before they have certificates.
    #[must_use]
    pub fn keys(&self) -> &Keys {
        &self.shared.keys.peer
    }

    /// Replaces the cluster keys, given newest first. Existing connections stay open.
    pub fn rekey(&self, keys: &[ClusterKey]) {
        self.shared.keys.replace(keys);
    }

    /// Returns the fingerprints of the valid keys, newest first.
    #[must_use]
    pub fn key_fingerprints(&self) -> Vec<u64> {
        self.shared.keys.current().iter().map(|key| key.fingerprint).collect()
    }

    /// Returns the hashes of the tokens derived from the valid keys.
    #[must_use]
    pub fn tokens(&self) -> Vec<TokenHash> {
        self.shared.keys.current().iter().map(|key| key.token).collect()
    }

    /// Returns the fingerprint of the key that encrypts the state's CA, or `None` if there is no CA or no key
    /// decrypts it.
    #[must_use]
    pub fn sealed_with(&self, state: &State) -> Option<u64> {
        let sealed_with = state.credentials.authority.as_ref()?.sealed_with;
        self.key_fingerprints().contains(&sealed_with).then_some(sealed_with)
    }

    /// Returns the state's CA, encrypted with the newest key.
    ///
    /// # Errors
    /// Fails if no valid key decrypts the CA, or with [`Error::Seal`] if encryption fails.
    pub fn reseal(&self, state: &State) -> Result<Authority, Error> {
        let trust = state.credentials.authority.as_ref().ok_or(Error::NotReady)?.trust.clone();
        Ok(Authority { trust, ..self.sealed(&*self.authority(state)?)? })
    }

    /// Returns the fingerprint of each valid key, and the secret with which it wraps the data key.
    #[must_use]
    pub fn wrapping_keys(&self) -> Vec<(u64, Secret)> {
        self.shared.keys.current().iter().map(|key| (key.fingerprint, key.wrapping)).collect()
    }

    /// Returns the secrets that encrypt the web UI's cookies, newest first.
    #[must_use]
    pub fn session_keys(&self) -> Vec<Secret> {
        self.shared.keys.current().iter().map(|key| key.session).collect()
    }

    /// Derives the join token that a request creates, so that a retry returns the same token. Returns `None`
    /// until the state has a CA.
    #[must_use]
    pub fn join_token(&self, state: &State, request: proto::ids::RequestId) -> Option<JoinToken> {
        self.derive_join_tokens(state, &format!("join token {request}")).pop()
    }

    /// Returns the join tokens for the agents on the servers' hosts, one for each valid key. The last one is from
    /// the oldest key, which all servers have during a rotation.
    fn server_join_tokens(&self, state: &State) -> Vec<JoinToken> {
        self.derive_join_tokens(state, "join token of the servers")
    }

    fn derive_join_tokens(&self, state: &State, label: &str) -> Vec<JoinToken> {
        let Some(authority) = &state.credentials.authority else { return Vec::new() };
        let derive = |secret: &Secret| JoinToken::new(&authority.trust, &mac(secret, label.as_bytes()));
        self.shared.keys.enroll_secrets().iter().map(derive).collect()
    }

    /// Returns the TLS acceptor for members, operators and peers that have only the cluster key.
    #[must_use]
    pub fn acceptor(&self) -> Acceptor {
        self.shared.credentials.acceptor_with_keys(self.keys().clone())
    }

    /// Returns the enrollment gRPC service. The service authorizes its own requests.
    #[must_use]
    pub fn service(&self, cluster: Cluster) -> EnrollmentServer<Service> {
        EnrollmentServer::new(Service { certificates: self.clone(), cluster })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Syncs the CA and the revocation list with the state, renews this server's certificate, and reloads
    /// the operator's. Runs until canceled.
    pub async fn run(self, cluster: Cluster) {
        let operator = self.credentials().operator_certificate();
        tokio::join!(reconcile::run(&self, &cluster), reload::run(operator));
    }

    /// Creates the cluster CA and this server's certificate, unless they exist. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if a certificate cannot be created or written.
    pub fn bootstrap_ca(&self, cluster: &str, now: Timestamp) -> Result<(), Error> {
        let ca = self.load_or_create_ca(cluster)?;
        if self.shared.credentials.is_enrolled() {
            return Ok(());
        }
        self.issue_own(&ca, &ca.certificate_pem(), now)
    }

    /// Obtains a certificate and the CA from the server at `addr`, unless this server is already enrolled.
    ///
    /// # Errors
    /// Fails if enrollment fails or the files cannot be written. The caller should retry.
    pub async fn enroll_at(&self, addr: &str) -> Result<(), Error> {
        let shared = &self.shared;
        if shared.credentials.is_enrolled() {
            return Ok(());
        }
        let (secrets, authority) = (shared.keys.enroll_secrets(), shared.keys.authority_secrets());
        let enrollment = enroll_client::enroll(addr, &secrets, &authority, &shared.own, &shared.hosts);
        let Enrolled { identity, trust, authority } = enrollment.await.map_err(Error::Enroll)?;
        if !trust.pem().contains(&authority.certificate_pem()) {
            return Err(Error::UntrustedCa { addr: addr.to_owned() });
        }
        shared.dir.save_authority(&authority)?;
        *shared.local_ca.lock() = Some(Arc::new(authority));
        self.install(&identity, trust)
    }

    /// Returns the local CA, creating it if necessary. A new CA is written to disk before it issues any
    /// certificate.
    fn load_or_create_ca(&self, cluster: &str) -> Result<Arc<Ca>, Error> {
        let mut local_ca = self.shared.local_ca.lock();
        if let Some(ca) = &*local_ca {
            return Ok(ca.clone());
        }
        let ca = Arc::new(Ca::create(cluster).map_err(Error::Issue)?);
        self.shared.dir.save_authority(&ca)?;
        *local_ca = Some(ca.clone());
        Ok(ca)
    }

    fn issue_own(&self, ca: &Ca, trust: &str, now: Timestamp) -> Result<(), Error> {
        let pending = PendingIdentity::new().map_err(Error::Identity)?;
        let issued = ca.issue(pending.request(), &self.shared.own, &self.shared.hosts, now);
        let own = pending.with_certificate(issued.map_err(Error::Issue)?).map_err(Error::Identity)?;
        self.install(&own, Trust::from_pem(trust).map_err(Error::Trust)?)
    }

    /// Stores and activates a certificate and the trusted CAs. After a crash between the two writes, the old
    /// trust file causes a new certificate to be issued.
    fn install(&self, own: &Identity, trust: Trust) -> Result<(), Error> {
        let Shared { dir, credentials, .. } = &*self.shared;
        dir.save_member(own)?;
        dir.save_trust(&trust)?;
        credentials.set_trust(trust);
        credentials.set_identity(own);
        Ok(())
    }

    /// Returns the state's CA, or the local CA if the state has none yet.
    fn authority(&self, state: &State) -> Result<Arc<Ca>, Error> {
        let Some(authority) = &state.credentials.authority else {
            return self.shared.local_ca.lock().clone().ok_or(Error::NotReady);
        };
        let mut opened = self.shared.decrypted_ca.lock();
        if let Some((_, ca)) = opened.as_ref().filter(|(of, _)| Arc::ptr_eq(of, authority)) {
            return Ok(ca.clone());
        }
        let ca = enroll_client::open_authority(&self.shared.keys.authority_secrets(), &authority.sealed)
            .map_err(Error::Enroll)?;
        let ca = Arc::new(ca);
        *opened = Some((authority.clone(), ca.clone()));
        Ok(ca)
    }

    fn sealed(&self, ca: &Ca) -> Result<Authority, Error> {
        // A server with certificates always has a cluster key.
        let keys = self.shared.keys.current();
        let key = keys.first().ok_or(Error::NotReady)?;
        let sealed = seal::seal(&key.authority, purpose::AUTHORITY, ca.secret_pem().as_bytes())
            .map_err(Error::Seal)?;
        Ok(Authority { sealed, sealed_with: key.fingerprint, trust: ca.certificate_pem() })
    }
}

#[cfg(test)]
mod tests;
