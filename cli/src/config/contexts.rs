//! Named clusters in `~/.config/minijob/contexts.yml`, similar to kubectl contexts.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use jobspec::yaml::{Decode, Entries, Node, Reader, did_you_mean, nearest, pairs, quote};
use proto::error::Error;

use super::entry;
use super::values;
use crate::address::Address;
use crate::global::{Context, Credential, Global};
use crate::host::env_path;

/// The top-level key that names the default context.
const CURRENT: &str = "current";

const KEYS: &[&str] = &["address", "token", "token_file", "namespace", "ca"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contexts {
    pub by_name: BTreeMap<String, Context>,
    /// The name of the default context and the number of the line that sets it.
    pub current: Option<(String, u32)>,
}

impl Contexts {
    /// Returns the named context, or the current one if the name is missing or empty. Returns `None` if there
    /// is no current context either.
    ///
    /// # Errors
    /// `Kind::Invalid` if the context does not exist.
    pub fn select(&self, named: Option<&str>) -> Result<Option<&Context>, Error> {
        let current = || self.current.as_ref().map(|(name, _)| name.as_str());
        let Some(name) = named.filter(|name| !name.is_empty()).or_else(current) else { return Ok(None) };
        self.find(name).map(Some)
    }

    /// # Errors
    /// `Kind::Invalid` if the context does not exist. The hint suggests a similar name.
    pub fn find(&self, name: &str) -> Result<&Context, Error> {
        self.by_name.get(name).ok_or_else(|| {
            let names = || self.by_name.keys().map(String::as_str);
            let hint = match nearest(name, names()) {
                Some(near) => did_you_mean(near),
                None if self.by_name.is_empty() => {
                    format!("no contexts are defined; add one to {}", display_path())
                }
                None => format!("available contexts: {}", names().collect::<Vec<_>>().join(", ")),
            };
            Error::invalid(format!("no context {}", quote(name))).hint(hint)
        })
    }
}

/// Returns the global options with the selected context and its namespace applied. Changes nothing if an
/// address, or a token with addresses, is given without a context name.
///
/// # Errors
/// `Kind::Invalid` if the file is invalid or the context does not exist.
pub fn apply(global: &Global) -> Result<Global, Error> {
    let named = global.context.as_deref().filter(|name| !name.is_empty());
    if named.is_none() && (global.addr().is_some() || global.token_cluster().is_some()) {
        return Ok(global.clone());
    }
    let resolved_context = load()?.select(named)?.cloned();
    let context_namespace = resolved_context.as_ref().and_then(|context| context.namespace.clone());
    let namespace = global.namespace().map(str::to_owned).or(context_namespace);
    Ok(Global { resolved_context, namespace, ..global.clone() })
}

/// Returns the path of this user's `contexts.yml`, or `None` if the user has no home directory.
#[must_use]
pub fn path() -> Option<PathBuf> {
    let base = env_path("XDG_CONFIG_HOME").or_else(|| Some(env_path("HOME")?.join(".config")))?;
    Some(base.join("minijob/contexts.yml"))
}

/// Returns the path of `contexts.yml` for use in messages.
#[must_use]
pub fn display_path() -> String {
    path().map_or_else(|| "~/.config/minijob/contexts.yml".to_owned(), |path| path.display().to_string())
}

/// Loads this user's contexts. A missing file counts as empty.
///
/// # Errors
/// `Kind::Invalid` if the file is unreadable or invalid. The details list every error.
pub fn load() -> Result<Contexts, Error> {
    match path() {
        Some(path) => super::file::read(None, &path, decode),
        None => Ok(Contexts::default()),
    }
}

pub(super) fn decode(reader: &mut Reader<'_>, _path: &str, root: Option<&Node>) -> Contexts {
    let mut contexts = Contexts::default();
    let mut current = None;
    for (key, value) in root.map_or_else(Vec::new, |root| pairs(reader, root, "contexts.yml", "")) {
        let Some(name) = reader.text(key, "the name of a context") else { continue };
        if name == CURRENT {
            current = reader.text(value, CURRENT).map(|named| (named, key.at.line, value));
        } else if let Some(context) = decode_context(reader, name, value) {
            contexts.by_name.insert(name.to_owned(), context);
        }
    }
    if let Some((named, line, node)) = current {
        if !contexts.by_name.contains_key(named) {
            let hint = nearest(named, contexts.by_name.keys().map(String::as_str)).map(did_you_mean);
            reader.error(node.at, format!("no context {}", quote(named)), hint.unwrap_or_default());
        }
        contexts.current = Some((named.to_owned(), line));
    }
    contexts
}

fn decode_context(reader: &mut Reader<'_>, name: &str, node: &Node) -> Option<Context> {
    if !node.is_map() {
        let hint = "write `NAME: {address: 10.0.0.1:4650, token_file: FILE}`";
        return reader.expected(node, name, "a context", hint);
    }
    let table = Entries::read(reader, node, name, KEYS);
    let addresses = table.decode(reader, "address", |reader, node, key| {
        values::servers_with(
            |text| Address::parse_list_with_ssh(text).map_err(|error| error.message),
            reader,
            node,
            key,
        )
    });
    let path: Decode<PathBuf> =
        |reader, node, key| reader.parse(node, key, |text| values::parse_absolute_path(&expand_home(text)));
    let token = table.decode(reader, "token", values::text);
    let file = table.decode(reader, "token_file", path);
    let ca = table.decode(reader, "ca", path);
    let namespace = table.decode(reader, "namespace", |reader, node, key| reader.name(node, key));
    if table.get("address").is_none() {
        let message = format!("{} has no `address`", quote(name));
        reader.missing(node.at, message, "write `address: 10.0.0.1:4650`");
    }
    if token.is_some() && file.is_some() {
        reader.error(node.at, format!("{} has `token` and `token_file`", quote(name)), "remove one of them");
    }
    let token = token.map(Credential::Inline).or(file.map(Credential::File)).unwrap_or_default();
    Some(Context { name: name.to_owned(), addresses: addresses?, token, ca, namespace })
}

/// Expands a leading `~/` to the user's home directory.
fn expand_home(text: &str) -> String {
    match (text.strip_prefix("~/"), std::env::var("HOME")) {
        (Some(rest), Ok(home)) => format!("{home}/{rest}"),
        _ => text.to_owned(),
    }
}

/// Sets the current context and leaves the rest of the file untouched. Returns whether the file changed.
///
/// # Errors
/// `Kind::Invalid` if the context does not exist; `Kind::Refused` if the file cannot be written.
pub fn set_current(contexts: &Contexts, name: &str) -> Result<bool, Error> {
    contexts.find(name)?;
    if contexts.current.as_ref().is_some_and(|(current, _)| current == name) {
        return Ok(false);
    }
    let path = path().ok_or_else(|| Error::refused("cannot save contexts: HOME is not set"))?;
    let text = super::file::read_text(&path).map_err(|cause| super::file::read_error(&path, &cause))?;
    let text = with_current(&text, contexts.current.as_ref().map(|(_, line)| *line), name);
    replace(&path, &text)
        .map_err(|cause| Error::refused(format!("cannot write {}: {cause}", path.display())))?;
    Ok(true)
}

/// Appends a context and makes it current if there is no current context. An existing context of the same
/// name is never modified. Returns whether the file changed.
///
/// # Errors
/// `Kind::Invalid` if the file is invalid; `Kind::Refused` if it cannot be written.
pub fn add(name: &str, servers: &[String], token_file: &Path, ca: &Path) -> Result<bool, Error> {
    let contexts = load()?;
    if contexts.by_name.contains_key(name) {
        return Ok(false);
    }
    let path = path().ok_or_else(|| Error::refused("cannot save contexts: HOME is not set"))?;
    let write_error = |cause| Error::refused(format!("cannot write {}: {cause}", path.display()));
    let existing = match super::file::read_text(&path) {
        Ok(text) => text,
        Err(cause) if cause.kind() == std::io::ErrorKind::NotFound => {
            let dir = path.parent().unwrap_or(Path::new("."));
            std::fs::create_dir_all(dir).map_err(write_error)?;
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).map_err(write_error)?;
            String::new()
        }
        Err(cause) => return Err(super::file::read_error(&path, &cause)),
    };
    replace(&path, &with_context(&existing, contexts.current.is_some(), name, servers, (token_file, ca)))
        .map_err(write_error)?;
    Ok(true)
}

