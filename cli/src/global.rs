//! The options that every command accepts, and the context that fills in their defaults.

use std::path::PathBuf;

use clap::ValueEnum;
use proto::ids::JobKey;
use proto::model::DEFAULT_NAMESPACE;
use proto::names;

use crate::address::Address;

/// The global options.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Where the servers are; several are tried in turn [default: http://127.0.0.1:4650]
    #[arg(long, global = true, env = "MINIJOB_ADDR", value_name = "URL,..", hide_env_values = true)]
    pub addr: Option<String>,
    /// Which of your clusters is meant, by its name in ~/.config/minijob/contexts.yml [default: its `current`]
    #[arg(short, long, global = true, env = "MINIJOB_CONTEXT", value_name = "NAME", hide_env_values = true)]
    pub context: Option<String>,
    /// What that name stands for; filled in before a command that asks servers.
    #[arg(skip)]
    pub chosen: Option<Context>,
    /// What proves who you are [default: the token file of a server on this machine, where it may be read]
    #[arg(long, global = true, env = "MINIJOB_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// The CA of the cluster, by which its servers are believed: any server's ca.pem [default: of a server on this machine]
    #[arg(long, global = true, env = "MINIJOB_CA_FILE", value_name = "FILE", hide_env_values = true)]
    pub ca_file: Option<PathBuf>,
    /// The namespace of the job [default: default]
    #[arg(long, global = true, env = "MINIJOB_NAMESPACE", value_parser = namespace, hide_env_values = true)]
    pub namespace: Option<String>,
    /// Prints JSON, errors too
    #[arg(long, global = true)]
    pub json: bool,
    /// Reads what the server that is asked has, be it old: for when none leads
    #[arg(long, global = true)]
    pub stale: bool,
    /// When to use colour
    #[arg(
        long,
        global = true,
        value_enum,
        default_value_t,
        value_name = "WHEN",
        hide_possible_values = false
    )]
    pub color: Color,
}

/// Reads a namespace; an empty one is none.
fn namespace(text: &str) -> Result<String, String> {
    if text.is_empty() || names::is_name(text) {
        return Ok(text.to_owned());
    }
    Err(names::advice(names::RULE, text))
}

/// When to use colour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Color {
    /// On a terminal, unless `NO_COLOR` is set.
    #[default]
    Auto,
    /// Always.
    Always,
    /// Never.
    Never,
}

impl Global {
    /// Returns the address that was given; an empty variable is none.
    #[must_use]
    pub fn addr(&self) -> Option<&str> {
        self.addr.as_deref().map(str::trim).filter(|text| !text.is_empty())
    }

    /// Returns the namespace that was asked for, if any; an empty variable is none.
    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref().filter(|name| !name.is_empty())
    }

    /// Splits `namespace/name`, as events show it; a name alone is of the namespace asked for, or of the default one, and so is a path: a disk has one for a name.
    #[must_use]
    pub fn qualify<'a>(&'a self, text: &'a str) -> (&'a str, &'a str) {
        let parts = text.split_once('/').filter(|(namespace, _)| !namespace.is_empty());
        parts.unwrap_or((self.namespace().unwrap_or(DEFAULT_NAMESPACE), text))
    }

    /// Returns the job that a text means, which is also how it is shown.
    #[must_use]
    pub fn key(&self, text: &str) -> JobKey {
        let (namespace, name) = self.qualify(text);
        JobKey::new(namespace, name)
    }
}

/// A named cluster from `contexts.yml`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Context {
    /// Its name.
    pub name: String,
    /// Its servers, tried in turn.
    pub addresses: Vec<Address>,
    /// What lets the person in.
    pub token: Credential,
    /// The CA against which its servers are verified. `None` disables TLS.
    pub ca: Option<PathBuf>,
    /// The namespace of commands that name none.
    pub namespace: Option<String>,
}

/// Where a context's token is.
#[derive(Clone, Default, PartialEq, Eq)]
pub enum Credential {
    /// Nowhere; one may be found on this machine.
    #[default]
    None,
    /// In the contexts file itself.
    Given(String),
    /// In a file of its own.
    File(PathBuf),
}

impl std::fmt::Debug for Credential {
    /// Leaves out the secret.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::None => out.write_str("None"),
            Self::Given(_) => out.write_str("Given(..)"),
            Self::File(path) => write!(out, "File({})", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_may_be_written_with_its_namespace() {
        let global = Global { namespace: Some("dmz".into()), ..Global::default() };
        assert_eq!(global.qualify("web"), ("dmz", "web"));
        assert_eq!(global.qualify("prod/web"), ("prod", "web"));
        assert_eq!(global.qualify("/var/lib"), ("dmz", "/var/lib"), "a disk has no namespace");
        assert_eq!(Global::default().qualify("web"), ("default", "web"));
        let empty = Global { namespace: Some(String::new()), ..Global::default() };
        assert_eq!(empty.namespace(), None, "an empty variable names nothing");
    }
}
