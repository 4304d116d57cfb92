//! A task starts only on its own data, and no command deletes data that is in use.

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::services::IMAGE;
use serde_json::json;
use support::wait::until;

use super::files::{job, wiki};
use super::{listed, ok, refused, start};

fn expect_alert(cluster: &Cluster, fault: &str) {
    let texts = [fault, "data_missing", "critical", "volume accept", "volume restore"];
    cluster.wait_output(&["alert", "list", "--json"], &texts);
}

/// Returns a job that adds a row to a Docker volume at each start.
fn docker_db() -> String {
    let script = "trap exit TERM; echo row >>/data/rows; sleep 999 & wait";
    format!("name: db\nimage: {IMAGE}\nargs: [sh, -c, '{script}']\nvolumes: ['data:/data']")
}

#[test]
fn pruned_docker_volume_is_not_replaced_with_an_empty_one() {
    let cluster = &start(1, |cluster| cluster.start_docker(&[0]));
    let db = docker_db();
    cluster.deploy(&[&db]);
    assert_eq!(ok(cluster, "exec db -- ls -A /data"), "rows\n");

    ok(cluster, "node drain n0");
    until(LONG_TIMEOUT, "the volume is deleted", || {
        cluster.hosts[0]
            .docker()
            .call("DELETE /volumes/db_data", &json!({}))
            .map_err(|error| format!("{error:?}"))
    });
    ok(cluster, "node uncordon n0");
    expect_alert(cluster, "no longer exists");
    assert_eq!(listed(cluster), ["db.0 n0 missing"]);

    ok(cluster, "volume accept db");
    assert_eq!(ok(cluster, "exec db -- cat /data/rows"), "row\n");

    let typo = cluster.user().submit(&db.replace("data:", "typo:"));
    assert!(typo.code != 0 && typo.stderr.contains("would start without it on db_typo"), "{typo:?}");

    ok(cluster, "stop db");
    let renamed = cluster.user().submit(&db.replace("data:", "typo:"));
    assert!(format!("{renamed:?}").contains("no longer uses its data in db_data on n0"), "{renamed:?}");
    assert!(ok(cluster, "volume list").contains("db_data"));

    ok(cluster, "stop --purge db");
    cluster.wait_output(&["volume", "list"], &["purged", "db_data"]);
}

#[test]
fn short_task_on_a_slow_disk_leaves_the_identity_of_its_data() {
    let cluster = &start(1, |cluster| {
        cluster.on_disk(0, "truncate -s 16M ../image; mkfs.ext4 -q ../image; mount -o loop ../image $PWD");
    });
    cluster.on_disk(0, "mkdir -m 777 data; touch data/rows; mountpoint -q .; fsfreeze -f .");

    std::thread::scope(|scope| {
        scope.spawn(|| cluster.on_disk(0, "sleep 8; fsfreeze -u ."));
        cluster.submit(&job("report", "true", "path: /srv/data", "type: batch"));
    });
    cluster.wait_output(&["status", "report"], &["complete"]);

    cluster.on_disk(0, "rm -r data; mkdir -m 777 data");
    cluster.run(&["restart", "--detach", "report"]);
    cluster.wait_output(&["why", "report"], &["was emptied or replaced"]);
}

#[test]
fn hung_docker_fails_an_import_and_the_data_stays() {
    let cluster = &start(1, |cluster| cluster.start_docker(&[0]));
    let db = docker_db();
    cluster.deploy(&[db, wiki()]);
    ok(cluster, "stop --wait db");
    ok(cluster, "stop --wait wiki");

    let docker = cluster.hosts[0].docker();
    docker.freeze();
    refused(cluster, "volume import db --replace", "Docker did not respond in 15s");
    // A container could be using this directory.
    refused(cluster, "volume import wiki --replace", "cannot find out whether a container uses the data");

    docker.kill();
    docker.ensure_running();
    ok(cluster, "start db");
    assert_eq!(ok(cluster, "exec db -- cat /data/rows"), "row\nrow\n");
}

#[test]
fn replaced_directory_blocks_the_start_until_it_is_back_or_accepted() {
    let mut cluster = start(1, |_| {});
    cluster.deploy(&[wiki()]);

    // After this reboot, the directory looks like the mount point of a missing disk.
    cluster.kill_host(0);
    cluster.on_disk(0, "mv wiki disk; mkdir -m 777 wiki");
    cluster.power_on(0);
    cluster.start_server(0);
    cluster.start_agent(0);
    let cluster = &cluster;
    expect_alert(cluster, "was emptied or replaced");

    // The copy has other inodes, like a restored disk image.
    cluster.on_disk(0, "rmdir wiki; cp -a disk wiki");
    ok(cluster, "restart wiki.0");
    cluster.wait_settled_elsewhere("wiki", &[0], 1);
    assert!(ok(cluster, "volume accept wiki").contains("nothing changed"));

    let changes =
        [("rm wiki/*", "was emptied"), ("rm -r wiki; mkdir -m 777 wiki; touch wiki/new", "with other data")];
    for (change, fault) in changes {
        ok(cluster, "stop --wait wiki");
        cluster.on_disk(0, change);
        refused(cluster, "start wiki", fault);
        cluster.on_disk(0, "test ! -e wiki/log");
        ok(cluster, "volume accept wiki");
        assert_eq!(cluster.on_disk(0, "cat wiki/log"), "start\n");
    }
}

