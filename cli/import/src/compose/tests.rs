//! Tests that convert whole projects.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::model::{Healthcheck, Port, Protocol, Pull, RestartOn, Rlimit, Task};

use super::testing::{convert_with, converted, error_text, job, task};
use super::*;

fn texts(notes: &[crate::Note]) -> Vec<String> {
    notes.iter().map(ToString::to_string).collect()
}

#[test]
fn small_files_cannot_expand_without_limit() {
    let doubling: String = (0..60).map(|n| format!("V{}=$V{n}$V{n}\n", n + 1)).collect();
    let doubling = format!("V0=x\n{doubling}");
    let large = format!("V={}", "x".repeat(200_000));
    let includes: Vec<(String, String)> = (0..15)
        .map(|n| (format!("{n}.yml"), format!("include: [{}]", format!("{}.yml,", n + 1).repeat(9))))
        .collect();
    let includes = includes.iter().map(|(name, text)| (name.as_str(), text.as_str()));
    let repeated = format!("services: {{a: {{image: b, command: [{}]}}}}", "$V,".repeat(1000));
    for (text, files, expected) in [
        ("services: {a: {image: b}}", vec![(".env", doubling.as_str())], "limit of 1 MiB"),
        (&repeated, vec![(".env", large.as_str())], "exceeds 64 MiB"),
        ("include: [0.yml]", includes.chain([("15.yml", "services: {}")]).collect(), "exceeds 64 MiB"),
    ] {
        let errors = convert_with(text, &files, &Options::default()).jobs.expect_err(expected).to_string();
        assert!(errors.contains(expected), "{errors}");
    }
}

#[test]
fn all_container_settings_are_converted() {
    let (group, task) = task(
        "services:
  all:
    image: nginx
    entrypoint: [/init]
    command: a 'b c'
    hostname: all
    domainname: example.com
    container_name: my_all
    user: '1000:1000'
    working_dir: /srv
    cap_add: [NET_ADMIN]
    cap_drop: [ALL]
    devices: ['/dev/fuse:/dev/fuse']
    dns: 1.1.1.1
    extra_hosts: ['db=10.0.0.7', 'me:host-gateway']
    healthcheck: {disable: true}
    init: yes
    labels: [owner=shop, empty]
    mem_limit: 512m
    cpus: 0.5
    pids_limit: 100
    privileged: true
    pull_policy: always
    read_only: true
    security_opt: [no-new-privileges:true]
    shm_size: 64m
    stop_grace_period: 1m30s
    stop_signal: SIGINT
    sysctls: {net.core.somaxconn: 1024}
    tmpfs: /run
    tty: true
    ulimits: {nofile: {soft: 1024, hard: 4096}, nproc: 65535}
",
    );
    let container = task.container().expect("a container").clone();
    assert_eq!((container.entrypoint.as_deref(), task.args.len()), (Some(&["/init".to_owned()][..]), 2));
    assert_eq!(
        (container.hostname.as_deref(), container.domainname.as_deref()),
        (Some("all"), Some("example.com"))
    );
    assert_eq!(container.name.as_deref(), Some("my_all"));
    assert_eq!(container.extra_hosts, ["db:10.0.0.7", "me:host-gateway"]);
    assert_eq!(
        (container.cap_add, container.cap_drop),
        (vec!["net_admin".to_owned()], vec!["all".to_owned()])
    );
    assert_eq!(
        container.healthcheck,
        Some(Healthcheck { test: vec!["NONE".into()], ..Healthcheck::default() })
    );
    assert_eq!((container.labels["owner"].as_str(), container.labels["empty"].as_str()), ("shop", ""));
    assert_eq!((container.pull, container.shm_bytes), (Pull::Always, Some(64 << 20)));
    assert_eq!(
        (container.init, container.privileged, container.tty, container.read_only),
        (true, true, true, true)
    );
    assert_eq!(container.ulimits["nofile"], Rlimit { soft: Some(1024), hard: Some(4096) });
    assert_eq!((container.tmpfs, container.dns), (vec!["/run".to_owned()], vec!["1.1.1.1".to_owned()]));
    assert_eq!((task.user.as_deref(), task.workdir.as_deref()), (Some("1000:1000"), Some("/srv")));
    assert_eq!(
        (task.limits.memory_bytes, task.limits.cpu_millis, task.limits.pids),
        (Some(512 << 20), Some(500), Some(100))
    );
    assert_eq!(task.resources, Task::DEFAULT_RESOURCES, "compose reserves nothing");
    assert_eq!((task.stop_signal, task.stop_timeout), (2, Duration::from_secs(90)));
    assert!(group.ports.is_empty() && group.depends_on.is_empty());
}

