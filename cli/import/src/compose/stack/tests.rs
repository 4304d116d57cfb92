use std::time::Duration;

use proto::model::{Backoff, FileOwner, Group, Job, JobType, Network, Order, RestartOn};

use crate::Imported;
use crate::compose::Options;
use crate::compose::testing::{convert_with, converted};

const FILES: [(&str, &str); 4] = [
    (".env", "TAG=dotenv"),
    ("app.env", "QUOTED=\"a\" # b"),
    ("app.conf", "port 80"),
    ("compose.override.yml", "services: {debug: {image: x}}"),
];

/// Converts a stack with the service `web`. `top` has further top-level keys.
fn convert(keys: &str, top: &str) -> Imported {
    let options = Options { stack: Some("Shop".into()), hostname: Some("vm1".into()), ..Options::default() };
    convert_with(&format!("services:\n  web: {{image: x, {keys}}}\n{top}"), &FILES, &options)
}

fn job(keys: &str, top: &str) -> Job {
    convert(keys, top).jobs.unwrap_or_else(|errors| panic!("{errors}")).remove(0)
}

fn web(keys: &str, top: &str) -> Group {
    *job(keys, top).groups.remove("web").expect("a group")
}

#[test]
fn services_have_the_defaults_of_swarm() {
    let job = job("", "name: other");
    assert_eq!((job.key.name.as_str(), job.colocate, job.groups.len()), ("shop", false, 1));
    let Group { restart, update, networks, tasks, .. } = &*job.groups["web"];
    assert_eq!((restart.on, restart.attempts), (RestartOn::Any, None));
    assert_eq!((restart.delay, restart.backoff), (Duration::from_secs(5), Backoff::Constant));
    assert_eq!(
        (update.order, update.max_parallel, update.auto_revert),
        (Some(Order::StopFirst), 1, Some(false))
    );
    assert!(networks["default"].cluster && networks["default"].name == "Shop_default");
    let container = tasks["web"].container().expect("a container");
    assert!(container.ephemeral && container.recreate && container.aliases == ["Shop_web", "web"]);
    assert_eq!(web("deploy: {update_config: {parallelism: 2}}", "").update.auto_revert, Some(false));
    assert_eq!(web("deploy: {mode: global}", "").kind, JobType::System);
    assert_eq!(web("deploy: {mode: replicated-job}", "").kind, JobType::Batch);
}

#[test]
fn only_a_restart_policy_turns_restarts_off() {
    let keys = ["restart: 'no'", "restart: on-failure", "deploy: {restart_policy: {condition: none}}"];
    assert_eq!(keys.map(|it| web(it, "").restart.on), [RestartOn::Any, RestartOn::Failure, RestartOn::Never]);
}

#[test]
fn keys_that_swarm_ignores_have_no_effect() {
    let keys = "privileged: true, container_name: a, network_mode: host, depends_on: [gone], build: .";
    assert_eq!(web(keys, ""), web("", ""));
    assert_eq!(
        convert(keys, "").notes.iter().filter(|it| it.text.contains("ignored, as in Swarm")).count(),
        4
    );
}

