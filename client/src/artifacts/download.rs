//! One attempt to download an artifact. Runs in the helper process.

use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use pki::tls::ExternalTls;
use reqwest::header::{HeaderValue, LOCATION};
use reqwest::{Client, Response, Url, redirect};
use ring::digest::{Context, SHA256};

use super::output::{Output, hex};
use super::{Failure, FailureKind, TaskNetwork};

/// Maximum time to connect, and to wait for more data.
const STALL: Duration = Duration::from_secs(30);
/// An attempt ends if it needs longer than [`STALL`] for this many bytes.
const MIN_BYTES: usize = 30 << 10;
const MAX_REDIRECTS: usize = 10;

pub(super) struct Download {
    pub url: String,
    pub headers: Vec<(String, String)>,
    pub network: TaskNetwork,
    /// PEM certificates to trust in addition to the system's.
    pub ca: Option<String>,
}

impl Download {
    /// Writes the response to `file`, and syncs it if the checksum matches.
    pub(super) async fn save(self, file: &File, sha256: &str, mut output: Output<'_>) -> Result<(), Failure> {
        let mut response = self.follow_redirects().await?;
        output.announce(file, response.content_length().unwrap_or(0))?;
        let (mut digest, mut rate) = (Context::new(&SHA256), Rate { since: Instant::now(), bytes: 0 });
        while let Some(chunk) = response.chunk().await.map_err(describe)? {
            rate.check(chunk.len(), Instant::now())?;
            digest.update(&chunk);
            output.write(file, &chunk)?;
        }
        let found = hex(digest.finish());
        if found != sha256 {
            return Err(FailureKind::Job
                .with(format!("wrong checksum: the download has sha256 {found}, not {sha256}")));
        }
        Ok(file.sync_all()?)
    }

    async fn follow_redirects(&self) -> Result<Response, Failure> {
        let mut url =
            Url::parse(&self.url).map_err(|error| FailureKind::Job.with(format!("invalid URL: {error}")))?;
        let (origin, mut headers) = (url.origin(), self.headers.as_slice());
        for _ in 0..=MAX_REDIRECTS {
            if url.origin() != origin {
                headers = &[];
            }
            let response = self.get(&url, headers).await?;
            let (status, location) = (response.status(), response.headers().get(LOCATION));
            url = match (status.as_u16(), location.and_then(|value| value.to_str().ok())) {
                (200..=299, _) => return Ok(response),
                (301..=303 | 307 | 308, Some(location)) => redirect_target(&url, location)?,
                (code, _) => {
                    let is_transient = matches!(code, 408 | 429 | 500..);
                    let cause = if is_transient { FailureKind::Transient } else { FailureKind::Job };
                    let host = url.host_str().unwrap_or_default();
                    return Err(cause.with(format!("{host} responded with {status}")));
                }
            };
        }
        Err(FailureKind::Job.with(format!("more than {MAX_REDIRECTS} redirects")))
    }

    async fn get(&self, url: &Url, headers: &[(String, String)]) -> Result<Response, Failure> {
        let mut client = Client::builder()
            .tls_backend_preconfigured(ExternalTls::config(self.ca.as_deref())?)
            .connect_timeout(STALL)
            .read_timeout(STALL)
            .user_agent("minijob")
            .redirect(redirect::Policy::none());
        let (host, mut lookup_failure) = (url.host_str().unwrap_or_default(), None);
        if self.network != TaskNetwork::Node {
            // A proxy may be able to resolve a name that the node cannot.
            let addresses: Vec<SocketAddr> = url.socket_addrs(|| None).unwrap_or_else(|error| {
                lookup_failure = Some(FailureKind::Transient.with(format!("cannot resolve {host}: {error}")));
                Vec::new()
            });
            if let Some(ip) = addresses.iter().map(SocketAddr::ip).find(|ip| is_local(*ip)) {
                return Err(FailureKind::Job.with(format!(
                    "{ip} is a loopback or link-local address, and the task does not use the node's network; use another address of the server"
                )));
            }
            if self.network == TaskNetwork::None
                && let Some(ip) = find_own(&addresses)?
            {
                return Err(FailureKind::Job.with(format!(
                    "{ip} is an address of the node, and the task has no network; serve the file from another machine"
                )));
            }
            // A second lookup could have a different result.
            client = client.resolve_to_addrs(host, &addresses);
        }
        let mut request = client.build().map_err(describe)?.get(url.clone());
        for (name, value) in headers {
            let invalid =
                |_| FailureKind::Job.with(format!("the header `{name}` contains a control character"));
            request = request.header(name, HeaderValue::from_bytes(value.as_bytes()).map_err(invalid)?);
        }
        request.send().await.map_err(|error| lookup_failure.unwrap_or_else(|| describe(error)))
    }
}

/// The bytes that have arrived since the download last reached [`MIN_BYTES`].
pub(super) struct Rate {
    pub since: Instant,
    pub bytes: usize,
}

impl Rate {
    pub(super) fn check(&mut self, bytes: usize, now: Instant) -> Result<(), Failure> {
        self.bytes += bytes;
        if self.bytes >= MIN_BYTES {
            *self = Self { since: now, bytes: 0 };
        } else if now.duration_since(self.since) > STALL {
            return Err(FailureKind::Transient
                .with(format!("the server sent less than {} KiB in {STALL:?}", MIN_BYTES >> 10)));
        }
        Ok(())
    }
}

/// Returns one of `addresses` that an interface of the node has.
fn find_own(addresses: &[SocketAddr]) -> std::io::Result<Option<IpAddr>> {
    let mut own = nix::ifaddrs::getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|it| IpAddr::V4(it.ip()));
        v4.or(address.as_sockaddr_in6().map(|it| IpAddr::V6(it.ip())))
    });
    Ok(own.find(|ip| addresses.iter().any(|it| it.ip().to_canonical() == *ip)))
}

pub(super) fn redirect_target(from: &Url, location: &str) -> Result<Url, Failure> {
    let target =
        from.join(location).map_err(|error| FailureKind::Job.with(format!("invalid redirect: {error}")))?;
    match (from.scheme(), target.scheme()) {
        (_, "https") | ("http", "http") => Ok(target),
        (old, new) => Err(FailureKind::Job.with(format!("refusing a redirect from {old} to {new:.20}"))),
    }
}

/// Returns whether an address is reachable only from the node's own network namespace, or belongs to a cloud's
/// metadata service.
pub(super) fn is_local(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local() || ip.octets()[0] == 0,
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unicast_link_local() || ip.is_unspecified(),
    }
}

/// Describes a failed request without its URL, which may contain a signature.
fn describe(error: reqwest::Error) -> Failure {
    if error.is_timeout() {
        return FailureKind::Transient.with(format!("the server sent nothing for {STALL:?}"));
    }
    let error = error.without_url();
    let root = proto::error::root_cause(&error).to_string();
    if root.contains("UnknownIssuer") {
        let message = "the server's certificate is from an unknown CA; add the CA to the node's trust store, or set SSL_CERT_FILE for the agent";
        return FailureKind::Node.with(message);
    }
    FailureKind::Transient.with(format!("request failed: {root}"))
}
