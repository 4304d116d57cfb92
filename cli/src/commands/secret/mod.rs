//! `minijob secret`: sets, lists, reads and removes secrets.

mod set;

use proto::api::secrets::{GetSecret, ListSecrets, RemoveSecret, SecretHistory};
use proto::error::{Error, Kind};
use proto::ids::JobKey;
use proto::time::now;
use proto::view::{SecretList, SecretView};

use super::write_result;
use crate::api_client::Servers;
use crate::api_client::read::Document;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Table, Tone, ago};
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  minijob secret set db-password                   Type the value
  minijob secret set shop/tls-key --from-file key  Set it in namespace shop
  minijob secret list                              Show which jobs use each one
  minijob secret history db-password               List its versions
  minijob secret get db-password --version 2       Print a value (admin only)
  minijob secret rm db-password                    Remove an unused secret

A job receives a secret with `secrets: [{name: db-password, env: DB_PASSWORD}]`.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    pub command: SecretCommand,
}

#[derive(Debug, clap::Subcommand)]
pub enum SecretCommand {
    /// Set secrets and deploy the jobs that use them
    Set(set::Args),
    /// List secrets and the jobs that use them
    List,
    /// List the versions of a secret
    History {
        /// Secret name
        secret: String,
    },
    /// Print the value of a secret, which the audit log records
    Get {
        /// Secret name
        secret: String,
        /// Version to print [default: the current version]
        #[arg(long)]
        version: Option<u64>,
    },
    /// Remove a secret that is not in use
    Rm {
        /// Secret name
        secret: String,
    },
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    runtime::single_threaded(async {
        let (servers, mut out) = (Servers::new(global)?, Out::new(global));
        match &args.command {
            SecretCommand::Set(args) => set::main(&servers, args, global).await,
            SecretCommand::List => {
                let namespace = global.namespace().unwrap_or_default().to_owned();
                let list = servers.fetch(&ListSecrets { namespace }).await?;
                show(&mut out, &list)
            }
            SecretCommand::History { secret } => history(&servers, global.key(secret), &mut out).await,
            SecretCommand::Get { secret, version } => {
                get(&servers, global.key(secret), *version, &mut out).await
            }
            SecretCommand::Rm { secret } => remove(&servers, global.key(secret), &mut out).await,
        }
    })
}

async fn history(
    servers: &Servers,
    JobKey { namespace, name }: JobKey,
    out: &mut Out,
) -> Result<Exit, Failure> {
    show(out, &servers.fetch(&SecretHistory { name, namespace }).await?)
}

async fn get(
    servers: &Servers,
    JobKey { namespace, name }: JobKey,
    version: Option<u64>,
    out: &mut Out,
) -> Result<Exit, Failure> {
    let document = servers.fetch(&GetSecret { name, namespace, version }).await?;
    let value = document
        .view
        .value()
        .ok_or_else(|| Error::new(Kind::Internal, "the server sent an invalid value"))?;
    match (out.json, out.terminal) {
        (true, _) => out.write_raw_json(&document.raw)?,
        (_, true) => out.verbatim(String::from_utf8_lossy(&value).trim_end_matches('\n'))?,
        _ => out.bytes(&value)?,
    }
    Ok(Exit::SUCCESS)
}

async fn remove(servers: &Servers, id: JobKey, out: &mut Out) -> Result<Exit, Failure> {
    let summary = format!("secret {id}: removed");
    let result = servers.send(&RemoveSecret { name: id.name, namespace: id.namespace }).await?;
    write_result::show(out, &result, None, &summary)
}

fn show(out: &mut Out, list: &Document<SecretList>) -> Result<Exit, Failure> {
    if out.json {
        out.write_raw_json(&list.raw)?;
    } else if list.view.items.is_empty() {
        out.line("no secrets; set one with `minijob secret set NAME`")?;
    } else {
        let mut table = Table::new(out, &["SECRET", "VERSION", "SET", "BY", "USED BY", "BEHIND"]);
        list.view.items.iter().for_each(|secret| table.row(row(secret)));
        out.line(&table.render())?;
    }
    Ok(Exit::SUCCESS)
}

fn row(secret: &SecretView) -> Vec<Cell> {
    let alerts = secret.used_by_alerts.then_some("(alerts)");
    vec![
        JobKey::new(&secret.namespace, &secret.name).to_string().into(),
        format!("{}{}", secret.version, if secret.has_value { "" } else { " (destroyed)" }).into(),
        ago(now(), secret.at).into(),
        secret.actor.as_str().into(),
        secret.jobs.iter().map(String::as_str).chain(alerts).collect::<Vec<_>>().join(", ").into(),
        Cell::toned(Tone::Warn, secret.behind.join(", ")),
    ]
}