#[test]
fn variables_and_commands_follow_the_rules_of_swarm() {
    let group =
        web(r#"env_file: app.env, environment: ['TAG=${TAG:-none}'], command: 'a && "b\c" (d) #e'"#, "");
    let task = &group.tasks["web"];
    assert_eq!([&task.env["TAG"], &task.env["QUOTED"]], ["none", "\"a\" # b"]);
    assert_eq!(task.args, ["a", "&&", "bc", "(d)"]);
}

#[test]
fn templates_become_placeholders() {
    let keys = r#"hostname: '{{.Node.Hostname}}', environment:
      ['A={{ .Service.Name }}-{{.Task.Slot}}', 'B={{index .Service.Labels "com.docker.stack.namespace"}}_db']"#;
    let group = web(keys, "");
    let task = &group.tasks["web"];
    assert_eq!([&task.env["A"], &task.env["B"]], ["Shop_web-${alloc.number}", "Shop_db"]);
    assert_eq!(task.container().expect("a container").hostname.as_deref(), Some("${attr.hostname}"));
}

#[test]
fn roles_exclude_the_nodes_with_the_other_role() {
    let group = web("deploy: {placement: {constraints: [node.role == manager, node.role != manager]}}", "");
    assert_eq!(
        group.placement.constraints,
        ["meta.swarm_role != \"worker\"", "meta.swarm_role != \"manager\""]
    );
}

#[test]
fn external_network_equals_its_definition_in_another_stack() {
    let join = |definition: &str| web("networks: [net]", &format!("networks: {{net: {{{definition}}}}}"));
    assert_eq!(join("external: true, name: proxy"), join("driver: overlay, attachable: true, name: proxy"));
    assert!(!join("driver: bridge").networks["net"].cluster);
    let on_host = join("external: true, name: host");
    assert_eq!(on_host.tasks["web"].container().expect("a container").network, Network::Host);
}

#[test]
fn configs_and_secrets_reach_every_node() {
    let top = "configs: {own: {file: app.conf}, site_v2: {external: true}}\nsecrets: {key: {file: app.conf}}";
    let group = web("configs: [own, site_v2], secrets: [key]", top);
    let task = &group.tasks["web"];
    assert_eq!(Vec::from_iter(task.files.iter().map(|it| &it.to)), ["/own", "/run/secrets/key"]);
    assert_eq!(
        (task.secrets[0].name.as_str(), task.secrets[0].file.as_deref()),
        ("site-v2", Some("/site_v2"))
    );
    assert!(group.volumes.is_empty());
}

#[test]
fn mounts_do_not_pin_a_service_to_the_submitting_host() {
    let group = web("volumes: ['/srv/a:/a', 'data:/data']", "volumes: {data: }");
    assert!(group.placement.constraints.is_empty() && !group.volumes["a"].create && group.has_local_data());
    assert_eq!(group.volumes["data"].source.name(), "Shop_data");
    let keys = "volumes: ['nas:/nas', {type: bind, source: /mnt/a, target: /a, x-minijob: {shared: true}}]";
    assert!(!web(keys, "volumes: {nas: {driver_opts: {type: nfs, device: ':/a'}}}").has_local_data());
}

#[test]
fn published_ports_become_tcp_routes() {
    let group =
        web("ports: ['8000:80', '8001:80'], deploy: {replicas: 2, update_config: {order: start-first}}", "");

    assert_eq!(Vec::from_iter(group.routes.iter().map(|route| route.tcp)), [Some(8000), Some(8001)]);
    assert!(group.ports.len() == 1 && group.is_route_only("web-80"), "{:?}", group.ports);
    assert_eq!(group.update.order, Some(Order::StartFirst));
}

#[test]
fn port_that_cannot_be_a_route_stays_published_with_a_warning() {
    for (keys, lacks_ingress, reason) in [
        ("ports: ['8000:80']", true, "no ingress node"),
        ("ports: ['8000:80', '443:443']", false, "80 and 443"),
        ("ports: ['8000:80', '8000:80/udp']", false, "UDP"),
        ("ports: ['127.0.0.1:8000:80']", false, "has an address"),
        ("ports: ['8000-8100:8000-8100']", false, "too many"),
        ("ports: ['8000:80'], deploy: {mode: global}", false, "closed there during an update"),
        ("ports: ['8000:80'], deploy: {mode: replicated-job}", false, "does not keep running"),
    ] {
        let options = Options { stack: Some("shop".into()), lacks_ingress, ..Options::default() };
        let converted = convert_with(&format!("services: {{web: {{image: x, {keys}}}}}"), &[], &options);
        assert!(
            converted.notes.iter().any(|it| it.is_risk && it.text.contains(reason)),
            "{keys}: {:?}",
            converted.notes
        );

        let group = &converted.jobs.expect(keys)[0].groups["web"];
        assert!(group.routes.is_empty() && group.ports.values().any(|it| it.number == Some(8000)), "{keys}");
    }

    let on_host = web("ports: [{target: 80, published: 8000, mode: host}]", "");
    assert_eq!(on_host.ports["web-80"].number, Some(8000));
}

#[test]
fn secrets_have_their_owner_and_mode_in_every_spelling() {
    let top = "secrets: {own: {file: app.conf}, stored: {external: true}}";
    let owner = Some(FileOwner { uid: 1000, gid: 0 });

    for mode in ["0400", "256", "0o400", "0x100"] {
        let settings = format!("uid: '1000', mode: {mode}");
        let group =
            web(&format!("secrets: [{{source: own, {settings}}}, {{source: stored, {settings}}}]"), top);
        let task = &group.tasks["web"];

        assert_eq!((task.files[0].mode, task.files[0].owner), (0o400, owner), "{mode}");
        assert_eq!((task.secrets[0].mode, task.secrets[0].owner), (Some(0o400), owner), "{mode}");
    }

    let errors = convert("secrets: [{source: own, uid: www}]", top).jobs.expect_err("a name").to_string();
    assert!(errors.contains("`uid` is `www`"), "{errors}");
}

#[test]
fn large_config_is_refused_with_a_remedy() {
    let options = Options { stack: Some("shop".into()), ..Options::default() };
    let text = "services: {web: {image: x, configs: [board]}}\nconfigs: {board: {file: board.json}}";

    for bytes in [200 << 10, 300 << 10] {
        let converted = convert_with(text, &[("board.json", &"x".repeat(bytes))], &options);
        let errors = converted.jobs.expect_err("too large").to_string();
        assert!(errors.contains("list them under `volumes`"), "{errors}");
    }
}

#[test]
fn risks_come_first_and_name_all_services_once() {
    let top = "  db: {image: y, volumes: ['data:/a'], environment: ['LOG=udp://web:514']}\nvolumes: {data: }";
    let notes = convert("privileged: true, volumes: ['data:/a']", top).notes;

    let risks = Vec::from_iter(notes.iter().take_while(|note| note.is_risk).map(|note| note.text.as_str()));
    assert_eq!(risks.len(), 2, "{notes:?}");
    assert!(risks[0].starts_with("`web`, `db`: a service with local data"), "{risks:?}");
    assert!(risks[1].starts_with("UDP to a service name is lost"), "{risks:?}");
}

#[test]
fn names_of_a_spread_project_do_not_depend_on_the_node() {
    let is_cluster_network = |spread| {
        let converted =
            convert_with("services: {web: {image: x}}", &[], &Options { spread, ..Options::default() });
        converted.jobs.expect("valid")[0].groups["web"].networks["default"].cluster
    };

    assert_eq!([false, true].map(is_cluster_network), [false, true]);
}

#[test]
fn each_traefik_service_is_registered_with_its_port_and_routers() {
    let text = "services: {web: {image: x, deploy: {labels: [traefik.enable=true,
        traefik.http.services.api.loadbalancer.server.port=81, traefik.http.routers.api.service=api@swarm,
        traefik.http.services.site.loadbalancer.server.port=82, traefik.http.routers.www.service=site]}}}";
    let options = Options { stack: Some("shop".into()), traefik_consul: true, ..Options::default() };
    let job = convert_with(text, &[], &options).jobs.expect("valid").remove(0);
    let group = &job.groups["web"];

    assert_eq!(Vec::from_iter(group.service_names(&job.key, "web")), ["shop-web-web-81", "shop-web-web-82"]);
    assert_eq!(
        group.services[0].tags,
        [
            "traefik.enable=true",
            "traefik.http.routers.api.service=api@consulcatalog",
            "traefik.http.services.api.loadbalancer.server.port="
        ]
    );
    assert!(group.services[1].tags.contains(&"traefik.http.routers.www.service=site".to_owned()));
}

