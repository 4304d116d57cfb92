//! Hostile container jobs on an agent that gives `allow_root` only to the namespace `infra`.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use serde_json::{Value, json};
use support::cluster::Cluster;
use support::disk::{Disk, with_own_mounts};
use support::docker::{DockerDaemon, Registry};

const IMAGE: &str = "e2e/hostile:1";

/// Starts a cluster whose namespace `shop` may mount the directory `shop`.
fn cluster(docker: &DockerDaemon) -> Cluster {
    docker.image(IMAGE, &json!({}));
    let mut cluster = Cluster::start_with_long_timeout(0);
    std::fs::create_dir_all(cluster.dir().join("shop/data")).expect("writable");
    let socket = format!("--docker-socket={}", docker.socket().display());
    let allowed = format!("--allow-path=shop:{}/shop", cluster.dir().display());
    cluster.add_agent_with(&[&socket, &allowed, "--allow-root=infra"]);
    cluster.wait_for_nodes(1);
    cluster
}

/// Runs a script as the batch job `NAMESPACE/NAME`. Returns the output of `run` if the job fails.
fn run(cluster: &Cluster, name: &str, script: &str, keys: &Value) -> Result<(), String> {
    let (namespace, name) = name.split_once('/').expect("NAMESPACE/NAME");
    let mut job = json!({
        "namespace": namespace, "name": name, "type": "batch", "image": IMAGE, "args": ["sh", "-ec", script],
        "resources": {"cpu": "1m"}, "restart": {"attempts": 0}, "reschedule": {"attempts": 0},
    });
    job.as_object_mut().expect("an object").extend(keys.as_object().expect("an object").clone());
    let output = cluster.submit_with(&job.to_string(), &["--wait"]);
    if output.code == 0 { Ok(()) } else { Err(output.stdout + &output.stderr) }
}

fn volume(volume: Value) -> Value {
    json!({"volumes": {"v": volume}, "mounts": [{"volume": "v", "to": "/v"}]})
}

fn network(network: Value) -> Value {
    json!({"networks": {"n": network}, "docker": {"networks": ["n"]}})
}

fn bind_options(path: &Path) -> Value {
    json!({"type": "none", "o": "bind", "device": path})
}

#[test]
fn containers_get_only_what_their_namespace_has() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let cluster = cluster(docker);
    let etc = json!({"Name": "hostile-etc", "DriverOpts": bind_options("/etc".as_ref())});
    docker.call("POST /volumes/create", &etc).expect("create a volume");
    let registry = Registry::start(docker, true);
    docker.image("hostile-private:1", &json!({"Env": ["PRIVATE=1"]}));
    let (private, _) = registry.push(docker, "hostile-private:1", "hostile-private:1");
    docker.remove_image("hostile-private:1");

    let mut owner = volume(json!({"docker": "hostile-data"}));
    owner["networks"] = json!({"n": {"name": "hostile-net"}});
    owner["docker"] = json!({"networks": ["n"], "auth": {"username": "minijob", "password": "open sesame"}});
    owner["image"] = json!(private);
    assert_eq!(run(&cluster, "shop/owner", "true", &owner), Ok(()));
    let serve = "hostname -i > /tmp/index.html; exec httpd -f -h /tmp -p 80";
    let web = json!({"name": "web", "image": IMAGE, "args": ["sh", "-c", serve], "resources": {"cpu": "1m"}});
    assert_eq!(cluster.submit_with(&web.to_string(), &[]).code, 0);
    let address = cluster.run(&["exec", "web", "--", "cat", "/tmp/index.html"]).stdout;
    let fetch = format!("timeout 2 wget -qO- http://{}/ || exit 7", address.trim());

    let host = json!({"docker": {"network": "host"}});
    let mut relabel = volume(json!({"path": cluster.dir().join("shop")}));
    relabel["mounts"][0]["options"] = json!(["Z"]);
    let nfs = json!({"type": "nfs", "o": "addr=127.0.0.1", "device": ":/"});
    let cases = [
        ("infra", "mknod /tmp/disk b 8 0", host.clone(), ""),
        ("shop", "true", host, "`allow_root: [shop]`"),
        ("shop", "mknod /tmp/disk b 8 0", json!({}), "not permitted"),
        ("shop", "true", relabel, "mounts.options: requires root"),
        (
            "shop",
            "true",
            volume(json!({"docker": "hostile-nfs", "options": nfs})),
            "volumes.v.options: requires",
        ),
        ("shop", "true", network(json!({"driver": "macvlan"})), "networks.n.driver: requires"),
        ("infra", "true", volume(json!({"docker": "hostile-data"})), "belongs to another namespace"),
        ("blog", "true", network(json!({"name": "hostile-net"})), "belongs to another namespace"),
        ("blog", "true", network(json!({"name": "minijob.shop"})), "is reserved"),
        (
            "blog",
            "true",
            volume(json!({"docker": "hostile-etc", "external": true})),
            "not created for namespace",
        ),
        ("default", "true", volume(json!({"docker": "hostile-etc", "external": true})), "binds /etc"),
        ("blog", "true", json!({"image": private}), "no basic auth credentials"),
        ("default", &fetch, json!({}), ""),
        ("blog", &fetch, json!({}), "code 7"),
    ];
    std::thread::scope(|scope| {
        for (number, (namespace, script, keys, expected)) in cases.iter().enumerate() {
            let cluster = &cluster;
            scope.spawn(move || {
                let error =
                    run(cluster, &format!("{namespace}/j{number}"), script, keys).err().unwrap_or_default();
                assert!(
                    error.contains(expected) && error.is_empty() == expected.is_empty(),
                    "{keys}: {error}"
                );
            });
        }
    });
}

