//! Docker volumes: a Compose project that moves, and the backup examples with restic, PostgreSQL and MinIO.

use std::process::Command;

use faults::cluster::Cluster;
use faults::net::{address, run};
use faults::services::{IMAGE, copy_with_libraries};
use faults::storage::POSTGRES_BIN;
use serde_json::json;
use support::command::{CommandOutput, run_with_stdin};
use support::daemon::Daemon;
use support::paths::{peer, repository};

use super::{listed, ok, refused, start};

const PGDATA: &str = "/var/lib/postgresql/data";

#[test]
fn compose_project_moves_as_a_whole_once_the_target_has_its_images() {
    let cluster = &start(2, |cluster| cluster.start_docker(&[0, 1]));
    let add_image = |host: usize| {
        cluster.hosts[host].docker().image("local.invalid/kept:1", &json!({"Volumes": {"/data": {}}}))
    };
    add_image(0);
    let (file, task) = (
        cluster.net.dir().join("compose.yml"),
        "init: true, command: [sh, -c, 'echo row >>/data/rows; exec sleep 999']",
    );
    let project = format!(
        "name: shop\nvolumes: {{files: }}\nservices:\n  db: {{image: 'local.invalid/kept:1', pull_policy: never, {task}}}\n  \
         web: {{image: '{IMAGE}', {task}, volumes: ['files:/data'], depends_on: [db]}}\n  \
         cache: {{image: '{IMAGE}', init: true, command: [sleep, '999']}}"
    );
    std::fs::write(&file, project).expect("writable");
    ok(cluster, &format!("run {} --node n0", file.display()));
    let before = cluster.pids_of("shop");
    refused(cluster, "volume move shop n1", "would not start on n1");
    assert_eq!(cluster.pids_of("shop"), before);
    add_image(1);
    ok(cluster, "volume move shop n1");
    cluster.wait_settled_elsewhere("shop", &[1], 3);
    ok(cluster, &format!("run {}", file.display()));
    for service in ["db", "web"] {
        assert_eq!(ok(cluster, &format!("exec shop/{service} -- cat /data/rows")), "row\nrow\n");
    }
    assert!(ok(cluster, "volume rm shop_files").contains("from n0"));
    assert_eq!(listed(cluster), ["shop.db.0 n1 used", "shop.web.0 n1 used", "shop.db.0 n0 old copy"]);
}

/// Builds the images of the examples from Debian's programs.
fn add_images(cluster: &mut Cluster) {
    cluster.start_docker(&[0, 1]);
    let programs =
        ["postgres", "initdb", "pg_ctl", "psql", "pg_dump", "../lib/plpgsql.so", "../lib/dict_snowball.so"];
    let programs = programs.map(|name| format!("{POSTGRES_BIN}/{name}").replace("bin/../", ""));
    let config = json!({"Env": [format!("PATH=/bin:{POSTGRES_BIN}"), format!("PGDATA={PGDATA}")], "Volumes": {PGDATA: {}}});
    for host in &cluster.hosts {
        host.docker().image_with("restic/restic:0.18.0", &json!({}), |root| {
            copy_with_libraries(root, &["/usr/bin/restic"])
        });
        host.docker().image_with("postgres:17", &config, |root| {
            copy_with_libraries(root, &Vec::from_iter(programs.iter().map(String::as_str).chain(["/usr/share/postgresql/15"])));
            let script = format!("echo postgres:x:999:999::/tmp:/bin/sh >>etc/passwd; mkdir -p usr/share/zoneinfo; install -d -o 999 .{PGDATA}");
            run(Command::new("sh").args(["-ec", &script]).current_dir(root), "");
        });
    }
}

