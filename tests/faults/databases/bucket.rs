//! The bucket `backups` in a MinIO that serves HTTPS, as pgBackRest requires.

use std::process::Command;

use faults::cluster::Cluster;
use faults::net::address;
use support::daemon::Daemon;
use support::paths::peer;

/// Returns the text that replaces `s3.example.com` in `pgbackrest.conf`.
pub fn endpoint() -> String {
    format!("{}\nrepo1-storage-verify-tls=n", address(0))
}

pub fn start(cluster: &Cluster) -> Daemon {
    let (admin, dir) = (cluster.net.admin_netns(), cluster.net.dir());
    admin.sh(&format!(
        "cd {}; mkdir -p bucket/backups certs
         openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=s3 -keyout certs/private.key -out certs/public.crt",
        dir.display()
    ));

    let mut minio = Command::new(peer("minio"));
    minio.args(["server", "--address=:443", "--certs-dir"]).args([dir.join("certs"), dir.join("bucket")]);
    minio.env("HOME", dir).envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off"), ("MINIO_CI_CD", "1")]);
    Daemon::spawn(admin.enter(&minio))
}
