//! Runs the same Compose projects under the real docker-compose and under minijob. Each expectation must hold
//! under both, and `docker inspect` must show the same settings after each step.

mod host;

use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};

use host::{Host, Tool, compare};

const STATE: &str = r#"services:
  db:
    <<: *b
    image: with-volume:1
    container_name: the-db
    restart: always
    environment: {REV: "${REV:-1}"}
    volumes: [./state.json:/state.json, /scratch]
    command: [sh, -c, 'for f in /data/rows /scratch/rows /state.json /tmp/layer; do echo x >> $$f; done; echo started; until rm /tmp/die 2>&-; do sleep 0.2; done; exit 1']
  app:
    <<: *b
    user: "1000"
    volumes: [./missing:/data, ./conf:/conf:ro, ./key.pem:/key.pem:ro]
    command: sleep 9999
"#;

/// Prints the number of starts that the image's volume, an anonymous volume, a bind-mounted file and the
/// container's own layer have seen.
const STARTS: &str = "echo $(for f in /data/rows /scratch/rows /state.json /tmp/layer; do wc -l < $f; done)";

fn start_state(host: &Host<'_>) {
    host.define("state", STATE);
    for (path, text) in [("state/state.json", ""), ("state/conf/cert", "old"), ("state/key.pem", "key")] {
        host.write(path, text);
    }
    let key = host.dir.join("state/key.pem");
    std::os::unix::fs::chown(&key, Some(1000), None).expect("root may change the owner");
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600)).expect("set permissions");
    host.up("state");
    host.expect("state/db", STARTS, "1 1 1 1");
}

#[test]
fn data_survives_crashes_and_changes() {
    compare(|host| {
        start_state(host);
        host.expect(
            "state/app",
            "echo $(cat /key.pem) $(stat -c %u:%a /key.pem /data)",
            "key 1000:600 0:755",
        );
        host.write("state/conf/cert", "renewed");
        host.expect("state/app", "cat /conf/cert", "renewed");
        assert_eq!(host.docker(&["logs", "the-db"]).stdout, "started\n");
        host.snapshot("state", "start");

        for (step, starts) in [("crash", "2 2 2 2"), ("crash after a restart of the agent", "3 3 3 3")] {
            // The container can exit before the command does, which kills the command.
            assert_eq!(host.docker(&["exec", "--detach", "the-db", "touch", "/tmp/die"]).code, 0);
            host.expect("state/db", STARTS, starts);
            host.snapshot("state", step);
            host.restart_agent();
        }

        host.write("state/.env", "REV=2");
        host.up("state");
        host.expect("state/db", STARTS, "4 4 4 1");
        host.snapshot("state", "change");
        assert_eq!(host.read("state/state.json"), "x\n".repeat(4));
    });
}

const SHOP: &str = r#"services:
  db:
    <<: *b
    restart: unless-stopped
    command: [sh, -c, 'sleep 2; echo db > /data/index.html; exec httpd -f -p 5432 -h /data']
    volumes: [data:/data]
    healthcheck: {test: [CMD, wget, -qO-, "http://127.0.0.1:5432/"], interval: 1s, retries: 20}
  migrate:
    <<: *b
    command: [sh, -c, 'echo x >> /data/migrations; exit ${MIGRATION:-0}']
    volumes: [data:/data]
    depends_on: {db: {condition: service_healthy}}
  api:
    <<: *b
    restart: unless-stopped
    command: [sh, -c, 'wget -qO /tmp/index.html http://db:5432/; exec httpd -f -p 8000 -h /tmp']
    ports: ["127.0.0.1:18080:8000"]
    depends_on: {migrate: {condition: service_completed_successfully}}
  worker:
    <<: *b
    environment: {MODE: "${MODE:-a}"}
    command: [sh, -c, 'until rm /tmp/die 2>&-; do sleep 0.2; done; exit 1']
    depends_on: {db: {condition: service_healthy}}
volumes: {data: }
"#;

#[test]
fn only_changed_and_exited_services_start() {
    compare(|host| {
        host.define("shop", SHOP);
        host.write("shop/.env", "MIGRATION=3");
        let began = Instant::now();
        let failed = host.try_up("shop");
        assert!(failed.code == 1 && began.elapsed() < Duration::from_secs(60), "{failed:#?}");

        host.write("shop/.env", "");
        host.up("shop");
        host.expect_page("http://127.0.0.1:18080/", "db");
        host.snapshot("shop", "start");

        host.write("shop/.env", "MODE=b");
        host.up("shop");
        host.expect("shop/worker", "echo $MODE", "b");
        host.expect("shop/db", "wc -l < /data/migrations", "3");
        host.restart_agent();
        host.snapshot("shop", "change");

        host.expect("shop/worker", "echo dying; touch /tmp/die", "dying");
        host.wait_for_services("shop", &["api", "db"]);
        if host.tool == Tool::Minijob {
            host.cluster.wait_job("shop", "the exit is reported", |status| status["health"] != "healthy");
        }
        host.snapshot("shop", "exit");
        host.up("shop");
        host.wait_for_services("shop", &["api", "db", "worker"]);
    });
}

