//! The contents of the systemd units.

use std::path::Path;

/// The unit of the server.
pub const SERVER: &str = "minijob-server.service";
/// The unit of the agent.
pub const AGENT: &str = "minijob-agent.service";

/// Returns the unit of the server that runs this program with this file.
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
# It writes to its data directory, and to where snapshots go.
ProtectSystem=full
NoNewPrivileges=yes

[Install]
WantedBy=multi-user.target
"
    )
}

/// Returns the unit of the agent.
#[must_use]
pub(super) fn agent(program: &Path, config: &str) -> String {
    let exec = exec(program, "agent", config);
    format!(
        "[Unit]
Description=minijob agent
# What tasks need is there before them, and goes after them when the machine does.
Wants=network-online.target
After=network-online.target remote-fs.target nss-user-lookup.target docker.service {SERVER}
StartLimitIntervalSec=0

[Service]
ExecStart={exec}
ExecReload=/bin/kill -HUP $MAINPID
Restart=always
RestartSec=1
OOMScoreAdjust=-900
# Tasks and the keeper that holds them outlive the agent. They leave its control group where they can, and what stays there is theirs.
KillMode=process
Delegate=yes
OOMPolicy=continue
TasksMax=infinity
# An agent that still drains its node or stops its tasks asks for more time to end; one that hangs does not.
NotifyAccess=main

[Install]
WantedBy=multi-user.target
"
    )
}

fn exec(program: &Path, command: &str, config: &str) -> String {
    format!("{} {command} --config {config}", quoted(&program.display().to_string()))
}

/// Writes a path as `ExecStart=` reads it: `%` and `$` stand for themselves, and spaces do not split it.
fn quoted(path: &str) -> String {
    let escaped = path.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%").replace('$', "$$");
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+%".contains(c);
    if escaped.chars().all(plain) { escaped } else { format!("\"{escaped}\"") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_one_word_whatever_is_in_it() {
        assert_eq!(quoted("/usr/local/bin/minijob"), "/usr/local/bin/minijob");
        assert_eq!(quoted("/opt/my tools/100%/$x"), "\"/opt/my tools/100%%/$$x\"");
    }

    #[test]
    fn tasks_outlive_the_agents_unit_and_both_units_come_back() {
        let (server, agent) = (server(Path::new("/b"), "/s.yml"), agent(Path::new("/b"), "/a.yml"));
        assert!(agent.contains("\nKillMode=process\n") && agent.contains("\nDelegate=yes\n"));
        for unit in [&server, &agent] {
            assert!(unit.contains("\nRestart=always\n") && unit.contains("\nOOMScoreAdjust=-900\n"));
        }
        assert!(server.contains("\nExecStart=/b server --config /s.yml\n"));
    }
}
