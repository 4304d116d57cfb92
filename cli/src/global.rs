//! The options that every command accepts, and the context that fills in their defaults.

use std::path::PathBuf;

use clap::ValueEnum;
use proto::ids::JobKey;
use proto::model::{DEFAULT_NAMESPACE, SecretRef};
use proto::names;

use crate::address::Address;

/// The global options.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Server addresses, tried in order [default: those in the token, or http://127.0.0.1:4650]
    #[arg(long, global = true, env = "MINIJOB_ADDR", value_name = "URL,..", hide_env_values = true)]
    pub addr: Option<String>,
    /// Context to use from ~/.config/minijob/contexts.yml [default: the current context]
    #[arg(short, long, global = true, env = "MINIJOB_CONTEXT", value_name = "NAME", hide_env_values = true)]
    pub context: Option<String>,
    /// The selected context. Resolved before running a command that contacts the servers.
    #[arg(skip)]
    pub resolved_context: Option<Context>,
    /// API token [default: the local server's token file, if readable]
    #[arg(long, global = true, env = "MINIJOB_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// CA certificate for verifying the servers [default: the local server's ca.pem]
    #[arg(long, global = true, env = "MINIJOB_CA_FILE", value_name = "FILE", hide_env_values = true)]
    pub ca_file: Option<PathBuf>,
    /// Namespace of the job [default: the token's only namespace, or else default]
    #[arg(short, long, global = true, env = "MINIJOB_NAMESPACE", value_parser = parse_namespace, hide_env_values = true)]
    pub namespace: Option<String>,
    /// Print output and errors as JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// Allow stale reads from a follower, even without a leader
    #[arg(long, global = true)]
    pub stale: bool,
    /// When to use color
    #[arg(long, global = true, value_enum, default_value_t, value_name = "WHEN")]
    pub color: Color,
}

/// Validates a namespace argument. An empty value is accepted and means unset.
fn parse_namespace(text: &str) -> Result<String, String> {
    if text.is_empty() || names::is_name(text) {
        return Ok(text.to_owned());
    }
    Err(names::rule_hint(names::RULE, text))
}

/// When to use color.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Color {
    /// Use color on a terminal, unless `NO_COLOR` is set
    #[default]
    Auto,
    /// Always use color
    Always,
    /// Never use color
    Never,
}

impl Global {
    /// Returns the value of `--addr`. An empty value counts as unset.
    #[must_use]
    pub fn addr(&self) -> Option<&str> {
        self.addr.as_deref().map(str::trim).filter(|text| !text.is_empty())
    }

    /// Returns the servers that `--token` names.
    #[must_use]
    pub fn token_cluster(&self) -> Option<proto::token::Cluster> {
        proto::token::Cluster::of(self.token.as_deref()?.trim())
    }

    /// Returns the value of `--namespace`. An empty value counts as unset.
    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref().filter(|name| !name.is_empty())
    }

    /// Splits `namespace/name` into its parts. A bare name belongs to the selected namespace, or else to the
    /// default one. An absolute path, which is how disks are named, counts as a bare name.
    #[must_use]
    pub fn qualify<'a>(&'a self, text: &'a str) -> (&'a str, &'a str) {
        let parts = text.split_once('/').filter(|(namespace, _)| !namespace.is_empty());
        parts.unwrap_or((self.namespace().unwrap_or(DEFAULT_NAMESPACE), text))
    }

    /// Parses `name` or `namespace/name` into a job key.
    #[must_use]
    pub fn key(&self, text: &str) -> JobKey {
        let (namespace, name) = self.qualify(text);
        JobKey::new(namespace, name)
    }

    /// Like [`Self::key`], but also accepts `DB_PASSWORD` for `db-password`.
    #[must_use]
    pub fn secret_key(&self, text: &str) -> JobKey {
        let (namespace, name) = self.qualify(text);
        JobKey::new(namespace, SecretRef::normalize_name(name))
    }

    /// Returns the namespace and the name by which a list is filtered. An empty string matches everything.
    pub fn filter<'a>(&'a self, text: Option<&'a str>) -> (&'a str, &'a str) {
        text.map_or((self.namespace().unwrap_or_default(), ""), |text| self.qualify(text))
    }
}

/// A named cluster from `contexts.yml`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Context {
    pub name: String,
    /// Server addresses, tried in order.
    pub addresses: Vec<Address>,
    pub token: Credential,
    /// The CA against which its servers are verified. `None` disables TLS.
    pub ca: Option<PathBuf>,
    /// The namespace for commands that do not specify one.
    pub namespace: Option<String>,
}

/// The source of a context's token.
#[derive(Clone, Default, PartialEq, Eq)]
pub enum Credential {
    /// No token is configured. A local server's token file may be used instead.
    #[default]
    None,
    /// The token is stored in the contexts file.
    Inline(String),
    /// The token is stored in a separate file.
    File(PathBuf),
}

impl std::fmt::Debug for Credential {
    /// Redacts the token.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::None => out.write_str("None"),
            Self::Inline(_) => out.write_str("Inline(..)"),
            Self::File(path) => write!(out, "File({})", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_name_may_include_namespace() {
        let global = Global { namespace: Some("dmz".into()), ..Global::default() };
        assert_eq!(global.qualify("web"), ("dmz", "web"));
        assert_eq!(global.qualify("prod/web"), ("prod", "web"));
        assert_eq!(global.qualify("/var/lib"), ("dmz", "/var/lib"), "a disk has no namespace");
        assert_eq!(Global::default().qualify("web"), ("default", "web"));
        let empty = Global { namespace: Some(String::new()), ..Global::default() };
        assert_eq!(empty.namespace(), None, "an empty variable counts as unset");
    }
}
