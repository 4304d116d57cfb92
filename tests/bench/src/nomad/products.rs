//! Command lines, configuration and job files for minijob and for Nomad.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::cluster::{Cluster, HOSTS, Layout, Product, command, output};
use crate::Result;

/// minijob with a cluster key, and therefore with TLS.
pub(super) struct Minijob(PathBuf);

impl Minijob {
    pub(super) fn find() -> Result<Self> {
        let program = support::command::program();
        Ok(Self(program.canonicalize().map_err(|error| format!("{}: {error}", program.display()))?))
    }

    fn daemon(&self, layout: &Layout, role: &str, host: usize, dir: &Path) -> Result<Command> {
        let key = layout.dir.join("cluster.key");
        if !key.exists() {
            output(command(&self.0).args(["operator", "key"]).arg(&key))?;
        }
        let mut daemon = command(&self.0);
        daemon.args([role, "--name", &format!("{role}{host}")]);
        match role {
            "server" => daemon.arg("--key-file").arg(key),
            _ => daemon.arg("--join-token-file").arg(layout.server_dir(0).join("data/join-token")),
        };
        daemon.arg("--data-dir").arg(dir.join("data")).env("MINIJOB_NAMES", "false");
        Ok(daemon)
    }
}

impl Product for Minijob {
    fn program(&self) -> &Path {
        &self.0
    }

    fn server(&self, layout: &Layout, host: usize) -> Result<Command> {
        let addresses = layout.addresses(0);
        let mut server = self.daemon(layout, "server", host, &layout.server_dir(host))?;
        server.args(["--listen", &addresses[host], "--join", &addresses.join(",")]);
        server.args(["--bootstrap-expect", &HOSTS.to_string()]);
        Ok(server)
    }

    fn agent(&self, layout: &Layout, host: usize) -> Result<Command> {
        let mut agent = self.daemon(layout, "agent", host, &layout.agent_dir(host))?;
        agent.args(["--servers", &layout.addresses(0).join(",")]);
        if let Some(consul) = &layout.consul {
            agent.args(["--consul", &consul[host], "--advertise", &Layout::service_ip(host)]);
        }
        Ok(agent)
    }

    fn cli(&self, layout: &Layout) -> Result<Command> {
        let data = layout.server_dir(0).join("data");
        let mut cli = command(&self.0);
        cli.env("MINIJOB_ADDR", layout.addresses(0).join(",")).env("MINIJOB_CA_FILE", data.join("ca.pem"));
        cli.env("MINIJOB_TOKEN", fs::read_to_string(data.join("token"))?.trim()).env("HOME", &layout.dir);
        Ok(cli)
    }

    fn job(&self, layout: &Layout, name: &str, count: usize, script: &Path) -> Result<Vec<String>> {
        let (file, script) = (layout.dir.join("job.yml"), script.display());
        let resources = "{cpu: 10m, memory: 32MiB}";
        fs::write(
            &file,
            format!("name: {name}\ncount: {count}\ncommand: {script}\nresources: {resources}\n"),
        )?;
        Ok(vec!["run".into(), "--detach".into(), file.display().to_string()])
    }

    fn ready_nodes(&self, cluster: &Cluster) -> Result<usize> {
        let nodes = cluster.cli_json(&["node", "--json"])?;
        Ok(items(&nodes["items"]).filter(|node| node["liveness"] == "up").count())
    }

    fn leader(&self, cluster: &Cluster) -> Result<usize> {
        let members = cluster.cli_json(&["server", "members", "--json"])?;
        leader(&members["items"], "voter", "leader", "name")
    }
}

/// Nomad without TLS, with the `raw_exec` driver. It contacts nothing outside the cluster.
pub(super) struct Nomad(PathBuf);

impl Nomad {
    pub(super) fn find() -> Self {
        Self(support::paths::peer("nomad"))
    }

    pub(super) fn version(&self) -> Result<String> {
        Ok(output(command(&self.0).arg("version"))?.lines().next().unwrap_or_default().to_owned())
    }

