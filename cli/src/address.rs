//! Parses server addresses from flags and configuration files.

use std::net::{IpAddr, SocketAddr};

use proto::error::Error;

/// Maximum number of addresses in a server list.
pub const MAX_SERVERS: usize = 32;

/// The address of a server: `http://host:port`, `https://host:port`, or `host:port` without a scheme.
#[derive(Clone, Debug, Eq)]
pub struct Address {
    authority: String,
    scheme: Scheme,
    /// The SSH destination through which the CLI connects.
    ssh: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scheme {
    /// No scheme was given. TLS is used if a CA certificate is available.
    Unspecified,
    Http,
    Https,
}

/// An address without a scheme equals the same address with `http://`.
impl PartialEq for Address {
    fn eq(&self, other: &Self) -> bool {
        (&self.authority, &self.ssh, self.is_secure()) == (&other.authority, &other.ssh, other.is_secure())
    }
}

pub const DEFAULT_PORT: u16 = 4650;

/// Parses an IP address with an optional port.
pub fn parse_with_default_port(text: &str) -> Result<SocketAddr, String> {
    text.trim_matches(['[', ']'])
        .parse()
        .map(|ip| SocketAddr::new(ip, DEFAULT_PORT))
        .or_else(|_| parse_listen(text))
}

/// Returns whether `text` has the form `[USER@]HOST`. `ssh` must not take it for an option, or pass it to a shell.
#[must_use]
pub fn is_ssh_destination(text: &str) -> bool {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "._-:".contains(character);
    text.split('@').all(|part| !part.is_empty() && !part.starts_with('-') && part.chars().all(is_allowed))
}

/// Parses a listen address, which consists of an IP address and a port.
pub fn parse_listen(text: &str) -> Result<SocketAddr, String> {
    let missing = |ip: IpAddr| format!("a port is missing: write `{}`", SocketAddr::new(ip, DEFAULT_PORT));
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    text.parse().map_err(|_| {
        let other = || format!("expected an IP address and a port, such as `127.0.0.1:{DEFAULT_PORT}`");
        bare.parse().map_or_else(|_| other(), missing)
    })
}

impl Default for Address {
    /// Returns the address of a server on this host.
    fn default() -> Self {
        Self { authority: format!("127.0.0.1:{DEFAULT_PORT}"), scheme: Scheme::Unspecified, ssh: None }
    }
}

impl Address {
    /// Parses a comma-separated list such as `http://a:4650,b,c:4651`. The default port is 4650.
    ///
    /// # Errors
    /// `Kind::Invalid` if an entry is not an address, or if the list is empty or too long.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, Error> {
        let addresses = Self::parse_list_with_ssh(text)?;
        if addresses.iter().any(|address| address.ssh.is_some()) {
            return Err(Error::invalid("only a context and --addr can lead through SSH"));
        }
        Ok(addresses)
    }

    /// Like [`Self::parse_list`], but also accepts `ssh://USER@HOST/ADDRESS`.
    pub fn parse_list_with_ssh(text: &str) -> Result<Vec<Self>, Error> {
        let parts: Vec<&str> = text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
        if parts.is_empty() || parts.len() > MAX_SERVERS {
            let message = format!("`{text}` lists {} servers: expected 1 to {}", parts.len(), MAX_SERVERS);
            return Err(Error::invalid(message));
        }
        parts.into_iter().map(Self::parse).collect()
    }

    #[must_use]
    pub fn ssh(&self) -> Option<&str> {
        self.ssh.as_deref()
    }

    /// Returns the address as a context has it.
    #[must_use]
    pub fn with_route(&self) -> String {
        self.ssh
            .as_ref()
            .map_or_else(|| self.host_and_port(), |host| format!("ssh://{host}/{}", self.authority))
    }

    /// Returns the address with the local end of its SSH tunnel in place of the server.
    #[must_use]
    pub fn through(&self, tunnel: SocketAddr) -> Self {
        Self { authority: tunnel.to_string(), scheme: self.scheme, ssh: None }
    }

    #[must_use]
    pub fn url(&self) -> String {
        if self.ssh.is_some() {
            return self.with_route();
        }
        let scheme = if self.is_secure() { "https" } else { "http" };
        format!("{scheme}://{}", self.authority)
    }

    #[must_use]
    pub fn host_and_port(&self) -> String {
        self.authority.clone()
    }

