//! `minijob secret`: sets, lists, reads and removes secrets.

mod env_file;
mod set;

use proto::api::secrets::{GetSecret, ListSecrets, RemoveSecret, SecretHistory};
use proto::error::Error;
use proto::ids::JobKey;
use proto::time::now;
use proto::view::{SecretList, SecretView};

use crate::api_client::{self, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Tone, ago, cells};

const EXAMPLES: &str = "\
Examples:
  minijob secret set db-password                   Type the value
  minijob secret set shop/tls-key --from-file key  Set it in namespace shop
  minijob secret import .env                       Set one for each variable
  minijob secret list                              Show which jobs use each one
  minijob secret history db-password               List its versions
  minijob secret get db-password --version 2       Print a value (admin only)
  minijob secret rm db-password                    Remove an unused secret

A job receives db-password as a variable with `secrets: [DB_PASSWORD]`.";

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
    /// Set a secret for each variable of a .env file
    Import(env_file::Args),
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
    match &args.command {
        SecretCommand::Set(args) => {
            with_servers(global, async |servers| set::main(&servers, args, global).await)
        }
        SecretCommand::Import(args) => {
            with_servers(global, async |servers| env_file::main(&servers, args, global).await)
        }
        SecretCommand::List => {
            let namespace = global.namespace().unwrap_or_default().to_owned();
            api_client::fetch(global, &ListSecrets { namespace })?.print(global, show)
        }
        SecretCommand::History { secret } => {
            let JobKey { namespace, name } = global.secret_key(secret);
            api_client::fetch(global, &SecretHistory { name, namespace })?.print(global, show)
        }
        SecretCommand::Get { secret, version } => get(global.secret_key(secret), *version, global),
        SecretCommand::Rm { secret } => remove(global.secret_key(secret), global),
    }
}

fn get(JobKey { namespace, name }: JobKey, version: Option<u64>, global: &Global) -> Result<Exit, Failure> {
    let document = api_client::fetch(global, &GetSecret { name, namespace, version })?;
    let invalid = || Error::internal("the server sent an invalid value");
    let value = document.view.value().ok_or_else(invalid)?;
    document.print(global, |out, _| {
        if out.terminal {
            out.verbatim(String::from_utf8_lossy(&value).trim_end_matches('\n'))
        } else {
            out.bytes(&value)
        }
    })
}

fn remove(id: JobKey, global: &Global) -> Result<Exit, Failure> {
    let summary = format!("secret {id}: removed");
    let result = api_client::send(global, &RemoveSecret { name: id.name, namespace: id.namespace })?;
    Out::new(global).report(&result, &summary)
}

fn show(out: &mut Out, list: &SecretList) -> Result<(), Failure> {
    if list.items.is_empty() {
        return out.line("no secrets; set one with `minijob secret set NAME`");
    }
    out.table(&["SECRET", "VERSION", "SET", "BY", "USED BY", "BEHIND"], list.items.iter().map(row))
}

fn row(secret: &SecretView) -> Vec<Cell> {
    let alerts = secret.used_by_alerts.then_some("(alerts)");
    let name = JobKey::new(&secret.namespace, &secret.name);
    let version = format!("{}{}", secret.version, if secret.has_value { "" } else { " (destroyed)" });
    let users = secret.jobs.iter().map(String::as_str).chain(alerts).collect::<Vec<_>>().join(", ");
    let behind = Cell::toned(Tone::Warn, secret.behind.join(", "));
    cells![name, version, ago(now(), secret.at), &secret.actor, users, behind]
}
