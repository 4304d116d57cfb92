//! TLS client for third-party servers: Consul, etcd and health check targets.
//!
//! Unlike cluster TLS, it verifies host names, trusts the system's CAs and allows TLS 1.2.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::PROVIDER;
use super::connect::Anybody;
use crate::tls::HANDSHAKE_WITHIN;

/// Where Debian and Red Hat keep the CAs that a machine believes.
const OF_MACHINE: [&str; 2] = ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

/// Whom to believe, and what to show.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Files {
    /// CAs (PEM); none: those of the machine.
    pub ca: Option<PathBuf>,
    /// Our own certificate and its key (PEM); none: nothing is shown.
    pub own: Option<(PathBuf, PathBuf)>,
    /// The name that the certificate must have; none: that of the address.
    pub name: Option<String>,
}

/// Connects to others. Clones are the same.
#[derive(Clone)]
pub struct ExternalTls {
    config: Arc<ClientConfig>,
    name: Option<String>,
}

impl ExternalTls {
    /// Reads the files, as they are now.
    ///
    /// # Errors
    /// With the file that cannot be used.
    pub fn open(files: &Files) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        let ca =
            files.ca.clone().or_else(|| OF_MACHINE.iter().map(PathBuf::from).find(|path| path.is_file()));
        let ca =
            ca.ok_or_else(|| io::Error::other("this machine believes no CA: name one with `ca_file`"))?;
        let (added, _) = roots.add_parsable_certificates(certificates(&ca)?);
        if added == 0 {
            return Err(io::Error::other(format!("{} holds no certificate", ca.display())));
        }
        let config =
            ClientConfig::builder_with_provider(PROVIDER.clone()).with_protocol_versions(&[&TLS13, &TLS12]);
        let config = config.map_err(io::Error::other)?.with_root_certificates(roots);
        let config = match &files.own {
            None => config.with_no_client_auth(),
            Some((certificate, key)) => {
                let bad = |error| io::Error::other(format!("{} cannot be used: {error}", key.display()));
                let key = PrivateKeyDer::from_pem_file(key).map_err(|error| bad(error.to_string()))?;
                let own = config.with_client_auth_cert(certificates(certificate)?, key);
                own.map_err(|error| bad(error.to_string()))?
            }
        };
        Ok(Self { config: Arc::new(config), name: files.name.clone() })
    }

    /// Believes the CAs of the machine and those of this text (PEM), for a library that speaks TLS by itself.
    ///
    /// # Errors
    /// When the text holds no certificate, or nobody is believed.
    pub fn config(ca: Option<&str>) -> io::Result<ClientConfig> {
        let mut roots = RootCertStore::empty();
        if let Some(machine) = OF_MACHINE.iter().map(Path::new).find(|path| path.is_file()) {
            roots.add_parsable_certificates(certificates(machine)?);
        }
        if let Some(ca) = ca {
            let own = CertificateDer::pem_slice_iter(ca.as_bytes()).collect::<Result<Vec<_>, _>>();
            if roots.add_parsable_certificates(own.map_err(io::Error::other)?).0 == 0 {
                return Err(io::Error::other("what is given as a CA holds no certificate"));
            }
        }
        let config =
            ClientConfig::builder_with_provider(PROVIDER.clone()).with_protocol_versions(&[&TLS13, &TLS12]);
        Ok(config.map_err(io::Error::other)?.with_root_certificates(roots).with_no_client_auth())
    }

    /// Believes whoever answers: for who is asked on the machine where it runs, whatever its certificate is for.
    ///
    /// # Errors
    /// Never with the provider that is built in.
    pub fn insecure_skip_verify() -> io::Result<Self> {
        let config =
            ClientConfig::builder_with_provider(PROVIDER.clone()).with_protocol_versions(&[&TLS13, &TLS12]);
        let config = config.map_err(io::Error::other)?;
        let config =
            config.dangerous().with_custom_certificate_verifier(Arc::new(Anybody)).with_no_client_auth();
        Ok(Self { config: Arc::new(config), name: None })
    }

    /// Shakes hands with `host`, a name or an address, within `HANDSHAKE_WITHIN`.
    ///
    /// # Errors
    /// When it is not who is meant, or does not speak TLS.
    pub async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let name = self.name.as_deref().unwrap_or(host).trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let shaken = TlsConnector::from(self.config.clone()).connect(name, stream);
        timeout(HANDSHAKE_WITHIN, shaken).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }
}

fn certificates(file: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let bad = |error: String| io::Error::other(format!("{} cannot be used: {error}", file.display()));
    let all = CertificateDer::pem_file_iter(file).map_err(|error| bad(error.to_string()))?;
    all.collect::<Result<_, _>>().map_err(|error| bad(error.to_string()))
}