    /// Returns whether connections to this address use TLS.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.scheme == Scheme::Https
    }

    /// Enables TLS unless the address explicitly starts with `http://`. Called when a CA certificate is
    /// available.
    #[must_use]
    pub fn prefer_tls(self) -> Self {
        let scheme = if self.scheme == Scheme::Http { Scheme::Http } else { Scheme::Https };
        Self { scheme, ..self }
    }

    /// Returns whether the host is `localhost` or a loopback IP address. Tokens discovered on this host are
    /// sent only to such addresses.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        let host = self.authority.rsplit_once(':').map_or(self.authority.as_str(), |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        self.ssh.is_none() && (host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()))
    }

    fn parse(part: &str) -> Result<Self, Error> {
        let invalid = |reason: &str| {
            let hint = "use the form `http://10.0.0.1:4650`";
            Error::invalid(format!("invalid server address `{part}`: {reason}")).hint(hint)
        };
        if let Some(rest) = part.strip_prefix("ssh://") {
            let parts = rest
                .split_once('/')
                .filter(|(host, server)| is_ssh_destination(host) && !server.contains('/'));
            let (host, server) = parts.ok_or_else(|| {
                invalid("expected a host and a server").hint("use the form `ssh://ops@host/10.0.0.1`")
            })?;
            return Ok(Self { ssh: Some(host.to_owned()), ..Self::parse(server)? });
        }
        if part.parse::<std::net::Ipv6Addr>().is_ok() {
            return Self::parse(&format!("[{part}]"));
        }

        let (scheme, rest) = match (part.strip_prefix("http://"), part.strip_prefix("https://")) {
            (Some(rest), _) => (Scheme::Http, rest),
            (_, Some(rest)) => (Scheme::Https, rest),
            (None, None) => (Scheme::Unspecified, part),
        };
        let rest = rest.trim_end_matches('/');
        let bare = rest.starts_with('[') && rest.ends_with(']') || !rest.contains(':');
        let authority = if bare { format!("{rest}:{DEFAULT_PORT}") } else { rest.to_owned() };
        let parsed: tonic::codegen::http::uri::Authority =
            authority.parse().map_err(|_| invalid("expected a host and a port"))?;
        if parsed.host().is_empty() || parsed.port_u16().is_none() || authority.contains('@') {
            return Err(invalid("expected a host and a port"));
        }
        Ok(Self { authority, scheme, ssh: None })
    }
}

#[cfg(test)]
mod tests {
    use proto::error::Kind;

    use super::*;

    #[test]
    fn scheme_and_port_are_optional() {
        let urls: Vec<String> = Address::parse_list("http://a:1, b ,[::1],c:2/")
            .expect("addresses")
            .iter()
            .map(Address::url)
            .collect();
        assert_eq!(urls, ["http://a:1", "http://b:4650", "http://[::1]:4650", "http://c:2"]);
    }

    #[test]
    fn prefer_tls_keeps_an_explicit_http_scheme() {
        let list = Address::parse_list("http://a:1,b:2,https://c").expect("addresses");
        let urls: Vec<String> = list.into_iter().map(|address| address.prefer_tls().url()).collect();
        assert_eq!(urls, ["http://a:1", "https://b:2", "https://c:4650"]);
    }

    #[test]
    fn listen_address_without_port_suggests_default_port() {
        assert_eq!(parse_listen("[::1]:80").map(|address| address.port()), Ok(80));
        let missing = |right: &str| Err(format!("a port is missing: write `{right}`"));
        assert_eq!(parse_listen("127.0.0.1"), missing("127.0.0.1:4650"));
        assert_eq!(parse_listen("::1"), missing("[::1]:4650"));
        assert_eq!(parse_listen("[::]"), missing("[::]:4650"));
        let other = parse_listen("localhost:4650").expect_err("a name");
        assert_eq!(other, "expected an IP address and a port, such as `127.0.0.1:4650`");
    }

    #[test]
    fn error_quotes_the_invalid_address() {
        for text in
            ["", ",", "https://", "http://", "a:b", "a b", "ftp://a:1", "a:1/path", "u@a:1", "a:99999"]
        {
            let error = Address::parse_list(text).expect_err(text);
            assert_eq!(error.kind, Kind::Invalid, "{text}");
            assert!(error.message.contains(text.trim_end_matches(',')), "{}", error.message);
        }
    }

    #[test]
    fn only_literal_loopback_addresses_are_local() {
        let local = |text| Address::parse_list(text).expect("an address")[0].is_loopback();
        assert!(local("127.0.0.1:4650") && local("[::1]:4650") && local("localhost"));
        assert!(!local("10.0.0.1:4650") && !local("127.0.0.1.example.com:4650"));
    }
}