#[test]
fn spool_may_become_empty_while_its_task_runs_but_a_database_may_not() {
    let cluster = &start(1, |_| {});
    let filled = |name, files| {
        let script = format!("cd /mnt; {files}; while test -e a; do sleep 0.1; done; exit 1");
        job(name, &script, &format!("path: /srv/{name}, create: true"), "")
    };
    cluster.deploy(&[filled("spool", "touch a"), filled("db", "mkdir x y; touch a b c d e")]);
    cluster
        .on_disk(0, "timeout 60 sh -c 'until getfattr -d -m flag db | grep -q filled; do sleep 0.1; done'");

    cluster.on_disk(0, "rm -r db/[b-y] db/a spool/a");
    expect_alert(cluster, "/srv/db was emptied");
    cluster.on_disk(0, "timeout 60 sh -c 'until test -e spool/a; do sleep 0.1; done'; test ! -e db/a");
}

#[test]
fn loss_of_old_files_under_a_running_task_is_reported() {
    let cluster = &start(1, |_| {});
    let script = "cd /mnt; touch -d yesterday dump; while test -e dump; do sleep 0.1; done; exit 1";
    cluster.deploy(&[job("cache", script, "path: /srv/cache, create: true", "")]);

    cluster.on_disk(
        0,
        "timeout 60 sh -c 'until getfattr -d -m flag cache | grep -q settled; do sleep 0.1; done'",
    );
    cluster.on_disk(0, "rm cache/dump");
    cluster.wait_output(&["alert", "list", "--json"], &["/srv/cache was emptied while its task ran"]);
}

#[test]
fn loss_is_reported_although_the_task_goes_on_with_new_files() {
    let cluster = &start(1, |_| {});
    let losses = [
        ("notes", "rm notes/db; touch notes/db", "was emptied"),
        ("pages", "mv pages old; mkdir pages; touch pages/db", "was deleted or replaced"),
        ("posts", "cp -a posts copy; mv posts original; mv copy posts", "was deleted or replaced"),
    ];

    for (name, loss, report) in losses {
        let volume = format!("path: /srv/{name}, create: true");
        cluster.deploy(&[job(name, "touch -d yesterday /mnt/db; sleep 999", &volume, "")]);
        let is_settled = format!("getfattr -d -m flag {name} | grep -q settled");
        cluster.on_disk(0, &format!("timeout 60 sh -c 'until {is_settled}; do sleep 0.1; done'; {loss}"));

        cluster.wait_output(
            &["alert", "list", "--json"],
            &[&format!("/srv/{name} {report} while its task ran")],
        );
    }

    ok(cluster, "stop --wait posts");
    refused(cluster, "start posts", "with other data");
}

#[test]
fn loss_while_the_agent_is_down_is_reported() {
    let cluster = &mut start(1, |_| {});
    for name in ["intact", "notes", "posts"] {
        let volume = format!("path: /srv/{name}, create: true");
        cluster.deploy(&[job(name, "touch -d yesterday /mnt/db; sleep 999", &volume, "")]);
        let is_settled = format!("getfattr -d -m flag {name} | grep -q settled");
        cluster.on_disk(0, &format!("timeout 60 sh -c 'until {is_settled}; do sleep 0.1; done'"));
    }

    cluster.kill_agent(0);
    cluster.on_disk(0, "rm notes/db; touch notes/db; mv posts original; cp -a original posts");
    cluster.start_agent(0);

    let reports = ["/srv/notes was emptied", "/srv/posts was deleted or replaced"];
    let status = cluster.wait_output(&["node", "status", "n0"], &reports);
    assert!(!status.contains("/srv/intact was"), "{status}");
}

#[test]
fn old_copy_stays_protected_after_the_report_of_a_loss_has_ended() {
    let cluster = &mut start(2, |_| {});
    cluster.deploy(&[wiki()]);
    cluster.on_disk(0, "touch -d yesterday wiki/page");
    ok(cluster, "volume move wiki n1");

    let is_settled = "getfattr -d -m flag wiki | grep -q settled";
    cluster.on_disk(1, &format!("timeout 60 sh -c 'until {is_settled}; do sleep 0.1; done'"));
    cluster.on_disk(1, "rm wiki/*; head -c 1M /dev/zero >wiki/page");
    cluster.wait_output(&["node", "status", "n1"], &["/srv/wiki was emptied"]);

    // While the flag is there, the next agent would report the loss again.
    cluster.on_disk(1, &format!("timeout 80 sh -c 'while {is_settled}; do sleep 0.1; done'"));
    cluster.kill_agent(1);
    cluster.start_agent(1);
    cluster.wait_output(&["events", "--json"], &["monitored_up"]);

    refused(cluster, "volume rm /srv/wiki --node n0", "may be the last copy");
    refused(cluster, "volume move wiki n0", "may be the last copy");
}