#[test]
#[ignore = "one minute: tests/run --long faults"]
fn examples_bring_files_and_a_database_back_after_a_host_is_lost() {
    let cluster = start(2, add_images);
    let _minio = start_minio(&cluster);
    for name in ["restic-password", "s3-key-id", "s3-key", "db-password"] {
        assert_eq!(run_with_stdin(cluster.user().command(&["secret", "set", name]), "minioadmin").code, 0);
    }
    let example = |name: &str| {
        let text = std::fs::read_to_string(repository().join(format!("examples/backup/{name}.yml")))
            .expect("an example");
        text.replace("https://s3.example.com", &format!("http://{}:9000", address(0)))
    };
    let wiki = format!(
        "name: wiki\nimage: {IMAGE}\nargs: [sh, -c, 'echo start >>/w/log; exec sleep 999']\nnode: n1\n\
         volumes: {{pages: {{docker: pages}}}}\nmounts: [{{volume: pages, to: /w}}]"
    );
    // Like the official image, it creates a database in an empty volume.
    let script = "cd $PGDATA; test -e base || { initdb -N; echo host all all all trust >>pg_hba.conf; }; exec postgres -i -k /tmp";
    let db = format!(
        "name: db\nimage: postgres:17\nuser: postgres\nnode: n1\nresources: {{memory: 512MiB}}\nargs: [sh, -ec, '{script}']"
    );
    cluster.deploy(&[wiki, db, example("files"), example("postgres")]);
    let sql = |cluster: &Cluster, database, query, result| {
        cluster.wait_output(&["exec", "db", "--", "psql", "-h", "/tmp", "-c", query, database], &[result])
    };
    sql(&cluster, "postgres", "create database shop", "CREATE");
    sql(&cluster, "shop", "create table orders as select 'teapot'", "SELECT 1");
    ok(&cluster, "trigger wiki-backup --wait");
    ok(&cluster, "trigger db-backup --wait");

    cluster.net.set_connected(1, false);
    cluster.wait_output(&["why", "db"], &["minijob volume restore db --from FILE"]);
    for (job, restore) in [("wiki", "files-restore"), ("db", "postgres-restore")] {
        let file = cluster.net.dir().join("restore.yml");
        std::fs::write(&file, example(restore)).expect("writable");
        ok(&cluster, &format!("volume restore {job} --from {} --backup latest --yes", file.display()));
    }
    cluster.net.set_connected(1, true);
    cluster.wait_for_nodes(2);
    for job in ["wiki", "db"] {
        cluster
            .wait_job(job, "the old copy has stopped", |status| support::cluster::live(status).count() == 1);
    }
    sql(&cluster, "shop", "table orders", "teapot");
    assert_eq!(ok(&cluster, "exec wiki -- cat /w/log"), "start\nstart\n");
    assert_eq!(
        listed(&cluster),
        ["db.0 n0 used", "wiki.0 n0 used", "db.0 n1 old copy", "wiki.0 n1 old copy"]
    );
}

fn start_minio(cluster: &Cluster) -> Daemon {
    let mut minio = Command::new(peer("minio"));
    minio.arg("server").arg(cluster.net.dir().join("s3")).env("HOME", cluster.net.dir());
    minio.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off"), ("MINIO_CI_CD", "1")]);
    let daemon = Daemon::spawn(cluster.net.admin_netns().enter(&minio));
    cluster.net.admin_netns().sh("curl -fs --noproxy '*' --retry 60 --retry-delay 1 --retry-all-errors 127.0.0.1:9000/minio/health/cluster");
    daemon
}

#[test]
fn snapshot_in_a_bucket_restores_the_jobs_and_a_failed_upload_raises_an_alert() {
    let cluster = &start(1, |_| {});
    let minio = start_minio(cluster);
    let url = format!("http://{}:9000/backups/cluster", address(0));
    let snapshot = |args: &[&str], secret| -> CommandOutput {
        let mut command = cluster.user().command(&[&["operator", "snapshot"], args].concat());
        command.envs([("AWS_ACCESS_KEY_ID", "minioadmin"), ("AWS_SECRET_ACCESS_KEY", secret)]);
        command.output().expect("it runs").into()
    };

    cluster.submit("name: kept\ncount: 0\ncommand: /bin/true");
    assert_eq!(snapshot(&["bucket", &url], "wrong").code, 1);
    let uploaded = snapshot(&["bucket", &url, "--json"], "minioadmin").json();

    ok(cluster, "stop --purge --wait kept");
    let restored = snapshot(&["restore", uploaded["url"].as_str().expect("a URL"), "--yes"], "minioadmin");
    assert_eq!(restored.code, 0, "{restored:?}");
    assert!(cluster.status("kept").is_ok());

    minio.kill(nix::sys::signal::Signal::SIGKILL);
    ok(cluster, "stop kept");
    cluster.wait_output(&["alert", "list", "--json"], &["snapshot_overdue"]);
}
