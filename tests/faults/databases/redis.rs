//! The recipe `redis-ha`, with a client that knows nothing of Sentinel.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::net::run;
use faults::services::jobs::Driver;
use faults::services::{Caller, copy_with_libraries};
use nix::sys::signal::Signal;
use serde_json::json;
use support::process::signal;
use support::wait::until;

const IMAGE: &str = "redis:7.2-alpine";

/// The members run on `n1` to `n3`. `n0` has the server and the client, and is the spare node.
struct Site {
    cluster: Cluster,
    client: Caller,
}

struct Member {
    name: String,
    host: usize,
}

impl Site {
    /// Starts the cluster and the client, and writes the recipe without deploying it.
    fn prepare() -> Self {
        let mut cluster = Cluster::for_names(4);
        cluster.start_docker(&[0, 1, 2, 3]);
        for host in &cluster.hosts {
            host.docker().image_with(IMAGE, &json!({}), |root| {
                copy_with_libraries(root, &["/usr/bin/redis-server", "/usr/bin/redis-cli"]);
                fs::write(root.join("etc/passwd"), "redis:x:999:999::/:/bin/sh\n").expect("writable");
                fs::create_dir(root.join("data")).expect("writable");
                fs::set_permissions(root.join("data"), fs::Permissions::from_mode(0o777)).expect("writable");
            });
        }
        cluster.bootstrap();
        cluster.run_ok(&["alert", "add", "command", "/bin/true"]);
        cluster.run_ok(&["secret", "set", "--generate", "redis-password"]);

        let client = cluster.caller(0);
        let password = "secrets: [{name: redis-password, env: REDISCLI_AUTH}]";
        cluster.deploy(&[client.job("client", Driver::Process, password)]);
        cluster.run_ok(&["node", "cordon", "n0"]);

        let site = Self { cluster, client };
        site.run("init redis-ha");
        site
    }

    #[track_caller]
    fn run(&self, line: &str) {
        let mut command = self.cluster.user().command(&Vec::from_iter(line.split(' ')));
        let output = command.current_dir(self.cluster.shared_dir()).output().expect("it runs");
        assert!(output.status.success(), "{line}: {output:?}");
    }

    fn primary(&self) -> Member {
        until(LONG_TIMEOUT, "a member is the primary", || {
            let status = self.cluster.status("redis")?;
            let primary =
                support::cluster::live(&status).find(|alloc| alloc["replication_role"] == "primary");
            let primary = primary.ok_or_else(|| status.to_string())?;

            let text = |key: &str| primary[key].as_str().expect("a string").to_owned();
            Ok::<_, String>(Member {
                name: text("name"),
                host: text("node_name")[1..].parse().expect("a number"),
            })
        })
    }

    /// Returns the process ID of the member's Redis server.
    fn server_pid(&self, member: &Member) -> u32 {
        let docker = self.cluster.hosts[member.host].docker();
        let get = |path: &str| docker.call(&format!("GET {path}"), &json!({})).expect("Docker answers");

        let containers = get("/containers/json");
        let mut containers = containers.as_array().expect("a list").iter();
        let server = containers.find(|it| it["Command"] == "sh /member.sh server").expect("a server");
        let id = server["Id"].as_str().expect("an ID");

        // The container's first process is Docker's init.
        let init = get(&format!("/containers/{id}/json"))["State"]["Pid"].to_string();
        let child = run(Command::new("pgrep").args(["--oldest", "--parent", &init]), "");
        child.trim().parse().expect("a process ID")
    }

    fn wait_healthy(&self) {
        self.cluster.wait_job("redis", "all members are healthy", |status| status["health"] == "healthy");
    }

    /// Writes during `action`. Returns the longest pause in milliseconds, and the number of acknowledged writes that are lost.
    fn write_during(&self, action: impl FnOnce()) -> (u64, usize) {
        let dir = self.cluster.shared_dir().display().to_string();
        self.client.run(&format!("cd {dir}; rm -f end; : >acknowledged")).expect("writable");
        let mut writer = self.client.start(&format!(
            "cd {dir}; until [ -e end ]; do now=$(date +%s%3N); \
             [ \"$(redis-cli -h redis sadd writes $now 2>&1)\" = 1 ] && echo $now >>acknowledged; sleep 0.1; done; echo ended"
        ));

        let times =
            |text: String| BTreeSet::from_iter(text.lines().filter_map(|line| line.parse::<u64>().ok()));
        let acknowledged = || times(self.client.run(&format!("cat {dir}/acknowledged")).expect("readable"));
        let wait_for_writes = || {
            let before = acknowledged().len();
            until(LONG_TIMEOUT, "writes succeed", || {
                (acknowledged().len() > before + 2).then_some(()).ok_or("none".to_owned())
            });
        };

        wait_for_writes();
        action();
        wait_for_writes();
        fs::write(format!("{dir}/end"), "").expect("writable");
        assert_eq!(writer.line().as_deref(), Ok("ended"));

        let written = acknowledged();
        let stored =
            times(self.client.run("redis-cli -h redis smembers writes").expect("the primary answers"));
        let pauses = written.iter().zip(written.iter().skip(1)).map(|(earlier, later)| later - earlier);
        (pauses.max().expect("several writes"), written.difference(&stored).count())
    }

    fn assert_all_members_have_the_key(&self) {
        for slot in 0..3 {
            self.client.wait_for(&format!("redis-cli -h redis-{slot} get order"), Ok("42"));
        }
    }
}

