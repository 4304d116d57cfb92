//! Compares the converter with `docker-compose config`: every project that Compose accepts is read the same, or
//! is refused, or has a note that names the key that differs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proto::model::{Group, Job};
use serde_json::{Value, json};

use super::corpus::{Disk, corpus, projects};
use super::*;
use crate::Note;

/// The environment of both programs.
const ENVIRONMENT: [(&str, &str); 3] = [("HOME", "/home/user"), ("SET", "a b"), ("EMPTY", "")];

/// Projects of the corpus that `docker-compose config` accepts, but that Compose cannot start on Linux. They use
/// Windows paths, Swarm's secrets or configs, one host port twice, or less memory than Docker allows.
const CANNOT_START: [&str; 9] = [
    "simple/compose-with-paths.yaml",
    "volume-mounts/windows/compose.yaml",
    "compose-v3.3-test/compose-config-short-warning.yaml",
    "secrets/docker-compose-secrets-short.yml",
    "compose-v3.3-test/compose-endpoint-mode-1.yaml",
    "compose-v3.3-test/compose-endpoint-mode-2.yaml",
    "fixtures/env/compose.yaml",
    "fixtures/env-multiple/compose.yaml",
    "fixtures/v2/compose.yaml",
];

/// Returns the project as Compose reads it, or Compose's error.
fn compose_config(path: &Path) -> Result<Value, String> {
    let mut command = Command::new("docker-compose");
    command.env_clear().envs(ENVIRONMENT).envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    let output = command.arg("-f").arg(path).args(["config", "--format", "json"]).output();
    let output = output.expect("docker-compose is in PATH: run `tests/get-peer docker-compose`");
    // The output escapes `$`, so that Compose can read it again.
    let text = String::from_utf8_lossy(&output.stdout).replace("$$", "$");
    serde_json::from_str(&text).map_err(|_| String::from_utf8_lossy(&output.stderr).into_owned())
}

fn converted(path: &Path) -> Result<(Job, Vec<Note>, String), String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
    let given = Inputs { base: path.parent(), files: Some(&Disk), ..Inputs::default() };
    let environment = ENVIRONMENT.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let options = Options { environment, builds: true, skip_default_override: true, ..Options::default() };
    let converted = convert(&path.display().to_string(), &text, &given, &options);
    let mut jobs = converted.jobs.map_err(|errors| errors.to_string())?;
    Ok((jobs.remove(0), converted.notes, converted.project.expect("a project").name))
}

/// Describes a task with the keys of a Compose service, in the form that [`expected`] returns.
fn actual(group: &Group, name: &str) -> Value {
    let task = &group.tasks[name];
    let container = task.container().expect("a container");
    let render = |text: &String| jobspec::interpolate::render(text, &|_: &str| None).expect("no variables");
    let ports = group.published_by(name).flat_map(|(_, port)| {
        let address = port.address.map(|address| address.to_string()).unwrap_or_default();
        let (host, target) = (port.number.unwrap_or(0), port.to.or(port.number).unwrap_or(0));
        port.protocol
            .docker_names()
            .iter()
            .map(move |protocol| format!("{address}:{host}:{target}/{protocol}"))
    });
    let labels = container.labels.iter().filter(|(key, _)| !key.starts_with("com.docker.compose."));
    let mut service = json!({
        "image": container.image,
        "command": task.args.iter().map(render).collect::<Vec<_>>(),
        "entrypoint": container.entrypoint,
        "environment": task.env.iter().map(|(name, value)| (name, render(value))).collect::<BTreeMap<_, _>>(),
        "labels": labels.collect::<BTreeMap<_, _>>(),
        "ports": ports.collect::<BTreeSet<_>>(),
        "user": task.user,
        "working_dir": task.workdir.as_ref().map(render),
        "container_name": container.name,
        "sysctls": container.sysctls,
        "dns_opt": container.dns_options,
        "healthcheck": container.healthcheck.as_ref().map(|check| &check.test),
        "mem_limit": task.limits.memory_bytes.map(|bytes| bytes.to_string()),
        "shm_size": container.shm_bytes.map(|bytes| bytes.to_string()),
    });
    // The other settings have another name or notation in Compose.
    let lists =
        ["dns", "dns_search", "expose", "extra_hosts", "security_opt", "device_cgroup_rules", "cap_add"];
    for (key, list) in container.lists().into_iter().filter(|(key, _)| lists.contains(key)) {
        service[key] = json!(list.iter().collect::<BTreeSet<_>>());
    }
    let strings = ["hostname", "domainname", "pid", "ipc", "uts", "cgroup", "cpuset", "platform", "runtime"];
    for (key, text) in container.strings().into_iter().filter(|(key, _)| strings.contains(key)) {
        service[key] = json!(text);
    }
    container.flags().into_iter().for_each(|(key, flag)| service[key] = json!(flag));
    service
}

