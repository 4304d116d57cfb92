//! `minijob login`: checks a token, and saves it as a context.

use proto::api::tokens::WhoAmI;
use proto::error::Error;
use proto::names;

use super::prompt::read_password;
use crate::address::Address;
use crate::api_client::with_servers;
use crate::config::contexts;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Stderr};

const EXAMPLES: &str = "\
Examples:
  minijob login                          Paste a token from `token create`
  minijob login --name prod < ann.token
  minijob login --addr 203.0.113.7       Use another address than the token's
  minijob login --addr ssh://ann@host/10.0.0.1

CI needs no login: set MINIJOB_TOKEN to the token.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Token from `minijob token create` [default: read from standard input]
    #[arg(value_name = "TOKEN")]
    pasted: Option<String>,
    /// Name of the context [default: the token's name and the first server]
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
}

fn parse_name(text: &str) -> Result<String, String> {
    if text == "current" {
        return Err("this name is reserved".to_owned());
    }
    if names::is_service_name(text) {
        Ok(text.to_owned())
    } else {
        Err(names::rule_hint(names::SERVICE_RULE, text))
    }
}

/// Saves nothing unless the cluster accepts the token.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let stderr = Stderr::new(global);
    let mut token = args.pasted.clone().map_or_else(|| read_password("the token", stderr), Ok)?;
    // A mail or a chat may have wrapped the line.
    token.retain(|character| !character.is_whitespace());

    let connection = Global { token: Some(token.clone()), ca_file: None, ..global.clone() };
    let not_a_login = || {
        Error::invalid("the token is incomplete, or is not for a cluster with TLS")
            .hint("copy the whole line from `minijob token create`, which has the form mjt_SECRET@ADDRESSES/FINGERPRINT")
    };
    connection.token_cluster().ok_or_else(not_a_login)?;

    with_servers(&connection, async |servers| {
        let own = servers.send(&WhoAmI {}).await.map_err(|error| {
            if error.kind.is_denial() {
                return error.hint("ask an admin for a new token");
            }
            error.hint("if the servers have other addresses from here, pass them with --addr")
        })?;
        let ca = servers.downloaded_ca().ok_or_else(not_a_login)?;

        let addresses: Vec<String> = servers.addresses().iter().map(Address::with_route).collect();
        let first = servers.addresses()[0].host_and_port();
        let (host, _) = first.rsplit_once(':').unwrap_or_default();
        let name = args.name.clone().unwrap_or_else(|| names::suggest_name(&format!("{}-{host}", own.name)));
        let is_known = contexts::load()?.by_name.contains_key(&name);
        contexts::save_login(&name, &addresses, &token, ca)?;

        if is_known {
            stderr.notice(&format!("replaced the token of context {name}"));
        }
        if global.token.as_deref().is_some_and(|other| !other.is_empty()) {
            stderr.notice("warning: MINIJOB_TOKEN is set, and overrides the context");
        }
        let summary =
            format!("logged in as {} ({}); {name} is the current context", own.name, own.role.as_str());
        Out::new(global).report(&serde_json::json!({"context": name, "token": own}), &summary)
    })
}
