//! The contents of the systemd units.

use std::path::Path;

/// The unit of the server.
pub const SERVER: &str = "minijob-server.service";
/// The unit of the agent.
pub const AGENT: &str = "minijob-agent.service";

/// Returns the server's unit file for the given binary and configuration file.
#[must_use]
pub(super) fn server(program: &Path, config: &str) -> String {
    let exec = exec(program, "server", config);
    format!(
        "[Unit]
Description=minijob server
Wants=network-online.target
After=network-online.target
StartLimitIntervalSec=0

[Service]
ExecStart={exec}
ExecReload=/bin/kill -HUP $MAINPID
Restart=always
RestartSec=1
OOMScoreAdjust=-900
LimitNOFILE=65536
# Not strict, because the server writes to its data directory and to the snapshot directory.
ProtectSystem=full
NoNewPrivileges=yes

[Install]
WantedBy=multi-user.target
"
    )
}

/// Returns the agent's unit file for the given binary and configuration file.
#[must_use]
pub(super) fn agent(program: &Path, config: &str) -> String {
    let exec = exec(program, "agent", config);
    format!(
        "[Unit]
Description=minijob agent
# Start after the services that tasks depend on, and stop before them at shutdown.
Wants=network-online.target
After=network-online.target remote-fs.target nss-user-lookup.target docker.service {SERVER}
StartLimitIntervalSec=0

[Service]
ExecStart={exec}
ExecReload=/bin/kill -HUP $MAINPID
Restart=always
RestartSec=1
OOMScoreAdjust=-900
# Tasks and their executor outlive the agent and may remain in its cgroup, so kill only the main process.
KillMode=process
Delegate=yes
OOMPolicy=continue
TasksMax=infinity
# The agent extends the stop timeout while it drains the node or stops tasks. A hung agent is killed.
NotifyAccess=main

[Install]
WantedBy=multi-user.target
"
    )
}

fn exec(program: &Path, command: &str, config: &str) -> String {
    format!("{} {command} --config {config}", quoted(&program.display().to_string()))
}

/// Quotes a path for `ExecStart=`, escaping `%`, `$`, quotes and backslashes.
fn quoted(path: &str) -> String {
    let escaped = path.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%").replace('$', "$$");
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+%".contains(c);
    if escaped.chars().all(plain) { escaped } else { format!("\"{escaped}\"") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_in_paths_are_quoted() {
        assert_eq!(quoted("/usr/local/bin/minijob"), "/usr/local/bin/minijob");
        assert_eq!(quoted("/opt/my tools/100%/$x"), "\"/opt/my tools/100%%/$$x\"");
    }

    #[test]
    fn units_restart_always_and_tasks_outlive_the_agent() {
        let (server, agent) = (server(Path::new("/b"), "/s.yml"), agent(Path::new("/b"), "/a.yml"));
        assert!(agent.contains("\nKillMode=process\n") && agent.contains("\nDelegate=yes\n"));
        for unit in [&server, &agent] {
            assert!(unit.contains("\nRestart=always\n") && unit.contains("\nOOMScoreAdjust=-900\n"));
        }
        assert!(server.contains("\nExecStart=/b server --config /s.yml\n"));
    }
}