/// Returns a setting of a service from Compose's output, without the details of its notation.
fn expected(service: &Value, key: &str) -> Value {
    let value = &service[key];
    let items = || value.as_array().into_iter().flatten();
    let set = |convert: fn(&str) -> String| {
        json!(items().filter_map(Value::as_str).map(convert).collect::<BTreeSet<_>>())
    };
    match key {
        "environment" | "labels" => {
            let entries = value.as_object().into_iter().flatten();
            let entries =
                entries.filter(|(key, value)| !value.is_null() && !key.starts_with("com.docker.compose."));
            json!(entries.collect::<BTreeMap<_, _>>())
        }
        "ports" => {
            let show = |port: &Value| {
                let text = |key: &str| port[key].as_str().filter(|text| !text.is_empty());
                let (address, host) = (text("host_ip").unwrap_or(""), text("published").unwrap_or("0"));
                format!(
                    "{address}:{host}:{}/{}",
                    port["target"],
                    text("protocol").unwrap_or("tcp").to_lowercase()
                )
            };
            json!(items().map(show).collect::<BTreeSet<_>>())
        }
        "healthcheck" if value["disable"] == true => json!(["NONE"]),
        "healthcheck" => value["test"].clone(),
        "mem_limit" if value.is_null() => service["deploy"]["resources"]["limits"]["memory"].clone(),
        "extra_hosts" => set(|entry| entry.replacen('=', ":", 1)),
        "cap_add" => set(|name| name.to_lowercase().replace("cap_", "")),
        "expose" => set(|port| port.rsplit(':').next().unwrap_or(port).to_owned()),
        "dns" | "dns_search" | "security_opt" | "device_cgroup_rules" => set(str::to_owned),
        _ => value.clone(),
    }
}

/// Returns the differences between Compose's reading of a project and the converted job that no note reports.
fn differences(config: &Value, (job, notes, name): &(Job, Vec<Note>, String)) -> Vec<String> {
    let mut found = Vec::new();
    let mut services = config["services"].as_object().cloned().unwrap_or_default();
    let is_empty =
        |value: &Value| [json!(null), json!([]), json!({}), json!(""), json!(false)].contains(value);
    for (group, task_name, task) in
        job.groups.values().flat_map(|group| group.tasks.iter().map(move |(name, task)| (group, name, task)))
    {
        let container = task.container().expect("a container");
        let name = &container.labels["com.docker.compose.service"];
        let service = services.remove(name).expect("Compose has the service");
        for (key, actual) in actual(group, task_name).as_object().expect("an object") {
            let expected = expected(&service, key);
            let is_same = *actual == expected || (is_empty(actual) && is_empty(&expected));
            let is_noted = notes.iter().any(|note| note.differs && note.text.contains(&format!("`{key}`")));
            if !(is_same || is_noted || (key == "image" && expected.is_null())) {
                found.push(format!("{name}.{key}: {actual}, but Compose has {expected}"));
            }
        }
        let mounts = task.mounts.iter().map(|mount| &mount.to).chain(task.files.iter().map(|file| &file.to));
        let mounts: Vec<_> = mounts.chain(&container.anonymous_volumes).chain(&container.tmpfs).collect();
        for target in
            service["volumes"].as_array().into_iter().flatten().filter_map(|it| it["target"].as_str())
        {
            if !mounts
                .iter()
                .any(|mount| Path::new(mount.split(':').next().unwrap_or(mount)).starts_with(target))
            {
                found.push(format!("{name}.volumes: nothing is mounted at {target}"));
            }
        }
    }
    found.extend(services.keys().map(|name| format!("the service {name} is missing")));
    found.extend((config["name"] != *name).then(|| format!("the name is {name}, not {}", config["name"])));
    found
}

#[test]
#[ignore = "needs docker-compose and the corpus: set MJ_COMPOSE_CORPUS to its directory"]
fn compose_corpus_is_read_as_docker_compose_reads_it() {
    let (mut accepted, mut refused, mut found) = (0, Vec::new(), Vec::new());
    for path in projects(&corpus()).into_iter().filter(|it| !CANNOT_START.iter().any(|end| it.ends_with(end)))
    {
        let Ok(config) = compose_config(&path) else { continue };
        if config["services"].as_object().is_none_or(|services| services.is_empty()) {
            continue;
        }
        accepted += 1;
        match converted(&path) {
            Ok(ours) => found.extend(differences(&config, &ours).iter().map(|it| format!("{path:?}: {it}"))),
            Err(errors) => refused.push(errors),
        }
    }
    println!("{} of {accepted} projects are refused:\n{}", refused.len(), refused.join("\n"));
    assert!(found.is_empty(), "{}", found.join("\n"));
    assert!(accepted > 90 && refused.len() * 100 <= accepted * 3, "less than 97% of the projects convert");
}

/// Concatenates up to `max` of the parts, which are separated by `§`.
fn joined(parts: &'static str, max: usize) -> impl Strategy<Value = String> {
    let parts = prop::sample::select(parts.split('§').collect::<Vec<_>>());
    prop::collection::vec(parts, 1..=max).prop_map(|parts| parts.concat())
}

