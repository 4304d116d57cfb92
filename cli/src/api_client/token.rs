//! Finds the bearer token and the CA of the servers: in the options, a context or the files of a local server.

use std::path::{Path, PathBuf};

use pki::tls::{Credentials, Trust};
use proto::error::Error;
use proto::token::Cluster;
use tonic::metadata::{Ascii, MetadataValue};

use super::dev_server::DevServer;
use crate::address::Address;
use crate::global::{Context, Credential, Global};
use crate::host;

const MAX_FILE_BYTES: u64 = 64 << 10;

/// The name of the CA file, which a server keeps in the same directory as its token file.
const CA_FILE_NAME: &str = "ca.pem";

pub const SYSTEM_SERVER_DIR: &str = "/var/lib/minijob/server";

/// A bearer token. It does not implement `Debug`, so that it cannot be logged by accident.
#[derive(Clone)]
pub struct Token {
    pub secret: String,
    pub cluster: Option<Cluster>,
    /// A human-readable description of where the token came from.
    pub source: String,
    /// The token file of a local server, if the token was discovered there.
    pub discovered_file: Option<PathBuf>,
    /// The file that the token was read from, whether configured or discovered. `None` for an inline token.
    pub path: Option<PathBuf>,
    /// The value of the `authorization` header.
    pub(super) header: MetadataValue<Ascii>,
}

/// Returns the token given as a string or, failing that, as a file. Returns `None` if neither is given.
///
/// # Errors
/// `Kind::Invalid` if the file is unreadable or empty, or if the token is not a valid header value.
pub fn explicit(text: Option<&str>, file: Option<&Path>) -> Result<Option<Token>, Error> {
    if let Some(text) = text.map(str::trim).filter(|text| !text.is_empty()) {
        return new_token(text, "--token or MINIJOB_TOKEN").map(Some);
    }
    file.map(from_file).transpose()
}

/// Returns the first available token: the `given` one, that of the context, or that of a local server.
pub fn for_context(given: Option<&str>, context: &Context) -> Result<Option<Token>, Error> {
    match (explicit(given, None)?, &context.token) {
        (Some(token), _) => Ok(Some(token)),
        (None, Credential::File(file)) => from_file(file).map(Some),
        (None, Credential::Inline(text)) => {
            new_token(text.trim(), &format!("the context {}", context.name)).map(Some)
        }
        (None, Credential::None) => find(None, &context.addresses, None),
    }
}

fn from_file(file: &Path) -> Result<Token, Error> {
    let shown = file.display().to_string();
    let message = format!("cannot read a token from {shown}");
    let text = read(file).ok_or_else(|| {
        Error::invalid(message).hint("check that the file exists, is not empty and is readable by this user")
    })?;
    let invalid =
        |_| Error::invalid(format!("the token in {shown} contains invalid characters or is incomplete"));
    let token = new_token(&text, &shown).map_err(invalid)?;
    Ok(Token { path: Some(file.to_owned()), ..token })
}

/// Returns the first available token: the explicit one, that of the `minijob dev` at `addresses`, or that of
/// a local server.
///
/// A discovered token is sent only to loopback addresses, because a remote host could steal it.
///
/// # Errors
/// `Kind::Invalid` if the explicit token is not a valid header value.
pub fn find(
    given: Option<&str>,
    addresses: &[Address],
    dev: Option<&DevServer>,
) -> Result<Option<Token>, Error> {
    if let Some(token) = self::explicit(given, None)? {
        return Ok(Some(token));
    }
    if !addresses.iter().all(Address::is_loopback) {
        return Ok(None);
    }
    if let Some(server) =
        dev.filter(|server| Address::parse_list(&server.addr).is_ok_and(|list| list == addresses))
    {
        return Ok(new_token(&server.token, "the running `minijob dev`").ok());
    }
    let found = |path: PathBuf| {
        let token = new_token(&read(&path)?, &path.display().to_string()).ok()?;
        Some(Token { discovered_file: Some(path.clone()), path: Some(path), ..token })
    };
    Ok(local_token_files().into_iter().find_map(found))
}

/// Returns the hint to show when a request is denied and no token was found.
#[must_use]
pub fn missing_token_hint() -> String {
    format!(
        "pass a token with --token or MINIJOB_TOKEN; on its first start, the server wrote one to the file `token` in its data directory ({SYSTEM_SERVER_DIR} by default)"
    )
}

