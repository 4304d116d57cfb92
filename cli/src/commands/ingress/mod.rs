//! `minijob ingress`: chooses the nodes that serve routes, and shows the routes and their certificates.

pub mod status;

use std::time::Duration;

use proto::api::ingress::{ConfigureIngress, GetIngress, RetryCertificates};
use proto::api::nodes::GetNode;
use proto::error::Error;
use proto::model::{Liveness, NodeIdentity};
use tokio::time::{Instant, sleep};

use crate::api_client::{self, Servers, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;

/// How long `enable` and `disable` wait for the nodes.
const NODE_TIMEOUT: Duration = Duration::from_secs(30);
/// An agent retries within this time, so an older error may already be outdated.
const RETRY_TIME: Duration = Duration::from_secs(7);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const ENABLE_EXAMPLES: &str = "\
Examples:
  minijob ingress enable n1 n2 --email ops@example.com
  minijob ingress enable --trusted-proxies 10.0.0.0/24 --access-log true
  minijob ingress enable --ui minijob.example.com

Nodes and settings that you omit stay as they are. An empty value restores a default.
Ordering a certificate accepts the terms of service of the CA.";

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    pub command: IngressCommand,
}

#[derive(Debug, clap::Subcommand)]
pub enum IngressCommand {
    /// List the ingress nodes, the routes and their certificates
    Status,
    /// Serve the routes of all jobs on these nodes, or change a setting
    #[command(after_help = ENABLE_EXAMPLES, arg_required_else_help = true)]
    Enable(Enable),
    /// Stop serving routes on these nodes, and delete their copies of the keys
    Disable {
        /// Node names or ID prefixes
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<String>,
    },
    /// Retry the failed certificate orders of a job now
    Retry {
        /// Job name
        #[arg(value_name = "JOB")]
        job: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct Enable {
    /// Node names or ID prefixes
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Contact address for the CA
    #[arg(long, value_name = "ADDRESS")]
    email: Option<String>,
    /// ACME directory of the CA [default: Let's Encrypt]
    #[arg(long, value_name = "URL")]
    acme_directory: Option<String>,
    /// PEM file that verifies the ACME server [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    acme_ca_file: Option<String>,
    /// Trust the X-Forwarded-* headers of these addresses and networks, separated by commas
    #[arg(long, value_name = "NETWORKS", value_delimiter = ',')]
    trusted_proxies: Option<Vec<String>>,
    /// Require the PROXY protocol from these load balancers, separated by commas
    #[arg(long, value_name = "NETWORKS", value_delimiter = ',')]
    proxy_protocol: Option<Vec<String>>,
    /// Log each request to ingress/access.log in the agent's data directory [default: false]
    #[arg(long, value_name = "BOOL", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    access_log: Option<bool>,
    /// Serve the web UI and the HTTP API under this domain name
    #[arg(long, value_name = "HOST")]
    ui: Option<String>,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let change = match &args.command {
        IngressCommand::Status => None,
        IngressCommand::Enable(enable) => Some(enable.request()?),
        IngressCommand::Disable { nodes } => {
            Some(ConfigureIngress { disable: nodes.clone(), ..<_>::default() })
        }
        IngressCommand::Retry { job } => return retry(global, job),
    };
    let document = with_servers(global, async |servers| {
        if let Some(change) = change {
            configure(&servers, &change).await?;
        }
        let namespace = global.namespace().unwrap_or_default().to_owned();
        Ok(servers.fetch(&GetIngress { namespace }).await?)
    })?;
    document.print(global, status::show)
}

impl Enable {
    fn request(&self) -> Result<ConfigureIngress, Error> {
        let read = |path: &String| match path.is_empty() {
            true => Ok(String::new()),
            false => std::fs::read_to_string(path)
                .map_err(|error| Error::invalid(format!("cannot read {path}: {error}"))),
        };
        let without_empty = |all: &Vec<String>| all.iter().filter(|it| !it.is_empty()).cloned().collect();
        Ok(ConfigureIngress {
            enable: self.nodes.clone(),
            email: self.email.clone(),
            acme_directory: self.acme_directory.clone(),
            acme_ca: self.acme_ca_file.as_ref().map(read).transpose()?,
            trusted_proxies: self.trusted_proxies.as_ref().map(without_empty),
            proxy_protocol: self.proxy_protocol.as_ref().map(without_empty),
            access_log: self.access_log,
            ui_host: self.ui.clone(),
            ..ConfigureIngress::default()
        })
    }
}

/// Applies a change, and waits until its nodes have started or stopped listening.
async fn configure(servers: &Servers, change: &ConfigureIngress) -> Result<(), Error> {
    servers.send(change).await?;
    let started = Instant::now();
    for name in change.enable.iter().chain(&change.disable) {
        let must_listen = change.enable.contains(name);
        let reason = loop {
            let node = servers.send(&GetNode { name: name.clone() }).await?.node;
            let error =
                node.attributes.get(NodeIdentity::INGRESS_ERROR).filter(|_| started.elapsed() > RETRY_TIME);
            match error {
                _ if node.liveness != Liveness::Up => break Some("the node is down".to_owned()),
                _ if node.attributes.contains_key(NodeIdentity::INGRESS_PORTS) == must_listen => break None,
                Some(error) => break Some(error.clone()),
                None if started.elapsed() > NODE_TIMEOUT => {
                    break Some("its agent has not responded".to_owned());
                }
                None => sleep(POLL_INTERVAL).await,
            }
        };
        if let Some(reason) = reason {
            let verb = if must_listen { "started" } else { "stopped" };
            let message = format!("node {name} has not {verb} serving routes: {reason}");
            let hint =
                "the change is saved, and the node applies it when it can; see `minijob ingress status`";
            return Err(Error::refused(message).hint(hint));
        }
    }
    Ok(())
}

fn retry(global: &Global, job: &str) -> Result<Exit, Failure> {
    let (namespace, name) = global.qualify(job);
    let request = RetryCertificates { name: name.to_owned(), namespace: namespace.to_owned() };
    api_client::fetch(global, &request)?.print(global, |out, written| {
        out.line(&match written.changed {
            true => {
                format!("{job}: ordering its certificates again; `minijob status {job}` shows the result")
            }
            false => format!("{job}: no certificate order has failed"),
        })
    })
}