#[test]
fn each_difference_has_a_note() {
    for (keys, expected) in [
        ("ports: ['81:80/udp'], deploy: {replicas: 3}", "its 3 replicas need 3 nodes"),
        ("ports: ['127.0.0.1:81:80']", "only on 127.0.0.1"),
        ("ports: ['443:443']", "runs minijob's ingress"),
        ("volumes: ['/var/run/docker.sock:/s']", "no Swarm services"),
        ("volumes: ['/srv/a:/a']", "does not fail over"),
        ("command: join tasks.web", "a virtual address for each replica"),
        ("hostname: '{{.Task.ID}}'", "only on its own node"),
        ("environment: ['A={{.Node.ID}}']", "no Swarm IDs"),
        ("cap_add: [NET_ADMIN]", "cannot resolve"),
        ("deploy: {labels: [swarm.cronjob.enable=true]}", "`swarm.cronjob.enable`"),
        ("labels: [traefik.enable=true]", "`--traefik-routes`"),
    ] {
        let notes = convert(keys, "").notes;
        assert!(notes.iter().any(|it| it.differs && it.text.contains(expected)), "{keys}: {notes:?}");
    }
    let notes = convert("", "networks: {default: {attachable: true}}").notes;
    assert!(notes.iter().any(|it| it.differs && it.text.contains("`docker run`")), "{notes:?}");
    let notes = convert("ports: [{target: 80, published: 81, mode: host}]", "").notes;
    assert!(notes.iter().all(|it| !it.differs), "{notes:?}");
}