fn local_token_files() -> Vec<PathBuf> {
    let user = host::user_data_dir().map(|data| data.join("server/token"));
    [Some(Path::new(SYSTEM_SERVER_DIR).join("token")), user].into_iter().flatten().collect()
}

/// Reads a token file. Returns `None` if it is missing, unreadable or empty.
fn read(path: &Path) -> Option<String> {
    let text = host::read_limited(path, MAX_FILE_BYTES).ok()?;
    Some(text.trim().to_owned()).filter(|token| !token.is_empty())
}

fn new_token(text: &str, source: &str) -> Result<Token, Error> {
    let invalid = |_| Error::invalid("the token contains invalid characters");
    let secret = proto::token::secret(text);
    let cluster = Cluster::of(text);
    if secret != text && cluster.is_none() {
        return Err(
            Error::invalid("the token is incomplete").hint("copy the whole line from `minijob token create`")
        );
    }

    let mut header: MetadataValue<Ascii> = format!("Bearer {secret}").parse().map_err(invalid)?;
    header.set_sensitive(true);
    Ok(Token {
        secret: secret.into(),
        cluster,
        source: source.into(),
        discovered_file: None,
        path: None,
        header,
    })
}

/// Applies the selected context. If that leaves no namespace selected, takes the one that the token is limited to.
pub fn in_context(global: &Global) -> Result<Global, Error> {
    let mut global = crate::config::contexts::apply(global)?;
    if global.namespace().is_none() {
        // A command that needs the servers reports this error itself.
        let token = super::Servers::new(&global).ok().and_then(|servers| servers.token);
        global.namespace = token.and_then(|token| proto::token::namespace(&token.secret).map(str::to_owned));
    }
    Ok(global)
}

/// Loads a CA certificate file.
///
/// # Errors
/// `Kind::Invalid` if the file cannot be read or contains no CA certificate.
pub fn load_ca(file: &Path) -> Result<Credentials, Error> {
    let shown = file.display();
    let text = host::read_limited(file, MAX_FILE_BYTES).map_err(|cause| {
        let hint = "use ca.pem in the data directory of a server; it appears once all initial servers have formed the cluster";
        Error::invalid(format!("cannot read the CA in {shown}: {cause}")).hint(hint)
    })?;
    let trust = Trust::from_pem(&text);
    trust.map(Credentials::for_client).map_err(|cause| Error::invalid(format!("{shown}: {cause}")))
}

/// Loads the CA file next to the token file of a local server. Returns `None` if there is none, in which case
/// the client does not use TLS.
#[must_use]
pub fn ca_next_to(token: Option<&Token>) -> Option<Credentials> {
    load_ca(&token?.discovered_file.as_ref()?.with_file_name(CA_FILE_NAME)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(text: &str) -> Vec<Address> {
        Address::parse_list(text).expect("addresses")
    }

    fn dev_server(addr: &str) -> DevServer {
        DevServer { addr: addr.into(), token: "dev-token".into(), pid: 1, start_ticks: 0 }
    }

    #[test]
    fn explicit_token_wins_and_is_sent_anywhere() {
        let found = find(Some(" abc "), &addresses("10.0.0.1:4650"), Some(&dev_server("http://127.0.0.1:1")));
        assert_eq!(found.expect("valid").expect("some").header, "Bearer abc");
        assert!(find(Some("a\nb"), &addresses("h:1"), None).is_err());
    }

    #[test]
    fn missing_token_hint_names_the_default_directory() {
        let hint = missing_token_hint();
        assert!(hint.contains("by default") && hint.contains(SYSTEM_SERVER_DIR), "{hint}");
    }

    #[test]
    fn dev_token_is_sent_only_to_the_dev_server() {
        let dev = dev_server("http://127.0.0.1:5000");
        let found = find(None, &addresses("127.0.0.1:5000"), Some(&dev)).expect("valid").expect("some");
        assert_eq!(found.header, "Bearer dev-token");
        let foreign = dev_server("http://10.0.0.1:5000");
        assert!(find(None, &addresses("10.0.0.1:5000"), Some(&foreign)).expect("valid").is_none());
    }

    #[test]
    fn missing_or_invalid_ca_file_is_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        let missing = load_ca(&dir.path().join("none")).expect_err("missing");
        assert!(missing.hint.contains("ca.pem in the data directory"), "{missing:?}");
        let file = dir.path().join("ca");
        std::fs::write(&file, "nonsense").expect("written");
        let error = load_ca(&file).expect_err("no certificate");
        assert!(error.message.contains("no CA certificate found"), "{error:?}");
    }
}
