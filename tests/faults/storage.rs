//! Hosts whose agents have separate directories under the same path, and PostgreSQL in such a directory.

use std::path::PathBuf;

use crate::cluster::Cluster;
use crate::services::jobs::SMALL;

/// The path that jobs may mount on every host.
pub const DISK: &str = "/srv";
pub const POSTGRES_BIN: &str = "/usr/lib/postgresql/15/bin";

impl Cluster {
    /// Gives each host its own [`DISK`], for process tasks. Call it before the agents start.
    pub fn add_disks(&mut self) {
        for number in 0..self.hosts.len() {
            let (disk, host) = (self.disk(number), &mut self.hosts[number]);
            std::fs::create_dir_all(&disk).expect("a directory");
            host.mounts.push((disk, DISK.into()));
            host.environment.push(("MINIJOB_ALLOW_PATHS".into(), DISK.into()));
        }
    }

    /// Returns the directory that a host sees as [`DISK`].
    pub fn disk(&self, number: usize) -> PathBuf {
        self.hosts[number].dir().join("disk")
    }

    /// Runs a script in the directory of [`Self::disk`].
    pub fn on_disk(&self, number: usize, script: &str) -> String {
        self.net.admin_netns().sh(&format!("set -e; cd {}; {script}", self.disk(number).display()))
    }

    /// Creates a database on `n1`, and returns the job `db` that serves it.
    pub fn postgres_on_disk(&self) -> String {
        self.on_disk(1, &format!(
            "install -d -o nobody pg; runuser -u nobody -- {POSTGRES_BIN}/initdb --no-sync --no-locale -U postgres pg
             echo 'host all all all trust' >pg/pg_hba.conf
             printf '%s\\n' \"listen_addresses='*'\" \"unix_socket_directories=''\" jit=off >pg/postgresql.conf"
        ));
        format!(
            "name: db\ncommand: {POSTGRES_BIN}/postgres\nargs: [-D, /mnt, -p, '${{port.main}}']\nstop_signal: SIGINT\n\
             ports: {{main: {{to: 5432}}}}\nservices: [{{port: main}}]\nnode: n1\n{SMALL}\n\
             volumes: {{data: {{path: {DISK}/pg}}}}\nmounts: [{{volume: data, to: /mnt}}]"
        )
    }
}
