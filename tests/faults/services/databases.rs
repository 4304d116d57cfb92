//! An image with PostgreSQL and the client of Redis.

use std::path::Path;

use serde_json::json;

use super::copy_with_libraries;
use super::jobs::{FIRST_ON_N1, SMALL};
use crate::cluster::Cluster;

pub const POSTGRES_BIN: &str = "/usr/lib/postgresql/15/bin";
pub const DATABASES_IMAGE: &str = "names/databases:1";

impl Cluster {
    /// Loads the image on hosts whose agents have not started, and returns the job `db`.
    pub fn prepare_postgres(&mut self, hosts: &[usize]) -> String {
        let (data, probe) = (self.net.dir().join("pgdata"), self.bin_dir().join("probe"));
        for number in hosts {
            let host = &mut self.hosts[*number];
            host.docker().image_with(DATABASES_IMAGE, &json!({"StopSignal": "SIGINT"}), |root| {
                let server = format!("{POSTGRES_BIN}/postgres");
                copy_with_libraries(
                    root,
                    &[
                        &server,
                        &format!("{POSTGRES_BIN}/pg_isready"),
                        "/usr/bin/redis-cli",
                        "/usr/share/postgresql/15/timezonesets",
                    ],
                );
                std::fs::create_dir_all(root.join("usr/lib/postgresql/15/lib")).expect("writable");
                std::fs::copy(&probe, root.join("bin/probe")).expect("copy the probe");
            });
            host.environment.push(("MINIJOB_ALLOW_PATHS".into(), data.display().to_string()));
        }
        postgres(self, &data)
    }
}

/// Creates a database in a directory that all hosts share, and returns a job that does not declare its port.
fn postgres(cluster: &Cluster, data: &Path) -> String {
    let data = data.display();
    cluster.net.admin_netns().sh(&format!(
        "install -d -o nobody {data}; cd /
         runuser -u nobody -- {POSTGRES_BIN}/initdb --no-sync --no-locale -U postgres {data}
         echo 'host all all all trust' >{data}/pg_hba.conf
         printf '%s\\n' \"listen_addresses='*'\" \"unix_socket_directories=''\" fsync=off jit=off >{data}/postgresql.conf"
    ));
    format!(
        "name: db\nimage: {DATABASES_IMAGE}\nargs: [{POSTGRES_BIN}/postgres, -D, /data]\nuser: nobody\n{SMALL}\n\
         volumes: {{data: {{path: {data}, shared: true}}}}\nmounts: [{{volume: data, to: /data}}]\n{FIRST_ON_N1}"
    )
}