/// CVE-2019-5736: a command must not get the binary or the descriptors of the program that starts it.
#[test]
fn commands_in_a_container_are_confined_like_the_container() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let cluster = cluster(docker);
    let confined = ["grep", "^Seccomp:.2", "/proc/self/status"];
    let job = json!({
        "name": "box", "image": IMAGE, "args": ["sleep", "1000"], "resources": {"cpu": "1m"},
        "services": [{"checks": [{"script": confined, "interval": "1s"}]}],
    });
    cluster.submit(&job.to_string());
    cluster.wait_job("box", "the check has a seccomp filter", |status| status["healthy"] == 1);
    let exec = |argv: &[&str]| cluster.run(&[&["exec", "box", "--"], argv].concat());
    assert_eq!(exec(&confined).stdout, "Seccomp:\t2\n");
    let version = cluster.run(&["--version"]).stdout;
    let own = exec(&["/proc/self/exe", "--version"]);
    assert!(!own.stdout.contains(version.trim()), "{own:?}");
}

#[test]
fn bind_source_cannot_be_replaced_after_the_check() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let cluster = cluster(docker);
    let [data, link, outside] = ["shop/data", "shop/link", "outside"].map(|name| cluster.dir().join(name));
    std::fs::create_dir(&outside).expect("writable");
    std::os::unix::fs::symlink(&outside, &link).expect("writable");
    let swap =
        || renameat2(AT_FDCWD, &data, AT_FDCWD, &link, RenameFlags::RENAME_EXCHANGE).expect("both exist");
    let by_options = json!({"docker": "hostile-swapped", "options": bind_options(&data)});
    for (name, source) in [("path", json!({"path": data})), ("options", by_options)] {
        // Docker has the container, and is about to mount the source.
        let created =
            format!("GET /containers/json?all=1&filters={{\"label\":[\"minijob.job=shop/{name}\"]}}");
        let has_ended = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while docker.call(&created, &Value::Null) == Ok(json!([]))
                    && !has_ended.load(Ordering::Relaxed)
                {
                    std::thread::sleep(std::time::Duration::from_millis(1));
                }
                swap();
            });
            let result = run(&cluster, &format!("shop/{name}"), &format!("touch /v/{name}"), &volume(source));
            has_ended.store(true, Ordering::Relaxed);
            assert_eq!(result, Ok(()));
        });
        swap();
        assert!(data.join(name).exists() && !outside.join(name).exists(), "{name}");
    }
}

/// The agent mounts a replaceable source for the duration of a start. With shared propagation, the removal of that
/// mount could also unmount the disks below the source.
#[test]
fn disk_below_a_bind_source_stays_mounted() {
    with_own_mounts(|| {
        let docker = DockerDaemon::start(&[]);
        let _netns = docker.enter();
        let cluster = cluster(&docker);

        let data = cluster.dir().join("shop/data");
        let _disk = Disk::mount(&data.join("disk"), 1 << 20);
        std::fs::write(data.join("disk/row"), "1").expect("writable");

        for name in ["shop/first", "shop/second"] {
            assert_eq!(run(&cluster, name, "cat /v/disk/row", &volume(json!({"path": data}))), Ok(()));
        }
    });
}

/// With the sticky bit, `fs.protected_regular` and `fs.protected_symlinks` would deny the first two commands of the
/// reader. systemd turns both on.
#[test]
fn tasks_with_different_users_share_the_allocation_directory() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let cluster = cluster(docker);

    let task = |user: &str, script: &str| {
        let script = format!("cd $MINIJOB_ALLOC_DIR; {script}");
        json!({"image": IMAGE, "user": user, "args": ["sh", "-ec", script], "resources": {"cpu": "1m"}})
    };
    let mut writer = task("1001", "umask 0; echo one >file; ln -s file link");
    writer["lifecycle"] = json!({"hook": "prestart"});
    let reader = task("1002", "echo two >>file; cat link; rm file");
    let job = json!({
        "name": "pair", "type": "batch", "tasks": {"writer": writer, "reader": reader},
        "restart": {"attempts": 0}, "reschedule": {"attempts": 0},
    });

    let output = cluster.submit_with(&job.to_string(), &["--wait"]);
    assert_eq!(output.code, 0, "{output:?}");
}