#[test]
fn compose_defaults_are_kept() {
    let (group, task) = task("services: {web: {image: nginx}}");
    assert!(!task.container().expect("a container").init, "images with their own init must run as PID 1");
    assert_eq!((task.stop_timeout, group.restart.on), (Duration::from_secs(10), RestartOn::Never));
}

#[test]
fn ports_are_read_in_all_forms() {
    let ports = |written: &str| {
        let (group, _) = task(&format!("services: {{web: {{image: nginx, ports: {written}}}}}"));
        group
            .ports
            .into_iter()
            .map(|(name, port)| (name, port.number, port.to, port.protocol))
            .collect::<Vec<_>>()
    };
    let tcp = Protocol::Tcp;
    let one = |name: &str, number, to, protocol| (name.to_owned(), number, to, protocol);
    assert_eq!(ports("['80']"), [one("web-80", None, Some(80), tcp)]);
    assert_eq!(
        ports("['80:80', '127.0.0.1:81:8081/udp']"),
        [one("web-80", Some(80), None, tcp), one("web-8081", Some(81), Some(8081), Protocol::Udp)]
    );
    assert_eq!(ports("['53:53/tcp', '53:53/udp']"), [one("web-53", Some(53), None, Protocol::Both)]);
    assert_eq!(
        ports("['[::1]:90-91:80-81']"),
        [one("web-80", Some(90), Some(80), tcp), one("web-81", Some(91), Some(81), tcp)]
    );
    assert_eq!(
        ports("[{target: 80, published: '8080', protocol: tcp, mode: host, name: Site}]"),
        [one("site", Some(8080), Some(80), tcp)]
    );
    assert_eq!(ports("['8000-8010:80']"), [one("web-80", None, Some(80), tcp)]);
    for invalid in
        ["['80:x']", "['1-3:1-2']", "['70000']", "['80/sctp']", "['a:80:80']", "['10000-20000:10000-20000']"]
    {
        let message = error_text(&format!("services: {{web: {{image: nginx, ports: {invalid}}}}}"));
        assert!(message.starts_with("compose.yml:1:"), "{invalid}: {message}");
    }
    let message = error_text("services: {a: {image: x, ports: ['80:80']}, b: {image: x, ports: ['80:81']}}");
    assert!(message.contains("both use static port 80"), "{message}");
}

#[test]
fn renamed_services_keep_their_names_as_aliases() {
    let job = job("services: {My_Web: {image: x}, b: {image: x, links: ['My_Web:site']}}");
    let container = job.groups["my-web"].tasks["my-web"].container().expect("a container");
    assert_eq!(container.aliases, ["My_Web", "shop-My_Web-1", "site"]);
}

#[test]
fn variables_come_from_the_environment_and_dotenv() {
    let text = "services: {web: {image: 'x:${TAG}', environment: {A: '${A}', B: , C: '${GONE}', D: '${D:-d}'}, env_file: [web.env]}}";
    let environment = BTreeMap::from([("A".to_owned(), "env".to_owned()), ("B".to_owned(), "b".to_owned())]);
    let options = Options { environment, ..Options::default() };
    let converted =
        convert_with(text, &[(".env", "TAG=2\nA=file\n"), ("web.env", "E=$TAG\nD=file\n")], &options);
    let job = &converted.jobs.expect("right")[0];
    let task = &job.groups["web"].tasks["web"];
    let env: Vec<_> = task.env.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    assert_eq!(env, [("A", "env"), ("B", "b"), ("C", ""), ("D", "d"), ("E", "2")]);
    assert_eq!(task.container().expect("a container").image, "x:2");
    assert_eq!(converted.notes.len(), 1, "{:?}", converted.notes);
    assert!(converted.notes[0].text.contains("`GONE` is not set"));
    let message = error_text("services: {web: {image: 'x:${TAG:?say which}'}}");
    assert!(
        message.contains("`TAG` is not set: say which") && message.contains("--var TAG=VALUE"),
        "{message}"
    );
}

