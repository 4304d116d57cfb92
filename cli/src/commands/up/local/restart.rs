//! `minijob up --restart`: switches this host's services to a replaced binary. The packages run it in an upgrade.

use std::path::Path;
use std::time::Duration;

use proto::error::Error;

use super::{Probe, configs};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::install::{AGENT, SERVER, Systemd};
use crate::output::{Out, Stderr};
use crate::runtime;

/// A daemon that cannot read its data exits sooner than this.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// Restarts the server, and then the agent. Stopped services stay stopped.
pub(super) fn main(program: &Path, global: &Global) -> Result<Exit, Failure> {
    // The old processes keep running if this binary refuses their configuration.
    let (server, agent) = configs(global)?;
    let systemd = Systemd { program: "systemctl" };
    let mut out = Out::new(global);
    let mut restarted = Vec::new();
    systemd.run(&["daemon-reload"])?;
    for unit in [SERVER, AGENT].into_iter().filter(|unit| systemd.is_started(unit)) {
        if !systemd.property(unit, "ExecStart").contains(&format!("path={} ", program.display())) {
            Stderr::new(global).notice(&format!(
                "warning: {unit} was not restarted, because it does not run {0}; to change that, repeat your \
                 `{0} up` command",
                program.display()
            ));
            continue;
        }
        let mut probe = if unit == AGENT && agent.join_token_file.value.is_some() {
            Probe::remote(&agent)
        } else {
            Probe::local(&server, &agent)
        };
        probe.needs_node = unit == AGENT;
        restart(systemd, unit, &probe)?;
        restarted.push(unit);
        if !out.json {
            out.line(&format!("restarted {unit}"))?;
        }
    }
    if out.json {
        out.write_json(&serde_json::json!({"changed": !restarted.is_empty(), "restarted": restarted}))?;
    } else if restarted.is_empty() {
        out.line("no service runs this binary; nothing changed")?;
    }
    Ok(Exit::SUCCESS)
}

fn restart(systemd: Systemd<'_>, unit: &str, probe: &Probe) -> Result<(), Failure> {
    systemd.run(&["restart", unit])?;
    let pid = systemd.property(unit, "MainPID");
    // Until the node timeout, the servers list a node as up even if its new agent has failed.
    std::thread::sleep(SETTLE_TIME);
    if pid == "0" || systemd.property(unit, "MainPID") != pid {
        let error = Error::refused(format!("{unit} exited after its restart"));
        return Err(error.hint(format!("see `journalctl -u {unit}`, and upgrade no other host")).into());
    }
    runtime::single_threaded(async { Ok(probe.wait().await.map(drop)?) })
}
