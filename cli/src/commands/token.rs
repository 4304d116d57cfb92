//! `minijob token` and `minijob whoami`: API tokens.

use std::time::Duration;

use proto::error::Error;
use proto::model::access::{Role, Scope, only_namespace, show_scopes};
use proto::time::{millis, now};
use proto::view::{NewToken, TokenList, TokenView};
use proto::wire::v1;
use proto::wire::v1::tokens_client::TokensClient;

use crate::api_client::read::{Document, parse_document};
use crate::api_client::{Client, Servers};
use crate::commands::write_result;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Stderr, Table, Tone, ago, until};
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  minijob token create ann --role operator
  minijob token create ci --role deployer --scope shop --ttl 90d > ci.token
  minijob token create web-team --role viewer --scope 'shop/web-*'
  minijob token list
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
    /// Limit the token to a namespace, or to the jobs that match NAMESPACE/GLOB (repeatable)
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<Scope>,
    /// Time until the token expires, such as 30d [default: never]
    #[arg(long, value_name = "DURATION", value_parser = proto::units::parse_duration)]
    ttl: Option<Duration>,
}

pub(super) fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    runtime::single_threaded(async {
        let servers = Servers::new(global)?;
        match &args.command {
            TokenCommand::Create(args) => create(&servers, args, &mut out, Stderr::new(global)).await?,
            TokenCommand::List => match fetch(&servers).await? {
                list if out.json => out.write_raw_json(&list.raw)?,
                list => show(&mut out, &list.view.items)?,
            },
            TokenCommand::Revoke { name } => {
                let request =
                    v1::RevokeTokenRequest { request_id: write_result::request_id(), name: name.clone() };
                let call = |client: Client| {
                    let request = request.clone();
                    async move { TokensClient::new(client.transport).revoke_token(request).await }
                };
                let result = write_result::parse_reply(&servers.call(call).await?)?;
                write_result::show(&mut out, &result, None, &format!("{name}: revoked"))?;
            }
        }
        Ok(Exit::SUCCESS)
    })
}

pub(super) fn whoami(global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    let call = |client: Client| async move {
        TokensClient::new(client.transport).who_am_i(v1::WhoAmIRequest {}).await
    };
    let document = runtime::single_threaded(async { Ok(Servers::new(global)?.call(call).await?) })?;
    match parse_document::<TokenView>(document)? {
        own if out.json => out.write_raw_json(&own.raw)?,
        own => show(&mut out, &[own.view])?,
    }
    Ok(Exit::SUCCESS)
}

/// Lists all tokens.
///
/// # Errors
/// See [`Servers::call`].
pub async fn fetch(servers: &Servers) -> Result<Document<TokenList>, Error> {
    let call = |client: Client| async move {
        TokensClient::new(client.transport).list_tokens(v1::ListTokensRequest {}).await
    };
    parse_document(servers.call(call).await?)
}

async fn create(servers: &Servers, args: &Create, out: &mut Out, stderr: Stderr) -> Result<(), Failure> {
    let request = v1::CreateTokenRequest {
        request_id: write_result::request_id(),
        name: args.name.clone(),
        role: args.role.clone(),
        scopes: args.scopes.iter().map(Scope::to_string).collect(),
        ttl_ms: args.ttl.map(millis),
        token: Some(proto::token::generate(only_namespace(&args.scopes))),
    };
    let call = |client: Client| {
        let request = request.clone();
        async move { TokensClient::new(client.transport).create_token(request).await }
    };
    let created = parse_document::<NewToken>(servers.call(call).await?)?;
    if out.json {
        return out.write_raw_json(&created.raw);
    }
    out.verbatim(&created.view.token)?;
    stderr.notice(&format!("created token `{}`; store it now, because it cannot be shown again", args.name));
    Ok(())
}

fn show(out: &mut Out, tokens: &[TokenView]) -> Result<(), Failure> {
    let (mut table, now) = (Table::new(out, &["NAME", "ROLE", "SCOPE", "EXPIRES", "CREATED", "BY"]), now());
    for token in tokens {
        table.row(vec![
            Cell::toned(Tone::Strong, &token.name),
            token.role.as_str().into(),
            if token.scopes.is_empty() { "all namespaces".into() } else { show_scopes(&token.scopes).into() },
            match token.expires_at {
                None => "never".into(),
                Some(at) if at <= now => Cell::toned(Tone::Bad, format!("expired {}", ago(now, at))),
                Some(at) => until(now, at).into(),
            },
            token.created_at.map_or_else(|| "-".to_owned(), |at| ago(now, at)).into(),
            token.created_by.as_deref().unwrap_or("-").into(),
        ]);
    }
    out.line(&table.render())
}
