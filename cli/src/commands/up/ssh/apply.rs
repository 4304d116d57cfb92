//! Carries out a plan, one host at a time.

use proto::error::Error;

use super::binary::Binary;
use super::cluster::{Cluster, admin};
use super::host::{Host, quote};
use super::plan::{Plan, Step};
use crate::output::Progress;

/// Installs the distribution's own packages. Service names need nftables.
const INSTALL_PACKAGES: &str = r#"
if command -v apt-get >/dev/null; then
  apt-get update -qq >&2
  install="env DEBIAN_FRONTEND=noninteractive apt-get install -qq -o DPkg::Lock::Timeout=300" docker=docker.io
else
  install="dnf install -q -y" docker=/usr/bin/dockerd
fi
command -v nft >/dev/null || $install nftables >&2
command -v dockerd >/dev/null || docker version >/dev/null 2>&1 || { $install $docker >&2; systemctl enable --now docker; }"#;

pub(super) fn install_packages(host: &Host, progress: &mut Progress) -> Result<(), Error> {
    progress.text(&format!("{host}: installing packages"));
    let installed = host.run(INSTALL_PACKAGES);
    installed
        .map(drop)
        .map_err(|error| error.hint("install Docker and nftables there yourself, and repeat the command"))
}

/// Saves the snapshot that a rollback of the upgrade may need.
pub(super) fn save_snapshot(server: &Host, progress: &mut Progress) -> Result<(), Error> {
    let file = format!("/var/backups/minijob/before-upgrade-{}.snapshot", proto::time::now().0 / 1000);
    server.run("mkdir -p -m 700 /var/backups/minijob")?;
    admin(server, &format!("operator snapshot save {file}"))?;
    progress.text(&format!("{server}: saved {file}"));
    Ok(())
}

/// Installs the binary, and restarts the running services with it. Returns once the cluster is complete again.
pub(super) fn install(
    plan: &Plan<'_>,
    step: &Step<'_>,
    binary: Option<&Binary>,
    progress: &mut Progress,
) -> Result<(), Error> {
    let host = step.host;
    if let Some(binary) = binary.filter(|_| step.installs) {
        progress.text(&format!("{host}: installing minijob"));
        binary.install(host)?;
    }
    if !step.restarts {
        return Ok(());
    }

    progress.text(&format!("{host}: restarting minijob"));
    let output = host.run(&with_warnings("minijob up --restart"))?;
    if let Some(warning) = output.lines().find(|line| line.contains("was not restarted")) {
        return Err(Error::refused(format!("{host}: {warning}")));
    }
    if plan.is_formed {
        Cluster::wait(plan.first_server(), |cluster| {
            cluster.unready_server().or_else(|| missing_node(cluster, host).filter(|_| !step.joins))
        })?;
    }
    Ok(())
}

/// Runs `minijob up` on a host. `key` is the content of the cluster key's file.
pub(super) fn join(
    plan: &Plan<'_>,
    step: &Step<'_>,
    key: &str,
    progress: &mut Progress,
) -> Result<(), Error> {
    let Step { host, address, .. } = step;
    progress.text(&format!("{host}: starting minijob"));

    let up = format!("minijob up --join {} --advertise {address}", quote(&plan.join.join(",")));
    let output = if step.is_server {
        let up = with_warnings(&format!(r#"{up} --key-file "$key""#));
        host.run_with_input(
            &format!(r#"key=$(mktemp -p /run); trap 'rm -f "$key"' EXIT; cat >"$key"; {up}"#),
            key.as_bytes(),
        )?
    } else {
        Cluster::wait(plan.first_server(), |_| None)?;
        let token = admin(
            plan.first_server(),
            &format!("join-token create --quiet --ttl 10m --node {}", quote(host.name())),
        )?;
        host.run_with_input(&with_warnings(&format!(r#"{up} --join-token "$(cat)""#)), token.as_bytes())?
    };

    output
        .lines()
        .map(|line| line.trim_start_matches("minijob: "))
        .for_each(|warning| progress.stderr.notice(&format!("{host}: {warning}")));
    Ok(())
}

/// Returns a script whose output is the standard error of a successful command.
fn with_warnings(command: &str) -> String {
    format!(r#"if text=$({command} 2>&1 >/dev/null); then echo "$text"; else echo "$text" >&2; exit 1; fi"#)
}

pub(super) fn missing_node(cluster: &Cluster, host: &Host) -> Option<String> {
    (!cluster.is_up(host))
        .then(|| format!("node {} is not up; see `journalctl -u minijob-agent` on {host}", host.name()))
}

pub(super) fn enable_ingress(
    plan: &Plan<'_>,
    email: Option<&str>,
    progress: &mut Progress,
) -> Result<(), Error> {
    let mut arguments: Vec<String> = plan.steps.iter().map(|step| quote(step.host.name())).collect();
    arguments.extend(email.map(|email| quote(&format!("--email={email}"))));

    let output = admin(plan.first_server(), &format!("ingress enable {}", arguments.join(" ")))?;
    output.lines().for_each(|line| progress.text(line));
    Ok(())
}
