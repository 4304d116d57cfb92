//! `minijob token` and `minijob whoami`: API tokens.

use std::time::Duration;

use proto::api::DurationParam;
use proto::api::tokens::{CreateToken, ListTokens, RevokeToken, RotateToken, WhoAmI};
use proto::error::Error;
use proto::model::access::{Role, Scope, only_namespace, show_scopes};
use proto::time::now;
use proto::view::TokenView;

use crate::api_client::{self, Servers, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Stderr, Tone, ago, cells, until};

const EXAMPLES: &str = "\
Examples:
  minijob token create ann --role operator
  minijob token create ci --role deployer --scope shop --ttl 90d > ci.token
  minijob token create web-team --role viewer --scope 'shop/web-*'
  minijob token create previews --role operator --scope 'pr-*'
  minijob token list
  minijob token rotate ci > ci.token.new
  minijob token revoke ci

Roles, each of which includes the previous one:
  viewer    Read status, events and logs
  deployer  Run and change jobs, and set secrets
  operator  Use exec, and manage nodes and alerts
  admin     Manage tokens, keys, settings and snapshots";

const WHOAMI_EXAMPLES: &str = "\
Examples:
  minijob whoami
  minijob whoami --json | jq -r .expires_at";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Debug, clap::Args)]
#[command(after_help = WHOAMI_EXAMPLES)]
pub struct WhoamiArgs {}

#[derive(Debug, clap::Subcommand)]
enum TokenCommand {
    /// Create a token and print it once
    #[command(after_help = EXAMPLES)]
    Create(Create),
    /// List all tokens
    List,
    /// Give a token a new secret and print it once; the old one keeps working for a time
    Rotate(Rotate),
    /// Revoke a token and end its open requests
    Revoke {
        /// Token name
        #[arg(value_name = "TOKEN-NAME")]
        name: String,
    },
}

#[derive(Debug, clap::Args)]
struct Create {
    /// Name of the person or program, shown in events and in the audit log
    name: String,
    /// What the token may do
    #[arg(long, value_parser = Role::ALL.map(Role::as_str))]
    role: String,
    /// Limit the token to NAMESPACE or NAMESPACE/JOB, in which * matches any characters (repeatable)
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<Scope>,
    /// Time until the token expires, such as 30d [default: never]
    #[arg(long, value_name = "DURATION", value_parser = proto::units::parse_duration)]
    ttl: Option<Duration>,
}

#[derive(Debug, clap::Args)]
struct Rotate {
    /// Token name
    #[arg(value_name = "TOKEN-NAME")]
    name: String,
    /// Time until the new secret expires [default: the token's previous TTL]
    #[arg(long, value_name = "DURATION", value_parser = proto::units::parse_duration)]
    ttl: Option<Duration>,
    /// How long the old secret keeps working, unless it expires earlier; use 0s after a leak [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = proto::units::parse_duration)]
    grace: Option<Duration>,
}

pub(super) fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    with_servers(global, async |servers| match &args.command {
        TokenCommand::Create(args) => create(&servers, args, global).await,
        TokenCommand::Rotate(args) => rotate(&servers, args, global).await,
        TokenCommand::List => {
            servers.fetch(&ListTokens {}).await?.print(global, |out, it| show(out, &it.items))
        }
        TokenCommand::Revoke { name } => {
            let result = servers.send(&RevokeToken { name: name.clone() }).await?;
            Out::new(global).report(&result, &format!("{name}: revoked"))
        }
    })
}

pub(super) fn whoami(global: &Global) -> Result<Exit, Failure> {
    api_client::fetch(global, &WhoAmI {})?.print(global, |out, own| show(out, std::slice::from_ref(own)))
}

async fn create(servers: &Servers, args: &Create, global: &Global) -> Result<Exit, Failure> {
    let request = CreateToken {
        name: args.name.clone(),
        role: args.role.parse().map_err(|message: String| Error::invalid(message))?,
        scopes: args.scopes.clone(),
        ttl: args.ttl.map(DurationParam),
        token: Some(proto::token::generate(only_namespace(&args.scopes))),
    };
    servers.fetch(&request).await?.print(global, |out, created| {
        out.verbatim(&created.token)?;
        let text = format!("created token `{}`; store it now, because it cannot be shown again", args.name);
        Stderr::new(global).notice(&text);
        if proto::token::Cluster::of(&created.token).is_some() {
            Stderr::new(global).notice("paste it into `minijob login`, or set it as MINIJOB_TOKEN in CI");
        }
        Ok(())
    })
}

async fn rotate(servers: &Servers, args: &Rotate, global: &Global) -> Result<Exit, Failure> {
    // The client generates the secret, so that a retry is safe. Its prefix depends on the token's scopes.
    let known = servers.send(&ListTokens {}).await?.items.into_iter().find(|it| it.name == args.name);
    let request = RotateToken {
        name: args.name.clone(),
        ttl: args.ttl.map(DurationParam),
        grace: args.grace.map(DurationParam),
        token: known.map(|known| proto::token::generate(only_namespace(&known.scopes))),
    };
    servers.fetch(&request).await?.print(global, |out, rotated| {
        out.verbatim(&rotated.token)?;
        let old = rotated.view.old_secret_expires_at.map(|at| format!("expires {}", until(now(), at)));
        let old = old.as_deref().unwrap_or("no longer works");
        let text = format!("rotated token `{}`; store the new secret now; the old one {old}", args.name);
        Stderr::new(global).notice(&text);
        Ok(())
    })
}

fn show(out: &mut Out, tokens: &[TokenView]) -> Result<(), Failure> {
    let now = now();
    let rows = tokens.iter().map(|token| {
        let scopes = if token.scopes.is_empty() { "all namespaces" } else { &show_scopes(&token.scopes) };
        let old = token.old_secret_expires_at.map(|at| format!(" (old secret: {})", until(now, at)));
        let old = old.unwrap_or_default();
        let expires = match token.expires_at {
            None => format!("never{old}").into(),
            Some(at) if at <= now => Cell::toned(Tone::Bad, format!("expired {}", ago(now, at))),
            Some(at) => format!("{}{old}", until(now, at)).into(),
        };
        let created = token.created_at.map_or_else(|| "-".to_owned(), |at| ago(now, at));
        let by = token.created_by.as_deref().unwrap_or("-");
        cells![Cell::strong(&token.name), token.role, scopes, expires, created, by]
    });
    out.table(&["NAME", "ROLE", "SCOPE", "EXPIRES", "CREATED", "BY"], rows)
}