/// One setting of a service, and the contents of its environment file `FILE`.
fn setting() -> impl Strategy<Value = (String, String)> {
    const COMMAND: &str = "a§b§2§ § § §\n§#§'§\"§'x y'§\"x y\"§\"\"§\\§\\n§\\ §$$§$$(§$$(a b)§)§`§;§>§&&§é";
    const TEMPLATE: &str = "a§ §$§$$§$SET§$5§${SET}§${NO}§${SET:-§${NO:-§${EMPTY-§${EMPTY:-§${SET:+§${NO+§\
        ${SET?§}§}§}§{§{}§-§:§\n§${COMPOSE_PROJECT_NAME}";
    const VALUE: &str =
        "a§b§ §#§ #§=§:§\t§'x $SET'§\"x $SET\"§'§\"§\\§\\n§\\\"§\\'§\\$§\\0101§$§$$§$A§$INLINE§${NO:-d}§\r";
    const SCALAR: &str = "0§1§8§10§000§.§.§_§-§+§e§0x§0o§0b§f§True§no§2024-02-03";
    let one_of = |parts| joined(parts, 1);
    let line = (one_of("A=§B=§export C=§D = §E: §  F=§# §SET\nG=§NO\n\nH="), joined(VALUE, 3));
    let file = prop::collection::vec(line.prop_map(|(name, value)| name + &value + "\n"), 1..3);
    let hosts = "§§PORT:§0:§127.0.0.1:PORT:§0.0.0.0:PORT:§[::1]:PORT:§[::]:PORT:§127.0.0.1::";
    let port = prop_oneof![
        (one_of(hosts), one_of("80§81")).prop_map(|(host, target)| host + &target),
        one_of("PORT-NEXT:80-81§80-82§127.0.0.1:PORT-NEXT:90-91"),
    ];
    let ports = (port, one_of("'§/tcp'§/udp'§/UDP', {target: 70}§', 'PORT:80/udp'"));
    let plain = |text: String| (text, String::new());
    prop_oneof![
        joined(COMMAND, 7).prop_map(move |text| plain(format!("command: {}", json!(text)))),
        joined(TEMPLATE, 6).prop_map(move |text| plain(format!("environment: {{A: {}}}", json!(text)))),
        joined(SCALAR, 4).prop_map(move |text| plain(format!("environment:\n      A: {text}"))),
        ports.prop_map(move |(port, rest)| plain(format!("ports: ['{port}{rest}]"))),
        (file, one_of("§§, format: raw")).prop_map(|(lines, format)| {
            (format!("environment: [INLINE=i, B]\n    env_file: [{{path: FILE{format}}}]"), lines.concat())
        }),
    ]
}

#[test]
#[ignore = "needs docker-compose"]
fn generated_files_are_read_as_docker_compose_reads_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("compose.yml");
    let write = |services: &[String]| {
        std::fs::write(&path, format!("name: Shop${{EMPTY}}\nservices:\n{}", services.concat()))
            .expect("written");
    };
    let (mut runner, strategy) = (proptest::test_runner::TestRunner::default(), setting());
    let (mut accepted, mut refused, mut found) = (Vec::new(), 0, Vec::new());
    for number in 0..1000 {
        let (setting, contents) = strategy.new_tree(&mut runner).expect("a case").current();
        std::fs::write(dir.path().join(format!("{number}.env")), &contents).expect("written");
        let port = 10_000 + 2 * number;
        let setting = setting.replace("FILE", &format!("{number}.env")).replace("PORT", &port.to_string());
        let setting = setting.replace("NEXT", &(port + 1).to_string());
        let service = format!("  s{number}: # {contents:?}\n    image: x\n    {setting}\n");
        write(std::slice::from_ref(&service));
        match converted(&path) {
            Ok(_) => accepted.push(service),
            // Each refused case needs a run of its own, so only a sample is checked.
            Err(errors) if refused < 40 => {
                refused += 1;
                found.extend(
                    compose_config(&path).ok().map(|_| format!("only Compose accepts {service}{errors}")),
                );
            }
            Err(_) => {}
        }
    }
    for services in accepted.chunks(50) {
        write(services);
        let ours = converted(&path).expect("each service converts");
        let different = compose_config(&path).map_or_else(|error| vec![error], |it| differences(&it, &ours));
        // A difference starts with the name of its service, and an error of Compose has it in brackets.
        let source = |text: &str| {
            let is_named =
                |name| text.starts_with(&format!("{name}.")) || text.contains(&format!("[{name}]"));
            services.iter().find(|it| it[2..].split(':').next().is_some_and(is_named))
        };
        found.extend(different.iter().map(|text| format!("{text}\n{}", source(text).map_or("", |it| it))));
    }
    assert!(found.is_empty() && accepted.len() > 500, "{} accepted\n{}", accepted.len(), found.join("\n"));
}