#[test]
fn settings_without_a_translation_are_refused() {
    for (keys, top, expected) in [
        ("environment: ['A={{if .Task.Slot}}a{{end}}']", "", "the template"),
        ("volumes: ['/srv/{{.Task.Slot}}:/a']", "", "one volume per replica"),
        ("volumes: ['data:/a']", "volumes: {data: {name: 'a{{.Task.Slot}}'}}", "one volume per replica"),
        ("configs: [a]", "configs: {a: {file: app.conf, template_driver: golang}}", "`template_driver`"),
        ("deploy: {placement: {constraints: [node.id == a]}}", "", "no Swarm IDs"),
    ] {
        let errors = convert(keys, top).jobs.expect_err(keys).to_string();
        assert!(errors.contains(expected), "{errors}");
    }
}

#[test]
fn stack_without_the_flag_gets_a_hint() {
    let has_hint = |text| converted(text).notes.iter().any(|note| note.text.contains("`--stack NAME`"));
    assert!(has_hint("services: {web: {image: x, deploy: {labels: [a=b]}}}"));
    assert!(has_hint("services: {web: {image: x}}\nnetworks: {default: {driver: overlay}}"));
    assert!(!has_hint("services: {web: {image: x, deploy: {resources: {limits: {cpus: 1}}}}}"));
}

#[test]
fn anonymous_volume_is_a_risk_unless_it_is_kept() {
    let is_reported = |keys| {
        let notes = convert(keys, "").notes;
        notes.iter().any(|note| note.is_risk && note.text.contains("anonymous volume starts empty"))
    };

    assert!(is_reported("volumes: [/data]"));
    assert!(!is_reported("volumes: [/data], x-minijob: {ephemeral: false}"));
}

#[test]
fn settings_that_swarm_does_not_apply_have_no_effect() {
    let plain = web("volumes: ['/srv:/a'], cap_add: [kill]", "");
    assert_eq!(web("volumes: ['/srv:/a:Z'], cap_add: [kill], cap_drop: [kill], entrypoint: ''", ""), plain);

    let group = web("environment: {SERVICE_NAME: shop}, ports: ['8000:80']", "");
    assert!(group.services.is_empty() && group.is_route_only("web-80"), "{group:?}");
}

#[test]
fn different_objects_never_share_a_secret() {
    for (keys, top) in [
        ("secrets: [db_pw, db.pw]", "secrets: {db_pw: {external: true}, db.pw: {external: true}}"),
        ("secrets: [db], configs: [db]", "secrets: {db: {external: true}}\nconfigs: {db: {external: true}}"),
    ] {
        assert!(convert(keys, top).jobs.expect_err(keys).to_string().contains("would both be the secret"));
    }
}