/// A Sentinel that knows no replica cannot fail over. It first asks the primary within a second of the primary's
/// start, and then only every 10 seconds.
#[test]
#[ignore = "one minute: tests/run --long databases"]
fn redis_is_healthy_only_when_each_sentinel_knows_a_replica() {
    let site = Site::prepare();

    // The replicas get their password, and so appear on the primary, only after that first request.
    let connect_late = r#"echo 'masterauth wrong' >>$file
        { until [ "$(ask "$primary" 6379 ping)" = PONG ]; do sleep 0.1; done
          sleep 1.5
          ask 127.0.0.1 6379 config set masterauth "$REDISCLI_AUTH"; } &"#;
    let path = site.cluster.shared_dir().join("redis-ha/member.sh");
    let script = fs::read_to_string(&path).expect("readable");
    let first_start = "echo 'replica-priority 0' >>$file";
    assert!(script.contains(first_start), "{script}");
    let delayed = format!("{first_start}\n[ $primary = $self ] || {{ {connect_late} }}");
    fs::write(&path, script.replace(first_start, &delayed)).expect("writable");

    site.run("run redis-ha/redis.yml");

    for slot in 0..3 {
        let known = site.client.run(&format!("redis-cli -h redis-{slot} -p 26379 sentinel replicas main"));
        assert!(known.as_ref().is_ok_and(|list| list.contains(":6379")), "Sentinel {slot}: {known:?}");
    }
}

#[test]
#[ignore = "two minutes: tests/run --long databases"]
fn redis_keeps_its_data_through_a_killed_and_a_frozen_primary() {
    let site = Site::prepare();
    site.run("run redis-ha/redis.yml");
    assert_eq!(site.client.run("redis-cli -h redis set order 42").as_deref(), Ok("OK"));

    let killed = site.server_pid(&site.primary());
    let (pause, lost) = site.write_during(|| signal(killed, Signal::SIGKILL));
    println!("killed primary: writes paused for {pause} ms");
    assert_eq!(lost, 0);
    site.wait_healthy();

    // Its connections stay open, and its check of the role hangs instead of failing.
    let frozen = site.primary();
    let pid = site.server_pid(&frozen);
    let (pause, lost) = site.write_during(|| signal(pid, Signal::SIGSTOP));
    println!("frozen primary: writes paused for {pause} ms");
    assert_eq!(lost, 0);
    assert_ne!(site.primary().name, frozen.name);

    // The server resumes as a primary, until Sentinel makes it a replica. It must get no writes meanwhile.
    let (_, lost) = site.write_during(|| {
        signal(pid, Signal::SIGCONT);
        let role = format!("redis-cli -h {} role | head -n 1", frozen.name.replace('.', "-"));
        site.client.wait_for(&role, Ok("slave"));
        site.wait_healthy();
    });
    assert_eq!(lost, 0);
    site.assert_all_members_have_the_key();
}

#[test]
#[ignore = "five minutes: tests/run --long databases"]
fn redis_keeps_its_data_through_an_empty_primary_a_restart_and_a_lost_host() {
    let site = Site::prepare();
    site.run("run redis-ha/redis.yml");
    let Site { cluster, client } = &site;
    assert_eq!(client.run("redis-cli -h redis set order 42").as_deref(), Ok("OK"));
    client.wait_for("redis-cli -h redis-replicas get order", Ok("42"));
    for port in [6379, 26379] {
        let answer = client.run(&format!("env -u REDISCLI_AUTH redis-cli -h redis-0 -p {port} ping"));
        assert!(format!("{answer:?}").contains("NOAUTH"), "{answer:?}");
    }

    // apecloud/kubeblocks#10753: the primary returns empty, before Sentinel has replaced it.
    let emptied = site.primary();
    site.run("stop --wait redis");
    until(LONG_TIMEOUT, "the volume is deleted", || {
        let docker = cluster.hosts[emptied.host].docker();
        docker.call("DELETE /volumes/redis_data", &json!({})).map_err(|error| format!("{error:?}"))
    });
    site.run(&format!("volume accept {}", emptied.name));
    site.run("start redis");
    site.assert_all_members_have_the_key();

    let changes =
        || cluster.run_ok(&["events", "--json", "--limit", "1000"]).matches("is now the primary").count();
    let before = changes();
    let (pause, lost) = site.write_during(|| site.run("restart redis"));
    println!("restart: writes paused for {pause} ms");
    assert_eq!((lost, changes() - before), (0, 1));

    let dead = site.primary();
    let (pause, lost) = site.write_during(|| cluster.net.set_connected(dead.host, false));
    println!("lost host: writes paused for {pause} ms, and {lost} were lost");
    cluster.wait_output(&["alert", "list"], &[&format!("failed over from {}", dead.name)]);

    let release = format!("volume release {}", dead.name);
    cluster.wait_output(&["why", "redis"], &[&release]);
    site.run("node uncordon n0");
    site.run(&release);
    site.wait_healthy();

    // LINBIT/linstor-server#75: the former primary returns.
    let (_, lost) = site.write_during(|| {
        cluster.net.set_connected(dead.host, true);
        cluster.wait_for_nodes(4);
        cluster.wait_job("redis", "the old copy has ended", |status| {
            support::cluster::live(status).count() == 3
        });
    });
    assert_eq!(lost, 0);
    site.wait_healthy();
    site.assert_all_members_have_the_key();
}
