//! `minijob join-token`: creates, lists and revokes the tokens with which agents join the cluster.

use std::time::Duration;

use proto::api::tokens::{CreateJoinToken, ListJoinTokens, RevokeJoinToken};
use proto::time::now;
use proto::units::show_duration;
use proto::view::{JoinTokenList, NewJoinToken};

use crate::api_client;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Stderr, cells, until};

const EXAMPLES: &str = "\
Examples:
  minijob join-token create             Print the command to run on a new host
  minijob join-token create --ttl 10m --uses 1
  minijob join-token create --node vm7  Let a reinstalled host replace node vm7
  minijob join-token list
  minijob join-token revoke 4fq7xk2a

A join token only lets a host enroll as an agent. That host can then be given
any job, with its secrets, so keep the token private.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a join token, and print the command that adds a host with it
    Create(Create),
    /// List the join tokens that have not expired
    List,
    /// Revoke a join token; agents that have enrolled with it stay members
    Revoke {
        /// The ID of the token, or the token itself
        id: String,
    },
}

#[derive(Debug, clap::Args)]
struct Create {
    /// How long the token is valid, at most 365d [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = proto::units::parse_duration)]
    ttl: Option<Duration>,
    /// Maximum number of enrollments [default: unlimited, or 1 with --node]
    #[arg(long, value_name = "N")]
    uses: Option<u32>,
    /// Allow only this node name, and let the agent replace an existing node of that name
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Print only the token
    #[arg(long, short)]
    quiet: bool,
}

/// # Errors
/// Fails if no server is reachable or the servers refuse the request.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    match &args.command {
        Command::Create(args) => create(args, global),
        Command::List => api_client::fetch(global, &ListJoinTokens {})?.print(global, list),
        Command::Revoke { id } => revoke(id, global),
    }
}

fn create(args: &Create, global: &Global) -> Result<Exit, Failure> {
    let request =
        CreateJoinToken { ttl: args.ttl.map(show_duration), uses: args.uses, node: args.node.clone() };
    api_client::fetch(global, &request)?.print(global, |out, NewJoinToken { view, token, command, .. }| {
        if args.quiet {
            return out.verbatim(token);
        }
        Stderr::new(global).notice(&format!(
            "join token {} expires at {}; run this command on the new host:",
            view.id, view.expires_at
        ));
        out.verbatim(command)
    })
}

fn list(out: &mut Out, tokens: &JoinTokenList) -> Result<(), Failure> {
    if tokens.items.is_empty() {
        return out.line("no join tokens; create one with `minijob join-token create`");
    }
    let rows = tokens.items.iter().map(|token| {
        let used = token.uses.map_or(token.used.to_string(), |uses| format!("{} of {uses}", token.used));
        let node = token.node.as_deref().unwrap_or("any new node");
        cells![&token.id, node, used, until(now(), token.expires_at), &token.created_by]
    });
    out.table(&["ID", "NODE", "USED", "EXPIRES", "CREATED BY"], rows)
}

fn revoke(id: &str, global: &Global) -> Result<Exit, Failure> {
    let id = id.parse::<pki::JoinToken>().map_or(id.to_owned(), |token| token.id());
    let summary = format!(
        "join token {id} revoked; to remove an agent that has used it, run `minijob operator member revoke NODE`"
    );
    Out::new(global).report(&api_client::send(global, &RevokeJoinToken { id })?, &summary)
}
