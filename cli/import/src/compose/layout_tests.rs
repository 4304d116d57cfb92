//! Tests of how a project's services, networks and volumes become groups.

use jobspec::jobfile;
use proto::model::{Condition, Group, JobType, Network, OnCrash, Order, Port, RestartOn, VolumeSource};

use super::Options;
use super::testing::{convert_with, converted, error_text, job, task};

const SHOP: &str = "
services:
  web:
    image: registry.local/shop:1.4
    ports: ['8080:80']
    environment: {DB_HOST: db, MOTTO: '$${HOME}'}
    depends_on:
      db: {condition: service_healthy}
      migrate: {condition: service_completed_successfully}
    restart: unless-stopped
  db:
    image: postgres:16
    volumes: ['data:/var/lib/postgresql/data']
    healthcheck: {test: pg_isready, interval: 5s, retries: 5}
    restart: unless-stopped
  migrate:
    image: registry.local/shop:1.4
    command: shop migrate --all
    depends_on: [db]
volumes:
  data:
";

fn dependencies(group: &Group) -> Vec<(&str, Condition)> {
    group.depends_on.iter().map(|it| (it.group.as_deref().unwrap_or_default(), it.condition)).collect()
}

#[test]
fn each_service_is_a_group_of_a_colocated_job() {
    let job = job(SHOP);
    let kinds: Vec<_> = job.groups.iter().map(|(name, it)| (name.as_str(), it.kind, it.rerun)).collect();
    let (service, batch) = (JobType::Service, JobType::Batch);
    assert_eq!(kinds, [("db", service, false), ("migrate", batch, true), ("web", service, false)]);
    let web = &job.groups["web"];
    assert_eq!(dependencies(web), [("db", Condition::Healthy), ("migrate", Condition::Completed)]);
    assert_eq!(web.ports["web-80"], Port { to: Some(80), ..Port::fixed(8080) });
    assert_eq!((web.update.order, web.update.on_crash), (Some(Order::StopFirst), OnCrash::Restart));
    assert_eq!(web.tasks["web"].env["MOTTO"], "$${HOME}", "minijob does not interpolate the value");
    assert_eq!((web.restart.on, job.groups["migrate"].restart.on), (RestartOn::Any, RestartOn::Never));
    let labels = &web.tasks["web"].container().expect("a container").labels;
    assert_eq!(labels.values().collect::<Vec<_>>(), ["shop", "web"]);
    assert_eq!((job.colocate, converted(SHOP).notes), (true, vec![]));
    assert_eq!(jobfile::parse("x.yml", &jobfile::brief(&job)).expect("a job file"), [job]);
    let spread = convert_with(SHOP, &[], &Options { spread: true, ..Options::default() });
    assert!(spread.notes[0].differs && !spread.jobs.expect("valid")[0].colocate);
}

#[test]
fn spread_notes_a_service_with_only_internal_networks() {
    let text = "services: {web: {image: x, networks: [default, back]}, db: {image: x, networks: [back]}}
networks: {back: {internal: true}}";
    let notes =
        format!("{:?}", convert_with(text, &[], &Options { spread: true, ..Options::default() }).notes);
    assert_eq!(notes.matches("has only internal networks").count(), 1, "{notes}");
    assert_eq!(converted(text).notes, []);
}

#[test]
fn a_group_does_not_depend_on_other_services_or_its_count() {
    let web = "web: {image: x, ports: ['80'], volumes: ['data:/data']";
    let alone = job(&format!("services: {{{web}}}}}\nvolumes: {{data: }}"));
    let other = "api: {image: x, ports: ['80'], volumes: ['./data:/data']}";
    let both = job(&format!("services: {{{other}, {web}, scale: 3}}}}\nvolumes: {{data: }}"));
    assert_eq!(*both.groups["web"], Group { count: 3, keeps_count: false, ..*alone.groups["web"].clone() });
}

