//! `minijob registry`: the logins with which all nodes pull private images.

use proto::api::secrets::{ListRegistries, LoginRegistry, LogoutRegistry};

use super::prompt::read_password;
use crate::api_client;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Stderr, Table, cells};

const EXAMPLES: &str = "\
Examples:
  minijob registry login ghcr.io -u deploy                   Ask for the password; valid for the cluster
  minijob registry login ghcr.io -u shop --namespace prod < token
  minijob registry logout ghcr.io

A job's `docker.auth` takes precedence, then the login of its namespace, that of the
cluster, and the node's own `docker login`.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    command: RegistryCommand,
}

#[derive(Debug, clap::Subcommand)]
enum RegistryCommand {
    /// Store a login for all nodes; the password comes from a prompt or from standard input
    Login {
        /// Host of the registry, such as ghcr.io or docker.io
        registry: String,
        /// User name
        #[arg(short, long)]
        username: String,
    },
    /// Remove a login
    Logout {
        /// Host of the registry
        registry: String,
    },
    /// List the logins
    List,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let namespace = global.namespace().unwrap_or_default().to_owned();
    let scope = global.namespace().map_or("all namespaces".to_owned(), |name| format!("namespace {name}"));

    match &args.command {
        RegistryCommand::Login { registry, username } => {
            let password = read_password("the password", Stderr::new(global))?;
            let request =
                LoginRegistry { name: registry.clone(), namespace, username: username.clone(), password };
            let login = api_client::send(global, &request)?;
            let summary = format!(
                "{}: stored the login for {scope}; the next pull shows whether it works",
                login.registry
            );
            Out::new(global).report(&login, &summary)
        }
        RegistryCommand::Logout { registry } => {
            let result = api_client::send(global, &LogoutRegistry { name: registry.clone(), namespace })?;
            Out::new(global).report(&result, &format!("{registry}: removed the login for {scope}"))
        }
        RegistryCommand::List => list(global, namespace),
    }
}

fn list(global: &Global, namespace: String) -> Result<Exit, Failure> {
    let logins = api_client::send(global, &ListRegistries { namespace })?;
    Out::new(global).print(&logins, |out| {
        if logins.is_empty() {
            return out.line("no logins; add one with `minijob registry login`");
        }
        let mut table = Table::new(out, &["REGISTRY", "NAMESPACE", "USER"]);
        for login in &logins {
            let namespace = login.namespace.as_deref().unwrap_or("(all)");
            table.row(cells![Cell::strong(&login.registry), namespace, &login.username]);
        }
        out.line(&table.render())
    })
}
