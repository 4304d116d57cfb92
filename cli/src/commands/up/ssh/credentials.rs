//! The files that `up --ssh` leaves on the user's machine: the cluster key and a context.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use proto::api::tokens::WhoAmI;
use proto::error::Error;
use proto::key::ClusterKey;
use proto::names::suggest_name;

use super::cluster::{CA_FILE, Cluster, admin};
use super::host::Host;
use super::plan::Plan;
use crate::api_client::with_servers;
use crate::config::contexts;
use crate::exit::Failure;
use crate::global::{Context, Credential, Global};

/// The key is not in the current directory, from which it would get into an image or a repository.
pub(super) fn default_key_file(first: &Host) -> Result<PathBuf, Error> {
    let contexts = contexts::path().ok_or_else(|| Error::refused("HOME is not set"))?;
    Ok(contexts.with_file_name(format!("cluster-{}.key", suggest_name(&first.destination.login))))
}

/// Returns the content of the key's file: that of a server, of `--key-file`, or of a new one.
pub(super) fn cluster_key(hosts: &[Host], given: Option<&Path>) -> Result<String, Error> {
    let read = |file: &Path| {
        let keys = ClusterKey::read_all(file).map_err(|error| Error::refused(error.to_string()))?;
        Ok::<_, Error>(keys.iter().map(ClusterKey::reveal).collect::<Vec<_>>().join("\n"))
    };
    let given = given.map(read).transpose()?;

    if let Some(server) = hosts.iter().find(|host| host.has("join")) {
        let key = server.run("cat /etc/minijob/cluster.key")?;
        if given.is_some_and(|given| !key.contains(&given)) {
            return Err(Error::refused(format!("{server} has another cluster key")).hint("omit --key-file"));
        }
        return Ok(key);
    }
    if let Some(key) = given {
        return Ok(key);
    }

    let file = default_key_file(&hosts[0])?;
    if !file.exists() {
        // A missing directory is reported with the file.
        file.parent().map(std::fs::create_dir_all);
        ClusterKey::generate()
            .and_then(|key| key.write_new(&file))
            .map_err(|error| Error::refused(error.to_string()))?;
    }
    read(&file)
}

/// Makes the cluster the current context, and returns the context's name. It leads through SSH unless the servers
/// answer directly.
pub(super) fn save_context(plan: &Plan<'_>, cluster: &Cluster) -> Result<String, Failure> {
    let server = plan.first_server();
    let ca = server.run(&format!("cat {CA_FILE}"))? + "\n";
    let all = contexts::load()?;
    let existing = all.by_name.values().find_map(|context| Some((context, own_token(context, &ca)?)));

    let base = suggest_name(server.name());
    let mut names = (1..).map(|number| if number == 1 { base.clone() } else { format!("{base}-{number}") });
    let new_name = names.find(|name| !all.by_name.contains_key(name)).unwrap_or_default();

    if let Some((context, token)) = &existing {
        let addresses = context.addresses.iter().map(|address| address.with_route()).collect::<Vec<_>>();
        let is_complete = cluster
            .join
            .iter()
            .all(|server| context.addresses.iter().any(|it| it.host_and_port() == *server));
        if is_complete && connect(&addresses, token).is_ok() {
            contexts::set_current(&all, &context.name)?;
            return Ok(context.name.clone());
        }
    }

    let name = existing.as_ref().map_or(new_name, |(context, _)| context.name.clone());
    let (token, addresses) = match existing.map(|(_, token)| (route(plan, cluster, &token), token)) {
        Some((Ok(addresses), token)) => (token, addresses),
        _ => {
            let user = suggest_name(&std::env::var("USER").unwrap_or_else(|_| "user".to_owned()));
            let token = admin(
                server,
                &format!("token create {user}-{:04x} --role admin", proto::ids::random_u64() as u16),
            )?;
            (token.clone(), route(plan, cluster, &token)?)
        }
    };
    contexts::save_login(&name, &addresses, &token, &ca)?;
    Ok(name)
}

/// Returns the token of a context that `login` or `up --ssh` has saved for the cluster with this CA.
fn own_token(context: &Context, ca: &str) -> Option<String> {
    let Credential::File(file) = &context.token else { return None };
    let token = std::fs::read_to_string(file).ok()?.trim().to_owned();
    (proto::token::Cluster::of(&token)?.fingerprint == proto::token::ca_fingerprint(ca)).then_some(token)
}

/// Returns addresses at which the servers accept the token.
fn route(plan: &Plan<'_>, cluster: &Cluster, token: &str) -> Result<Vec<String>, Failure> {
    if connect(&cluster.join[..1], token).is_ok() {
        return Ok(cluster.join.clone());
    }

    let through_ssh = |server: &String| {
        let endpoint = server.parse::<SocketAddr>().ok();
        let own =
            plan.steps.iter().find(|step| endpoint.is_some_and(|endpoint| endpoint.ip() == step.address));
        match own.zip(endpoint) {
            Some((step, _)) if step.host.own_addresses().any(|address| address == step.address) => {
                format!("ssh://{}/{server}", step.host)
            }
            Some((step, behind_nat)) => format!("ssh://{}/127.0.0.1:{}", step.host, behind_nat.port()),
            None => format!("ssh://{}/{server}", plan.first_server()),
        }
    };
    let addresses: Vec<String> = cluster.join.iter().map(through_ssh).collect();
    connect(&addresses, token).map(|()| addresses)
}

fn connect(addresses: &[String], token: &str) -> Result<(), Failure> {
    let global =
        Global { addr: Some(addresses.join(",")), token: Some(token.to_owned()), ..Global::default() };
    let hint = "the cluster is up; to reach it, open its TCP port, or allow TCP forwarding and load your SSH key with `ssh-add`";
    with_servers(&global, async |servers| {
        Ok(servers.send(&WhoAmI {}).await.map(drop).map_err(|error| error.hint(hint))?)
    })
}