#[test]
fn references_imply_dependencies_and_a_shared_network_joins_groups() {
    let job = job("services:
  vpn: {image: x, ports: ['80:80']}
  app: {image: x, network_mode: 'service:vpn', links: [own]}
  own: {image: x, network_mode: host, ports: ['90:90'], volumes: [/cache]}
  copy: {image: x, volumes_from: ['own:ro']}");
    assert_eq!(job.groups.keys().collect::<Vec<_>>(), ["copy", "own", "vpn"]);
    let (copy, own, vpn) = (&job.groups["copy"], &job.groups["own"], &job.groups["vpn"]);
    assert!(vpn.tasks.values().all(|task| task.container().is_some_and(|it| it.network == Network::Shared)));
    assert_eq!(vpn.tasks["app"].after[0].task, "vpn");
    assert_eq!([dependencies(vpn), dependencies(copy)], [[("own", Condition::Started)]; 2]);
    assert!(own.ports.is_empty() && own.networks.is_empty(), "{own:?}");
    assert!(!own.volumes.is_empty() && copy.volumes == own.volumes && copy.tasks["copy"].mounts[0].read_only);
}

#[test]
fn networks_keep_their_names_and_settings() {
    let (group, task) = task(
        "services: {db: {image: x, networks: {back: {ipv4_address: 10.1.0.5, aliases: [pg]}, edge: }}}
networks:
  back: {internal: true, labels: [a=b], ipam: {config: [{subnet: 10.1.0.0/24}]}}
  edge: {external: true, name: proxy}",
    );
    let (back, edge) = (&group.networks["back"], &group.networks["edge"]);
    assert_eq!((&*back.name, back.internal, &*back.subnets[0].subnet), ("shop_back", true, "10.1.0.0/24"));
    assert_eq!(back.labels.values().collect::<Vec<_>>(), ["b", "back", "shop"]);
    assert_eq!((&*edge.name, edge.external, group.networks.len()), ("proxy", true, 2));
    let endpoint = &task.container().expect("a container").networks["back"];
    assert_eq!((endpoint.ipv4_address, &*endpoint.aliases[0]), (Some([10, 1, 0, 5].into()), "pg"));
    assert_eq!(job(SHOP).groups["db"].networks["default"].name, "shop_default");
}

#[test]
fn volumes_keep_their_names_and_settings() {
    let (group, task) = task("services:
  db: {image: x, x-minijob: {ephemeral: true}, volumes: ['data:/a:nocopy', 'other:/b', /cache/, 'nas:/c', '/:/host:ro,rslave']}
volumes:
  data: {name: exact}
  other: {external: true}
  nas: {driver_opts: {type: nfs, device: ':/x'}, x-minijob: {shared: true}}");
    let volumes: Vec<_> =
        group.volumes.values().map(|it| (it.source.name(), it.shared, it.docker.external)).collect();
    assert_eq!(
        volumes,
        [("exact", false, false), ("shop_nas", true, false), ("other", false, true), ("/", true, false)]
    );
    assert_eq!(group.volumes["nas"].docker.options["type"], "nfs");
    assert_eq!(task.mounts.iter().flat_map(|it| &it.options).collect::<Vec<_>>(), ["nocopy", "rslave"]);
    let container = task.container().expect("a container");
    assert_eq!((&container.anonymous_volumes[..], container.ephemeral), (&["/cache".to_owned()][..], true));
    assert!(group.placement.constraints.is_empty(), "every host has `/`");
}

const MOUNTS: &str = "services:
  web:
    image: x
    cap_add: [NET_ADMIN]
    volumes: ['./conf:/conf:ro', './state.json:/state.json', '../data:/data', '/run/docker.sock:/sock']
    secrets: [key]
secrets: {key: {file: ./conf/key}}";
const FILES: [(&str, &str); 2] = [("conf/key", "k"), ("state.json", "{}")];

#[test]
fn bind_mounts_are_real_unless_files_are_embedded() {
    let embed = Options { embed_files: true, ..Options::default() };
    let remote = Options { project_directory: Some("/opt/app/v1".into()), ..embed.clone() };
    for (options, paths, files) in [
        (
            Options::default(),
            "/srv/shop/conf /srv/data /run/docker.sock /srv/shop/conf/key /srv/shop/state.json",
            "",
        ),
        (embed, "/srv/data /run/docker.sock", "/conf/key /state.json /run/secrets/key"),
        (remote, "/opt/app/data /run/docker.sock /opt/app/v1/state.json", "/conf/key /run/secrets/key"),
    ] {
        let converted = convert_with(MOUNTS, &FILES, &options);
        let group = &converted.jobs.expect("valid")[0].groups["web"];
        assert_eq!(group.host_volumes().collect::<Vec<_>>().join(" "), paths);
        assert_eq!(group.tasks["web"].files.iter().map(|it| &*it.to).collect::<Vec<_>>().join(" "), files);
        assert_eq!(converted.notes.iter().any(|note| note.differs), !files.is_empty());
        assert!(
            group.volumes["data"].create && matches!(group.volumes["data"].source, VolumeSource::Path(_))
        );
    }
}

#[test]
fn local_paths_pin_the_group_and_permissions_are_listed() {
    let converted =
        convert_with(MOUNTS, &FILES, &Options { hostname: Some("vm1".into()), ..Options::default() });
    let lines: Vec<_> =
        converted.notes.iter().filter_map(|it| Some(it.text.split_once("line: ")?.1)).collect();
    let paths = "allow_paths: [/run/docker.sock, /srv/data, /srv/shop/conf, /srv/shop/state.json]";
    assert_eq!(lines, [paths, "allow_root: true"]);
    let constraints = &converted.jobs.expect("valid")[0].groups["web"].placement.constraints;
    assert_eq!(*constraints, ["node.hostname == \"vm1\""]);
}

#[test]
fn paths_that_another_mount_writes_to_are_not_copied() {
    let embed = Options { embed_files: true, ..Options::default() };
    for (other, expected) in [
        ("/:/host", "/conf/key /state.json /run/secrets/key"),
        ("./conf/key:/key", "/state.json"),
        ("./state.json:/state.json", "/conf/key /run/secrets/key"),
        (".:/app", ""),
    ] {
        let text = MOUNTS
            .replace("\nsecrets:", &format!("\n  writer: {{image: x, volumes: ['{other}']}}\nsecrets:"));
        let jobs = convert_with(&text, &FILES, &embed).jobs.expect("valid");
        let files: Vec<_> = jobs[0].groups["web"].tasks["web"].files.iter().map(|it| &*it.to).collect();
        assert_eq!(files.join(" "), expected, "{other}");
    }
}

#[test]
fn prerequisites_and_differences_are_noted() {
    let top = "volumes: {data: {driver: rclone}}\nnetworks: {n: {driver: weave}}";
    for (settings, expected) in [
        ("volumes: ['data:/v']", "volume plugin `rclone`"),
        ("networks: [n]", "network plugin `weave`"),
        ("runtime: nvidia", "runtime `nvidia`"),
        ("gpus: all", "NVIDIA Container Toolkit"),
        ("volumes: [/cache], deploy: {mode: replicated-job}", "deleted after each run"),
        ("volumes: ['./a:/a', './b:/b', './c:/c', './d:/d', '/e:/e']", "allow_paths: [/e, /srv/shop]"),
    ] {
        let notes = converted(&format!("services: {{a: {{image: x, {settings}}}}}\n{top}")).notes;
        let note = notes.iter().find(|note| note.text.contains(expected));
        assert!(note.is_some_and(|note| note.differs || note.needs.is_some()), "{settings}: {notes:?}");
    }
}

#[test]
fn long_syntax_creates_a_missing_path_by_default() {
    for (bind, create) in [("", true), (", bind: {}", true), (", bind: {create_host_path: false}", false)] {
        let mount = format!("{{type: bind, source: ./a, target: /a{bind}}}");
        let (group, _) = task(&format!("services: {{a: {{image: x, volumes: [{mount}]}}}}"));
        assert_eq!(group.volumes["a"].create, create, "{bind}");
    }
}

#[test]
fn changed_dependency_replaces_only_dependents_with_restart() {
    for restart in [false, true] {
        let web = format!("web: {{image: x, depends_on: {{db: {{restart: {restart}}}}}}}");
        let [old, new] = [1, 2].map(|tag| job(&format!("services: {{{web}, db: {{image: 'x:{tag}'}}}}")));
        assert_eq!(old.groups["web"] != new.groups["web"], restart);
    }
}

#[test]
fn impossible_projects_are_refused() {
    for (services, expected) in [
        ("a: {image: x, networks: [b]}", "network `b` is not declared"),
        ("a: {image: x, volumes: ['data:/data']}", "volume `data` is not declared"),
        ("a: {image: x, networks: [default], network_mode: host}", "exclude each other"),
        ("a: {image: x, scale: 2, ports: ['80:80']}", "`--spread`"),
        ("a: {image: x, scale: 2}, b: {image: x, network_mode: 'service:a'}", "exactly one replica"),
        ("a: {image: x, network_mode: 'service:b'}, b: {image: x, network_mode: 'service:a'}", "each other"),
        (
            "a: {image: x}, b: {image: x, network_mode: 'service:a'}, \
             c: {image: x, depends_on: {b: {condition: service_completed_successfully}}}",
            "cannot wait for `b` to complete",
        ),
        ("a: {image: x, x-minijob: {ephemral: true}}", "did you mean `ephemeral`?"),
    ] {
        let message = error_text(&format!("services: {{{services}}}"));
        assert!(message.contains(expected), "{services}: {message}");
    }
}