#[test]
fn deleted_directory_of_a_docker_volume_is_reported_and_can_be_accepted() {
    let cluster = &start(1, |cluster| cluster.start_docker(&[0]));
    cluster.deploy(&[docker_db()]);

    let volume = cluster.hosts[0].docker().call("GET /volumes/db_data", &json!(null)).expect("it exists");
    std::fs::remove_dir_all(volume["Mountpoint"].as_str().expect("a path")).expect("removable");
    cluster.wait_output(&["alert", "list", "--json"], &["db_data was deleted or replaced"]);

    ok(cluster, "stop --wait db");
    refused(cluster, "start db", "no longer exists");
    ok(cluster, "volume accept db");
    assert_eq!(ok(cluster, "exec db -- cat /data/rows"), "row\n");
}

#[test]
fn old_copy_is_not_deleted_unasked_after_the_live_data_has_lost_files() {
    let cluster = &start(2, |_| {});
    cluster.deploy(&[wiki()]);
    cluster.on_disk(0, "head -c 100k /dev/urandom >wiki/pages");
    ok(cluster, "volume move wiki n1");

    for (loss, reason) in [("rm wiki/pages", "the current volume on n1 only"), ("rm wiki/log", "is empty")] {
        cluster.on_disk(1, loss);
        refused(cluster, "volume rm /srv/wiki --node n0", reason);
    }
}

#[test]
fn restore_hides_no_privileged_file_under_a_reserved_name() {
    let cluster = &start(1, |_| {});
    cluster.deploy(&[wiki()]);
    ok(cluster, "stop --wait wiki");

    ok(cluster, "volume restore wiki n0");
    cluster.on_disk(
        0,
        "cd wiki; touch log; for dir in lost+found .minijob-import; do install -D -m 4755 log $dir/x; done",
    );
    refused(cluster, "volume restore wiki --finish", "lost+found/x: a set-user-ID");

    cluster.on_disk(0, "rm wiki/lost+found/x");
    ok(cluster, "volume restore wiki --finish");
    assert_eq!(cluster.on_disk(0, "find wiki -name x"), "");
}

#[test]
fn directory_that_two_nodes_share_is_never_taken_for_a_copy() {
    let cluster = &start(2, |cluster| {
        let shared = cluster.disk(0);
        cluster.hosts[1].mounts.last_mut().expect("the disk").0 = shared;
    });
    cluster.deploy(&[wiki()]);
    refused(cluster, "volume move wiki n1", "is not a copy");
    ok(cluster, "stop --wait wiki");
    ok(cluster, "volume move wiki n1 --no-copy");

    for line in ["volume rm /srv/wiki --node n0 --yes", "volume move wiki n0 --yes", "volume restore wiki n0"]
    {
        refused(cluster, line, "is not a copy");
    }
    ok(cluster, "start wiki");
    refused(cluster, "volume rm /srv/wiki --yes", "is not a copy");
    assert_eq!(cluster.on_disk(0, "ls -A wiki; cat wiki/log"), "log\nstart\nstop\nstart\n");
}

#[test]
fn first_placement_goes_to_existing_data_and_a_superseded_copy_is_killed() {
    let cluster = &start(3, |_| {});
    let unpinned = wiki().replace("node: n0", "");
    for host in [1, 2] {
        cluster.on_disk(host, "mkdir -m 777 wiki; touch wiki/page");
    }
    assert!(cluster.user().submit(&unpinned).stderr.contains("/srv/wiki on n1, /srv/wiki on n2"));
    cluster.on_disk(1, "rm wiki/page");
    cluster.deploy(&[&unpinned]);
    assert_eq!(listed(cluster), ["wiki.0 n2 used"]);

    cluster.on_disk(2, "chmod 4755 wiki/page");
    refused(cluster, "volume move wiki n1", "allow_root");

    cluster.net.set_connected(2, false);
    cluster.wait_output(&["why", "wiki"], &["which is down"]);
    let other = cluster.user().submit(&unpinned.replace("wiki", "other"));
    assert!(other.code != 0 && other.stderr.contains("existing volumes of job `other` on n2"), "{other:?}");
    let elsewhere = format!("{}\nconstraints: ['node.name != \"n2\"']", unpinned.replace("wiki", "other"));
    cluster.deploy(&[elsewhere]);
    ok(cluster, "stop --wait other");

    ok(cluster, "volume release wiki");
    cluster.wait_settled_elsewhere("wiki", &[0], 1);

    cluster.net.set_connected(2, true);
    cluster.wait_for_nodes(3);
    cluster
        .wait_job("wiki", "the old copy has stopped", |status| support::cluster::live(status).count() == 1);
    assert_eq!(cluster.on_disk(2, "cat wiki/log"), "start\n", "it had no time for its last write");
    refused(cluster, "volume rm /srv/wiki --node n2", "may be the last copy");
}