const NETWORKS: &str = r#"x-web: &web [sh, -c, 'hostname > /tmp/name; echo up > /tmp/index.html; exec httpd -f -p 80 -h /tmp']
services:
  db: {<<: *b, command: *web, networks: {back: {ipv4_address: 172.29.77.10, aliases: [sql]}}}
  app: {<<: *b, command: *web, networks: [back, default, edge], deploy: {replicas: "${N:-2}"}}
  front: {<<: *b, command: *web, ports: ["127.0.0.1:18443:80"]}
  dns: {<<: *b, command: sleep 9999, ports: ["127.0.0.1:18443:53/udp"]}
networks:
  back: {internal: true, ipam: {config: [{subnet: 172.29.77.0/24}]}}
  edge: {external: true}
"#;

const PROXY: &str = r#"services:
  vpn: {<<: *b, command: [sh, -c, 'echo vpn > /tmp/index.html; exec httpd -f -p 80 -h /tmp'], networks: [edge]}
  proxy: {<<: *b, command: sleep 9999, network_mode: "service:vpn"}
networks: {edge: {external: true}}
"#;

#[test]
#[ignore = "half a minute: tests/run --long peers"]
fn networks_are_as_declared() {
    compare(|host| {
        host.define("site", NETWORKS);
        assert_eq!(host.docker(&["network", "create", "edge"]).code, 0);
        host.up("site");
        host.expect("site/app", "echo $(for h in db sql 172.29.77.10; do wget -qO- $h; done)", "up up up");
        host.expect(
            "site/front",
            "timeout 2 wget -qO- db || timeout 2 wget -qO- 172.29.77.10 || echo no",
            "no",
        );
        let replicas = "for i in $(seq 40); do wget -qO- app/name; done | sort -u | wc -l";
        host.expect("site/front", replicas, "2");
        host.expect_page("http://127.0.0.1:18443/", "up");
        host.snapshot("site", "start");

        host.define("proxy", PROXY);
        host.up("proxy");
        host.expect("proxy/proxy", "echo $(wget -qO- app) $(wget -qO- 127.0.0.1)", "up vpn");
        host.expect("site/app", "wget -qO- vpn", "vpn");

        host.restart_agent();
        host.write("site/.env", "N=3");
        host.up("site");
        host.expect("site/front", replicas, "3");
        host.snapshot("site", "scale");
    });
}

const TRAEFIK: &str = r#"services:
  traefik:
    <<: *b
    command: /traefik --global.checkNewVersion=false --entrypoints.web.address=:80 --providers.docker.exposedByDefault=false
    ports: ["127.0.0.1:18080:80"]
    volumes: ["${SOCKET}:/var/run/docker.sock:ro", "${PROGRAM}:/traefik:ro", ./loader:/lib64/ld-linux-x86-64.so.2:ro]
networks: {default: {name: edge}}
"#;

const ADMIN: &str = r#"services:
  admin:
    <<: *b
    command: [sh, -c, 'echo secret > /tmp/index.html; echo public > /tmp/open; exec httpd -f -p 8000 -h /tmp']
    expose: [8000]
    labels:
      traefik.enable: "true"
      traefik.http.routers.open.rule: Path(`/open`)
      traefik.http.routers.admin.rule: PathPrefix(`/`)
      traefik.http.routers.admin.priority: "1"
      traefik.http.routers.admin.middlewares: auth
      traefik.http.middlewares.auth.basicauth.users: "u:{SHA}AAAAAAAAAAAAAAAAAAAAAAAAAAA="
      traefik.http.services.admin.loadbalancer.server.port: "8000"
networks: {default: {name: edge, external: true}}
"#;

#[test]
fn backend_is_reachable_only_through_traefik() {
    compare(|host| {
        let (socket, program) = (host.docker.socket().display(), support::paths::peer("traefik"));
        host.write("traefik/.env", &format!("SOCKET={socket}\nPROGRAM={}\n", program.display()));
        std::fs::copy("/lib64/ld-linux-x86-64.so.2", host.dir.join("traefik/loader")).expect("the loader");
        for (project, text) in [("traefik", TRAEFIK), ("admin", ADMIN)] {
            host.define(project, text);
            host.up(project);
            host.snapshot(project, "start");
        }
        host.expect_page("http://127.0.0.1:18080/open", "public");
        host.expect_page("http://127.0.0.1:18080/", "401");
    });
}