#[test]
fn extends_and_override_files_are_merged() {
    let files = [
        ("common/base.yml", "services: {base: {image: base, env_file: [base.env], restart: always}}"),
        ("common/base.env", "A=1\n"),
        ("prod.yml", "services: {web: {image: prod, ports: !reset []}, extra: {image: x}}"),
        ("compose.override.yml", "services: {web: {environment: [B=2]}}"),
    ];
    let own = convert_with(
        "services: {a: {extends: {file: compose.yml, service: b}}, b: {image: x}}",
        &[("compose.yml", "services: {b: {image: own}}")],
        &Options::default(),
    );
    assert_eq!(
        own.jobs.expect("right")[0].groups["a"].tasks["a"].container().map(|it| it.image.clone()).as_deref(),
        Some("own")
    );
    let text = "services: {web: {extends: {file: common/base.yml, service: base}, ports: ['80:80']}, two: {extends: web, image: two}}";
    let default = convert_with(text, &files, &Options::default());
    assert!(
        default.notes[0].text.contains("`compose.override.yml` is merged into this file"),
        "{:?}",
        default.notes
    );
    let job = &default.jobs.expect_err("the same port twice");
    assert!(job.to_string().contains("port 80"), "{job}");
    let options = Options {
        overrides: vec!["/srv/shop/prod.yml".into()],
        skip_default_override: true,
        ..Options::default()
    };
    let overridden = convert_with(text, &files, &options);
    assert!(overridden.notes.is_empty(), "{:?}", overridden.notes);
    let job = &overridden.jobs.expect("right")[0];
    let tasks: BTreeMap<_, _> = job.groups.values().flat_map(|group| group.tasks.clone()).collect();
    let image = |name: &str| tasks[name].container().map(|container| container.image.clone());
    assert_eq!(
        (image("web").as_deref(), image("two").as_deref(), tasks.len()),
        (Some("prod"), Some("two"), 3)
    );
    assert_eq!(tasks["web"].env["A"], "1", "`env_file` is relative to the base file");
    assert!(job.groups["web"].ports.is_empty());
    for (invalid, expected) in [
        ("services: {a: {extends: b}, b: {extends: a}}", "extends itself"),
        ("services: {a: {extends: c, image: x}}", "no service `c` to extend"),
        ("services: {a: {extends: {file: gone.yml, service: a}}}", "no such file"),
        ("include: [compose.yml]\nservices: {a: {image: x}}", "includes itself"),
        (
            "services: {a: {extends: {file: gone.yml, service: a}}, b: {image: x, depends_on: [c]}}",
            "no such file",
        ),
    ] {
        assert!(error_text(invalid).contains(expected), "{invalid}: {}", error_text(invalid));
    }
}

#[test]
fn included_files_use_their_own_directory_and_dotenv() {
    let files = [
        ("db/compose.yml", "services: {db: {image: 'pg:${TAG}', env_file: db.env}}\nvolumes: {data: }"),
        ("db/.env", "TAG=16\n"),
        ("db/db.env", "A=1\n"),
        ("twice.yml", "services: {web: {image: x}}"),
        ("round.yml", "include: [round.yml]\nservices: {a: {image: x}}"),
    ];
    let read = |text: &str| convert_with(text, &files, &Options::default()).jobs;
    let job = &read(
        "include: [db/compose.yml]\nservices: {web: {image: x, depends_on: [db], volumes: ['data:/x']}}",
    )
    .expect("right")[0];
    let db = &job.groups["db"].tasks["db"];
    assert_eq!((db.container().expect("a container").image.as_str(), db.env["A"].as_str()), ("pg:16", "1"));
    let error_of = |text: &str| read(text).expect_err("wrong").to_string();
    assert!(
        error_of("include: [twice.yml]\nservices: {web: {image: x}}")
            .contains("also defines the service `web`")
    );
    assert!(error_of("include: [round.yml]").contains("`round.yml` includes itself"));
}

#[test]
fn profiles_choose_services() {
    let text = "services: {web: {image: x}, debug: {image: x, profiles: [dev]}}";
    let converted = converted(text);
    assert!(converted.notes[0].text.contains("enable it with `--profile dev`"), "{:?}", converted.notes);
    assert_eq!(converted.jobs.expect("right")[0].groups.len(), 1);
    let options = Options { profiles: vec!["dev".into()], ..Options::default() };
    assert_eq!(convert_with(text, &[], &options).jobs.expect("right")[0].groups.len(), 2);
    let message =
        error_text("services: {web: {image: x, depends_on: [debug]}, debug: {image: x, profiles: [dev]}}");
    assert!(message.contains("skipped because of its profile"), "{message}");
    assert!(error_text("services: {debug: {image: x, profiles: [dev]}}").contains("--profile dev"));
}