    fn daemon(&self, layout: &Layout, name: &str, host: usize, dir: &Path, role: &str) -> Result<Command> {
        let consul = layout.consul.as_ref().map_or("127.0.0.1:8500", |all| &all[host]);
        let config = format!(
            r#"name = "{name}"
data_dir = "{}/data"
bind_addr = "127.0.0.1"
disable_update_check = true
advertise {{
  http = "127.0.0.1"
  rpc = "127.0.0.1"
  serf = "127.0.0.1"
}}
consul {{
  address = "{consul}"
  auto_advertise = false
  server_auto_join = false
  client_auto_join = false
}}
{role}"#,
            dir.display()
        );
        let file = layout.dir.join(format!("{name}.hcl"));
        fs::write(&file, config)?;
        let mut daemon = command(&self.0);
        daemon.args(["agent", "-config"]).arg(file);
        Ok(daemon)
    }
}

impl Product for Nomad {
    fn program(&self) -> &Path {
        &self.0
    }

    fn server(&self, layout: &Layout, host: usize) -> Result<Command> {
        let ([http, rpc, serf, _], peers) = (layout.ports[host], layout.addresses(2));
        let role = format!(
            r#"ports {{
  http = {http}
  rpc = {rpc}
  serf = {serf}
}}
server {{
  enabled = true
  bootstrap_expect = {HOSTS}
  server_join {{
    retry_join = {peers:?}
    retry_interval = "1s"
  }}
}}
"#
        );
        self.daemon(layout, &format!("server{host}"), host, &layout.server_dir(host), &role)
    }

    fn agent(&self, layout: &Layout, host: usize) -> Result<Command> {
        let ([.., http], servers) = (layout.ports[host], layout.addresses(1));
        let (ip, unused) =
            (Layout::service_ip(host), if layout.consul.is_some() { "vault" } else { "consul,vault" });
        let role = format!(
            r#"ports {{
  http = {http}
}}
client {{
  enabled = true
  servers = {servers:?}
  network_interface = "lo"
  meta {{
    ip = "{ip}"
  }}
  options {{
    "driver.allowlist" = "raw_exec"
    "fingerprint.denylist" = "env_aws,env_azure,env_digitalocean,env_gce,{unused}"
  }}
}}
plugin "raw_exec" {{
  config {{
    enabled = true
  }}
}}
"#
        );
        self.daemon(layout, &format!("agent{host}"), host, &layout.agent_dir(host), &role)
    }

    fn cli(&self, layout: &Layout) -> Result<Command> {
        let mut cli = command(&self.0);
        cli.env("NOMAD_ADDR", format!("http://{}", layout.addresses(0)[0])).env("HOME", &layout.dir);
        Ok(cli)
    }

    fn job(&self, layout: &Layout, name: &str, count: usize, script: &Path) -> Result<Vec<String>> {
        // minijob spreads the tasks of a group by default. Nomad's default would reserve 300 MB of disk for each task.
        let job = format!(
            r#"job "{name}" {{
  group "main" {{
    count = {count}
    spread {{
      attribute = "${{node.unique.id}}"
    }}
    ephemeral_disk {{
      size = 10
    }}
    task "main" {{
      driver = "raw_exec"
      config {{
        command = "{}"
      }}
      resources {{
        cpu = 20
        memory = 32
      }}
      logs {{
        max_files = 1
        max_file_size = 1
      }}
    }}
  }}
}}
"#,
            script.display()
        );
        let file = layout.dir.join("job.hcl");
        fs::write(&file, job)?;
        Ok(vec!["job".into(), "run".into(), "-detach".into(), file.display().to_string()])
    }

    fn ready_nodes(&self, cluster: &Cluster) -> Result<usize> {
        let nodes = cluster.cli_json(&["node", "status", "-json"])?;
        let is_ready =
            |node: &&Value| node["Status"] == "ready" && node["Drivers"]["raw_exec"]["Healthy"] == true;
        Ok(items(&nodes).filter(is_ready).count())
    }

    fn leader(&self, cluster: &Cluster) -> Result<usize> {
        let raft = cluster.cli_json(&["operator", "api", "/v1/operator/raft/configuration"])?;
        leader(&raft["Servers"], "Voter", "Leader", "Node")
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Finds the leader's host in a list of servers. The other arguments are the product's names of the JSON
/// fields.
fn leader(servers: &Value, voter: &str, leader: &str, name: &str) -> Result<usize> {
    let voters = items(servers).filter(|server| server[voter] == true).count();
    let name = items(servers).find(|server| server[leader] == true).and_then(|server| server[name].as_str());
    let host = (0..HOSTS).find(|host| name.is_some_and(|name| name.starts_with(&format!("server{host}"))));
    host.filter(|_| voters == HOSTS)
        .ok_or_else(|| format!("the servers have not formed a cluster: {servers}").into())
}