/// `app` reads from `db` while it shuts down, and depends on it only through a step that has completed. The
/// child of `worker` would die from the stop signal.
const STOP: &str = r#"x-s: &s {image: box:1, stop_grace_period: 30s, volumes: [./out:/out]}
services:
  db: {<<: *s, command: [sh, -c, 'trap exit TERM; echo saved > /tmp/index.html; httpd -h /tmp; while :; do sleep 0.1; done']}
  step: {<<: *s, command: "true", depends_on: [db]}
  app:
    <<: *s
    command: [sh, -c, 'trap "sleep 2; wget -qO /out/app db; exit" TERM; touch /tmp/ready; while :; do sleep 0.1; done']
    depends_on: {step: {condition: service_completed_successfully}}
  worker:
    <<: *s
    command: [sh, -c, '(until [ -e /tmp/stop ]; do sleep 0.1; done; sleep 1; echo finished > /out/worker) & trap "touch /tmp/stop" TERM; touch /tmp/ready; wait; wait']
"#;

#[test]
fn dependents_stop_first_and_only_process_1_is_signaled() {
    compare(|host| {
        host.define("stop", STOP);
        host.up("stop");
        host.expect("stop/app", "ls /tmp/ready && wget -qO- db", "/tmp/ready\nsaved");
        host.expect("stop/worker", "ls /tmp/ready", "/tmp/ready");
        host.down("stop");
        assert_eq!([host.read("stop/out/app"), host.read("stop/out/worker")], ["saved\n", "finished\n"]);
    });
}

/// The job takes over anonymous volumes, the container name and networks, and docker-compose can take them back.
#[test]
fn project_moves_to_minijob_and_back() {
    host::run(Tool::Compose, |host| {
        start_state(host);
        host.tool = Tool::Minijob;
        let take_over = |host: &Host<'_>| host.command("state", &[], &["run", "--take-over", "compose.yml"]);
        host.docker(&["network", "create", "edge"]);
        host.docker(&["network", "connect", "edge", "the-db"]);
        let refused = take_over(host);
        assert!(refused.code == 1 && refused.stderr.contains("`db` is on the network edge"), "{refused:#?}");

        let on_edge = STATE.replace("    restart:", "    networks: [default, edge]\n    restart:");
        host.define("state", &format!("{on_edge}networks: {{edge: {{external: true}}}}\n"));
        let moved = take_over(host);
        assert_eq!(moved.code, 0, "{moved:#?}");
        host.expect("state/db", STARTS, "2 2 2 1");
        let id = |host: &Host<'_>| host.docker(&["exec", "the-db", "hostname"]).stdout;
        let before = id(host);
        host.up("state");
        assert_eq!(id(host), before, "running the same file after a takeover must replace nothing");

        host.down("state");
        host.tool = Tool::Compose;
        let back = host.command("state", &["up", "-d", "--force-recreate"], &[]);
        assert_eq!(back.code, 0, "{back:#?}");
        host.expect("state/db", STARTS, "3 3 3 1");
    });
}

/// Starts the shop on a new host and changes it three times. Both tools return when all services are healthy.
fn time_start_and_changes(tool: Tool) -> Vec<Duration> {
    let mut times = Vec::new();
    host::run(tool, |host| {
        host.define("shop", SHOP);
        for mode in ["a", "b", "c", "d"] {
            host.write("shop/.env", &format!("MODE={mode}"));
            let began = Instant::now();
            let output = host.command("shop", &["up", "-d", "--wait"], &["run", "compose.yml"]);
            assert_eq!(output.code, 0, "{output:#?}");
            times.push(began.elapsed());
        }
    });
    times
}

/// Compares medians, because two starts with the same tool differ more than the tools do.
#[test]
#[ignore = "compares timings, which needs an idle machine: tests/run --long timings"]
fn starting_and_changing_take_no_longer_than_under_compose() {
    const ROUNDS: usize = 7;

    // The tools alternate, so that a slow period of the machine affects both.
    let (mut compose, mut minijob) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        compose.push(time_start_and_changes(Tool::Compose));
        minijob.push(time_start_and_changes(Tool::Minijob));
    }
    println!("Compose: {compose:.2?}\nminijob: {minijob:.2?}");

    let median = |mut times: Vec<Duration>| {
        times.sort();
        times[times.len() / 2]
    };
    let [compose, minijob] = [compose, minijob].map(|rounds| {
        let starts = rounds.iter().map(|times| times[0]).collect();
        let changes = rounds.iter().flat_map(|times| &times[1..]).copied().collect();
        [median(starts), median(changes)]
    });

    println!("medians of start and change: Compose {compose:.2?}, minijob {minijob:.2?}");
    assert!(minijob[0] <= compose[0] && minijob[1] <= compose[1], "{minijob:?} > {compose:?}");
}