#[test]
fn configs_and_secrets_are_files() {
    let text = "services: {web: {image: x, configs: [{source: app, target: /etc/app.conf, mode: 0440}], secrets: [key]}}
configs: {app: {content: 'a=${A:-1}'}}
secrets: {key: {environment: KEY}}
";
    let options =
        Options { environment: BTreeMap::from([("KEY".into(), "geheim".into())]), ..Options::default() };
    let converted = convert_with(text, &[], &options);
    let job = &converted.jobs.expect("right")[0];
    let files: Vec<_> = job.groups["web"].tasks["web"]
        .files
        .iter()
        .map(|file| (&file.to[..], &file.content[..], file.mode))
        .collect();
    assert_eq!(files, [("/etc/app.conf", &b"a=1"[..], 0o440), ("/run/secrets/key", &b"geheim"[..], 0o444)]);
    assert!(converted.notes[0].text.contains("anyone who can read the job"), "{:?}", converted.notes);
    let message = error_text("services: {web: {image: x, configs: [key]}}\nconfigs: {key: {external: true}}");
    assert!(message.contains("stored in Docker Swarm"), "{message}");
}

#[test]
fn external_secrets_are_cluster_secrets() {
    let text = "services: {web: {image: x, secrets: [db_password, {source: key, target: /etc/tls.key}]}}
secrets: {db_password: {external: true}, key: {external: true, name: shop-tls}}";
    let jobs = convert_with(text, &[], &Options::default()).jobs.expect("right");
    let secrets = jobs[0].groups["web"].tasks["web"].secrets.iter();
    let found: Vec<_> =
        secrets.map(|it| (it.name.as_str(), it.file.as_deref().unwrap_or_default())).collect();
    assert_eq!(found, [("db-password", "/run/secrets/db_password"), ("shop-tls", "/etc/tls.key")]);
}

#[test]
fn traefik_port_is_published_and_registered_only_on_request() {
    let text = "services: {web: {image: x, labels: {traefik.enable: 'true', traefik.http.services.web.loadbalancer.server.port: 8080}}}";
    let plain = task(text).0;
    assert!(plain.ports.is_empty() && plain.services.is_empty(), "{plain:?}");
    let converted = convert_with(text, &[], &Options { traefik_consul: true, ..Options::default() });
    let group = &converted.jobs.expect("right")[0].groups["web"];
    assert_eq!(group.ports["web-8080"], Port { to: Some(8080), ..Port::DYNAMIC });
    let service = &group.services[0];
    assert_eq!((service.name.as_deref(), service.port.as_deref()), (None, Some("web-8080")));
    assert_eq!(
        service.tags,
        ["traefik.enable=true", "traefik.http.services.web.loadbalancer.server.port="],
        "Consul provides the host port"
    );
}

#[test]
fn registrator_variables_become_service_registrations() {
    let converted = converted(
        "services: {web: {image: 'shop/my_api:3', ports: ['80', '8443:443', '9:9/udp'], environment: {SERVICE_80_NAME: shop, SERVICE_TAGS: 'a,b', SERVICE_443_IGNORE: 1, \
         SERVICE_REGION: us2, SERVICE_80_CHECK_HTTP: /health, SERVICE_CHECK_INTERVAL: 15s}}}",
    );
    let services = &converted.jobs.expect("right")[0].groups["web"].services;
    let registered: Vec<_> =
        services.iter().map(|it| (it.name.as_deref().unwrap_or(""), it.checks.len())).collect();
    assert_eq!(registered, [("shop", 1), ("my_api-9", 0)], "the names match Registrator's");
    assert_eq!(
        (services[0].tags.as_slice(), &services[0].meta["region"]),
        (&["b".to_owned(), "a".into()][..], &"us2".into())
    );
    assert_eq!(services[0].checks[0].interval.as_secs(), 15);
}