/// Stores a token and its CA (PEM) as the current context. A second call for the same cluster replaces the token and
/// the addresses.
///
/// # Errors
/// `Kind::Conflict` if another cluster or a hand-written context has the name; `Kind::Refused` if a file cannot be written.
pub fn save_login(name: &str, servers: &[String], token: &str, ca: &str) -> Result<(), Error> {
    let path = path().ok_or_else(|| Error::refused("cannot save contexts: HOME is not set"))?;
    let write_error =
        |cause| Error::refused(format!("cannot save the context in {}: {cause}", path.display()));
    let dir = path.with_file_name("logins").join(name);
    let (token_file, ca_file) = (dir.join("token"), dir.join("ca.pem"));

    if let Some(existing) = load()?.by_name.get(name) {
        let text = super::file::read_text(&path).map_err(|cause| super::file::read_error(&path, &cause))?;
        let line = |servers: &[String]| with_context("", true, name, servers, (&token_file, &ca_file));
        let old_servers: Vec<String> = existing.addresses.iter().map(Address::with_route).collect();

        let is_same_login = existing.token == Credential::File(token_file.clone())
            && std::fs::read_to_string(&ca_file).is_ok_and(|old| old == ca);
        if !is_same_login || (old_servers != servers && !text.contains(&line(&old_servers))) {
            let message = format!("the context {} belongs to another cluster, or was edited", quote(name));
            return Err(Error::conflict(message).hint("choose another name with --name"));
        }
        replace(&path, &text.replace(&line(&old_servers), &line(servers))).map_err(write_error)?;
    }

    std::fs::create_dir_all(&dir).map_err(write_error)?;
    proto::fs::write_atomic(&token_file, format!("{token}\n").as_bytes(), 0o600).map_err(write_error)?;
    proto::fs::write_atomic(&ca_file, ca.as_bytes(), 0o644).map_err(write_error)?;

    add(name, servers, &token_file, &ca_file)?;
    set_current(&load()?, name).map(drop)
}

