//! `minijob context`: lists and switches the user's named clusters.

use serde::Serialize;

use crate::address::Address;
use crate::config::contexts::{self, Contexts};
use crate::exit::{Exit, Failure};
use crate::global::{Context, Credential, Global};
use crate::output::{Out, cells};

const EXAMPLES: &str = "\
Examples:
  minijob context list
  minijob context use prod
  minijob -c lab status     Use another context for one command

`minijob login` adds a context to ~/.config/minijob/contexts.yml:
  prod:
    address: [10.0.0.1:4650, 10.0.0.2:4650]
    token_file: ~/.config/minijob/prod.token
    ca: ~/.config/minijob/prod.ca
    namespace: dmz";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List contexts
    List,
    /// Set the current context
    Use {
        /// Context name
        name: String,
    },
}

/// A context in `--json` output. Never includes the token.
#[derive(Debug, Serialize)]
struct ContextView {
    name: String,
    current: bool,
    addresses: Vec<String>,
    namespace: Option<String>,
    token_file: Option<String>,
    ca: Option<String>,
}

/// # Errors
/// [`proto::error::Kind::Invalid`] if `contexts.yml` is invalid or the context does not exist. Also fails if
/// the file cannot be written.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let contexts = contexts::load()?;
    let mut out = Out::new(global);
    match &args.command {
        Command::List => list(&contexts, global, &mut out).map(|()| Exit::SUCCESS),
        Command::Use { name } => {
            let changed = contexts::set_current(&contexts, name)?;
            let words = if changed { "is the current context" } else { "is already the current context" };
            let document = serde_json::json!({"changed": changed, "current": name});
            out.print(&document, |out| out.verbatim(&format!("{name} {words}")))
        }
    }
}

fn list(contexts: &Contexts, global: &Global, out: &mut Out) -> Result<(), Failure> {
    let named = global.context.as_deref();
    let current = contexts.select(named)?.map(|context| context.name.clone());
    let all: Vec<ContextView> =
        contexts.by_name.values().map(|context| to_view(context, current.as_deref())).collect();
    if out.json {
        return out.write_json(&serde_json::json!({"items": all}));
    }
    if all.is_empty() {
        out.line(&format!("no contexts are defined in {}", contexts::display_path()))?;
        return out.line("add one with `minijob login`");
    }
    let rows = all.into_iter().map(|context| {
        let mark = if context.current { "*" } else { "" };
        let namespace = context.namespace.unwrap_or_default();
        let token_file = context.token_file.unwrap_or_default();
        cells![mark, context.name, namespace, token_file, context.addresses.join(", ")]
    });
    out.table(&["CURRENT", "NAME", "NAMESPACE", "TOKEN", "SERVERS"], rows)
}

fn to_view(context: &Context, current: Option<&str>) -> ContextView {
    let token_file = match &context.token {
        Credential::File(path) => Some(path.display().to_string()),
        Credential::None | Credential::Inline(_) => None,
    };
    let url = |address: &Address| {
        if context.ca.is_some() { address.clone().prefer_tls().url() } else { address.url() }
    };
    ContextView {
        name: context.name.clone(),
        current: current == Some(context.name.as_str()),
        addresses: context.addresses.iter().map(url).collect(),
        namespace: context.namespace.clone(),
        token_file,
        ca: context.ca.as_ref().map(|path| path.display().to_string()),
    }
}