#[test]
fn unsupported_keys_produce_notes_or_errors() {
    let text = "services:\n  web:\n    image: x\n    annotations: [a=b]\n    blkio_config: {weight: 5}\n    deploy:\n      rollback_config: {parallelism: 2}\n";
    let notes = texts(&converted(text).notes);
    assert!(
        notes[0].starts_with("line 4: `annotations` is ignored")
            && notes[2].starts_with("line 7: this looks like a Swarm stack")
            && notes[3].starts_with("line 7: `rollback_config`"),
        "{notes:?}"
    );
    let message = error_text("services:\n  web:\n    image: x\n    models: [a]\n    imagee: y\n");
    assert!(
        message.contains("compose.yml:4:5: `models` is not supported")
            && message.contains("did you mean `image`?"),
        "{message}"
    );
    let pushed = converted("services: {web: {image: registry.local/x, build: .}}");
    assert_eq!(pushed.notes[0].needs.as_deref(), Some("registry.local/x in its registry"));
}

#[test]
fn invalid_dependencies_are_rejected() {
    for text in [
        "services: {a: {image: x, depends_on: [b]}, b: {image: x, depends_on: [a]}}",
        "services: {a: {image: x, depends_on: [a]}}",
    ] {
        assert!(
            error_text(text).contains("wait for each other") || error_text(text).contains("waits for itself"),
            "{}",
            error_text(text)
        );
    }
    assert!(error_text("services: {a: {image: x, depends_on: [c]}}").contains("`depends_on` names `c`"));
}

#[test]
fn version_1_format_is_supported() {
    let converted = converted("web:\n  image: x\n  links: [db]\ndb:\n  image: y\n");
    assert_eq!(converted.jobs.expect("right")[0].groups.len(), 2);
    assert!(converted.notes[0].text.contains("format version 1"), "{:?}", converted.notes);
}

#[test]
fn limits_and_reservations_are_converted_separately() {
    let task_with = |written: &str| task(&format!("services: {{web: {{image: x, {written}}}}}")).1;
    let both = task_with(
        "deploy: {resources: {limits: {cpus: '2', memory: 1g, pids: 50}, reservations: {cpus: 0.25, memory: 256M}}}",
    );
    assert_eq!((both.resources.cpu_millis, both.resources.memory_bytes), (250, 256 << 20));
    assert_eq!(
        (both.limits.cpu_millis, both.limits.memory_bytes, both.limits.pids),
        (Some(2000), Some(1 << 30), Some(50))
    );
    let weighted = task_with("cpu_shares: 2048");
    assert_eq!((weighted.resources.cpu_millis, weighted.root_settings().next()), (100, None));
    let older = task_with("cpu_quota: 50000, mem_limit: 20m, mem_reservation: 0");
    assert_eq!(
        (older.limits.cpu_millis, older.resources.memory_bytes),
        (Some(500), 20 << 20),
        "never more than the limit"
    );
    for (written, expected) in [
        ("gpus: all", "all"),
        ("gpus: [{count: 2}]", "2"),
        (
            "deploy: {resources: {reservations: {devices: [{capabilities: [gpu], device_ids: [0, 3]}]}}}",
            "device=0,3",
        ),
    ] {
        assert_eq!(task_with(written).container().and_then(|it| it.gpus.as_deref()), Some(expected));
    }
}

#[test]
fn invalid_settings_are_reported_at_their_line() {
    for (written, expected) in [
        ("devices: [kvm]", "invalid `devices`: expected"),
        ("cap_add: [FLY]", "unknown capability `FLY`"),
        ("ulimits: {files: 5}", "unknown ulimit `files`"),
        ("stop_signal: SIGNONE", "expected a signal"),
        ("command: 'a \"b'", "an unclosed quote"),
        (r"command: 'a \\$$(b)'", "an unquoted parenthesis"),
        ("pull_policy: often", "expected `missing`, `always` or `never`"),
        ("network_mode: front", "`service:NAME` or `container:NAME`"),
        ("security_opt: ['seccomp=p.json']", "`seccomp=p.json` in `security_opt` is not supported"),
        ("healthcheck: {test: [curl]}", "invalid `healthcheck`"),
    ] {
        let message = error_text(&format!("services:\n  web:\n    image: x\n    {written}\n"));
        assert!(message.starts_with("compose.yml:4:") && message.contains(expected), "{written}: {message}");
    }
    let message = error_text("services: {web: {image: 'x:'}}");
    assert!(message.starts_with("compose.yml:1:") && message.contains("`image` is `x:`"), "{message}");
}