/// Returns the file contents with a new context appended.
fn with_context(
    text: &str,
    has_current: bool,
    name: &str,
    servers: &[String],
    (token, ca): (&Path, &Path),
) -> String {
    let gap = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    let (name_text, servers) = (entry::scalar(name), entry::list(servers));
    let (token, ca) = (entry::path(token), entry::path(ca));
    let text = format!("{text}{gap}{name_text}: {{address: {servers}, token_file: {token}, ca: {ca}}}\n");
    if has_current { text } else { with_current(&text, None, name) }
}

/// Returns the file contents with the `current:` entry at `line` replaced, or with a new entry prepended.
fn with_current(text: &str, line: Option<u32>, name: &str) -> String {
    let new = format!("{CURRENT}: {}", entry::scalar(name));
    let Some(line) = line else { return format!("{new}\n{text}") };
    let changed = text.lines().zip(1..).map(|(old, number)| if number == line { new.as_str() } else { old });
    changed.flat_map(|line| [line, "\n"]).collect()
}

/// Replaces a file atomically and preserves its permissions.
fn replace(path: &Path, text: &str) -> std::io::Result<()> {
    let mode = std::fs::metadata(path)?.permissions().mode() & 0o777;
    proto::fs::write_atomic(path, text.as_bytes(), mode)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing;

    const TWO_CONTEXTS: &str = "# mine\ncurrent: prod\nprod: {address: [10.0.0.1:4650, 10.0.0.2], token_file: /p.token, namespace: dmz}\n\
        lab: {address: 127.0.0.1:4650, token: s3cret}\n";

    #[test]
    fn a_named_context_wins_over_the_current_one() {
        let contexts = testing::contexts(TWO_CONTEXTS).expect("valid");
        let prod = contexts.select(None).expect("there").expect("current");
        assert_eq!((prod.addresses.len(), prod.namespace.as_deref()), (2, Some("dmz")));
        assert_eq!(prod.token, Credential::File("/p.token".into()));
        let lab = contexts.select(Some("lab")).expect("there").expect("named");
        assert_eq!(lab.token, Credential::Inline("s3cret".into()));
        assert!(!format!("{contexts:?}").contains("s3cret"), "debug output must not contain the token");
        assert_eq!(contexts.select(Some("prd")).expect_err("none").hint, "did you mean `prod`?");
        assert_eq!(Contexts::default().select(None), Ok(None));
    }

    #[test]
    fn context_sets_the_ca_file() {
        let contexts = testing::contexts("prod: {address: https://a, ca: /c.pem}\n").expect("valid");
        let prod = contexts.find("prod").expect("there");
        assert_eq!(
            (prod.ca.as_deref(), prod.addresses[0].url().as_str()),
            (Some(Path::new("/c.pem")), "https://a:4650")
        );
    }

    #[test]
    fn all_errors_in_the_file_are_reported() {
        let invalid = "current: prd\nprod: {adress: x}\nlab: {address: https://a, token: a, token_file: /b}\nx: 1\nca: {address: a, ca: c}\n";
        let error = testing::contexts(invalid).expect_err("wrong");
        let details = error.details.join("\n");
        for part in [
            "no context `prd`",
            "unknown key `adress`",
            "has no `address`",
            "has `token` and `token_file`",
            "expected a context",
            "`ca`",
        ] {
            assert!(details.contains(part), "{part}: {details}");
        }
    }

    #[test]
    fn adding_a_context_preserves_the_rest_of_the_file() {
        let servers = ["10.0.0.1:4650".to_owned(), "[::1]:4650".to_owned()];
        let added = |text: &str, has_current| {
            let text = with_context(
                text,
                has_current,
                "cluster",
                &servers,
                (Path::new("/a b/token"), Path::new("/ca.pem")),
            );
            (testing::contexts(&text).expect("valid"), text)
        };
        let (first, _) = added("", false);
        assert_eq!(first.select(None).expect("there").expect("current").addresses.len(), 2);
        let cluster = &first.by_name["cluster"];
        assert_eq!(cluster.token, Credential::File("/a b/token".into()));
        assert_eq!(cluster.ca.as_deref(), Some(Path::new("/ca.pem")));
        let (third, text) = added(TWO_CONTEXTS.trim_end(), true);
        assert!(text.starts_with(TWO_CONTEXTS) && third.by_name.len() == 3, "{text}");
        assert_eq!(
            third.current.as_ref().map(|(name, _)| name.as_str()),
            Some("prod"),
            "the current context is unchanged"
        );
    }

    #[test]
    fn switching_context_preserves_the_rest_of_the_file() {
        assert_eq!(
            with_current(TWO_CONTEXTS, Some(2), "lab"),
            TWO_CONTEXTS.replace("current: prod", "current: lab")
        );
        assert_eq!(
            with_current("# mine\na: {address: b}\n", None, "a"),
            "current: a\n# mine\na: {address: b}\n"
        );
    }
}
