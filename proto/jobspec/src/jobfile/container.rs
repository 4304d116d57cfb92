//! The keys of a container task: `image`, `entrypoint` and `docker`.

use std::collections::BTreeMap;

use proto::model::{Auth, Container, Healthcheck, Logging, Network, Pull};
use proto::units::{show_duration, show_size};

use super::confine;
use super::emit::Lines;
use super::keys::Shape::{Bool, Either, List, Map, Name, Section, Size, Text, Time, Words};
use super::keys::{Key, Level, NONE, key, whole};
use super::table::{Table, texts};
use crate::validate::RETRIES;
use crate::yaml::{Node, Reader, Value, shown};

pub(super) const DOCKER_KEYS: &[Key] = &[
    key(
        "network",
        Words(&["bridge", "shared", "host", "none"]),
        "`bridge`: one of the allocation's own, where its tasks find each other by name; `shared`: the same with one localhost",
    ),
    key(
        "ports",
        List(&Name),
        "Ports of the group that it listens on; all of them where it is the only main task",
    ),
    key("aliases", List(&Text), "Further names under which the tasks of the allocation find it"),
    key("hostname", Text, "Its own name for itself; that of the task if it is not written"),
    key("extra_hosts", List(&Text), "Entries of its /etc/hosts: `NAME:ADDRESS`"),
    key("dns", List(&Text), "Addresses of name servers"),
    key("dns_search", List(&Text), "Domains that names are looked up in"),
    key("dns_options", List(&Text), "Options of resolv.conf(5)"),
    key(
        "pull",
        Words(&["missing", "always", "never"]),
        "When its image is pulled; `missing` if it is not written",
    ),
    key("auth", Section(Level::Auth), "Who pulls the image, where its registry asks"),
    key(
        "healthcheck",
        Either(&NONE, &Section(Level::Healthcheck)),
        "Says whether it is well; that of the image if it is not written",
    ),
    key("logging", Section(Level::Logging), "A logging driver of the engine that gets its output, too"),
    key("init", Bool, "Whether a small init reaps what its program leaves behind; true if it is not written"),
    key("read_only", Bool, "Whether its root file system is read-only"),
    key("tmpfs", List(&Text), "Directories in memory: `PATH` or `PATH:OPTIONS`"),
    key("shm_size", Size, "Size of its /dev/shm; 64MiB if it is not written"),
    key("tty", Bool, "Whether it has a terminal"),
    key("stdin_open", Bool, "Whether its standard input stays open"),
    key(
        "privileged",
        Bool,
        "Whether it may do all that root of the node may; only an agent that allows root takes it",
    ),
    key("cap_add", List(&Text), "Capabilities beyond those that the engine gives: `net_admin`, `all`"),
    key("cap_drop", List(&Text), "Capabilities that it lacks"),
    key("security_opt", List(&Text), "What security modules are told: `no-new-privileges:true`"),
    key("devices", List(&Text), "Devices of the node: `/dev/kvm`, `/dev/sda:/dev/xvda:r`"),
    key("group_add", List(&Text), "Further groups of its user, names or numbers"),
    key(
        "ulimits",
        Map(&Either(&confine::RLIMIT, &Section(Level::Rlimit))),
        "Limits of the kernel by name (`nofile: 65536`)",
    ),
    key("sysctls", Map(&Text), "Parameters of the kernel in its namespaces"),
    key("labels", Map(&Text), "Texts that people and programs find on the container"),
    key("pid", Words(&["host", "none"]), "`host`: it sees all processes of the node"),
    key("ipc", Words(&["private", "shareable", "host"]), "Whose shared memory it sees"),
    key("cpuset", Text, "The CPUs that it may run on: `0-3,7`"),
    key("platform", Text, "The platform of its image: `linux/arm64`"),
    key("runtime", Text, "The runtime that the engine uses for it"),
];

pub(super) const AUTH_KEYS: &[Key] =
    &[key("username", Text, "The name"), key("password", Text, "The password, or a token")];

pub(super) const HEALTHCHECK_KEYS: &[Key] = &[
    key("test", Either(&List(&Text), &Text), "A line for the image's shell, or `[CMD, PROGRAM, ARGS..]`"),
    key("interval", Time, "Between two of them; 30s if neither file nor image say so"),
    key("timeout", Time, "After that one has failed; 30s if neither file nor image say so"),
    key("start_period", Time, "During that time failures do not count"),
    key(
        "retries",
        whole(RETRIES),
        "Failures in a row that make it unhealthy; 3 if neither file nor image say so",
    ),
];

pub(super) const LOGGING_KEYS: &[Key] =
    &[key("driver", Text, "Its name: `syslog`"), key("options", Map(&Text), "What it is told")];

/// What a process has and a container says otherwise, if it can.
const OF_PROCESSES: [(&str, &str); 6] = [
    ("command", "an image has a program: what it is given goes to `args`, another program to `entrypoint`"),
    ("rlimits", "write `docker: {ulimits: {nofile: 65536}}`"),
    ("capabilities", "write `docker: {cap_drop: [all], cap_add: [net_bind_service]}`"),
    ("nice", "containers have none; `resources.cpu` is their share"),
    ("new_privileges", "write `docker: {security_opt: [\"no-new-privileges:true\"]}` to forbid it"),
    ("isolate", "a container is isolated; `docker: {network: host, pid: host, ipc: host}` takes it back"),
];

/// Returns the image that a task names, if it names one.
pub(super) fn image<'n>(table: &Table<'n>) -> Option<&'n Node> {
    table.get("image").filter(|node| !matches!(node.value, Value::Null))
}

/// Reads the container of a task whose `image` this is.
pub(super) fn container(reader: &mut Reader<'_>, table: &Table<'_>, image: &Node) -> Container {
    for (key, hint) in OF_PROCESSES {
        if table.get(key).is_some_and(|node| !matches!(node.value, Value::Null)) {
            reader.fault(
                table.key_at(key),
                format!("`{key}` is for processes, and this is a container"),
                hint,
            );
        }
    }
    let mut container = Container::new(reader.text(image, "image").unwrap_or_default());
    let entrypoint = table.get("entrypoint").filter(|node| !matches!(node.value, Value::Null));
    container.entrypoint = entrypoint.map(|node| entrypoint_of(reader, node));
    if let Some(node) = table.get("docker") {
        settings(reader, node, &mut container);
    }
    container
}

/// Notes what a process has that only containers can have.
pub(super) fn none(reader: &mut Reader<'_>, table: &Table<'_>) {
    for key in ["entrypoint", "docker"] {
        if table.get(key).is_some_and(|node| !matches!(node.value, Value::Null)) {
            let hint = "a container has an `image`; a process has a `command` and its `args`";
            reader.fault(
                table.key_at(key),
                format!("`{key}` is for containers, and this task has no `image`"),
                hint,
            );
        }
    }
}

fn entrypoint_of(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
    if let Value::Text { text, .. } = &node.value {
        if !text.is_empty() && !text.contains(char::is_whitespace) {
            return vec![text.clone()];
        }
        let hint = "a string with spaces is not split: write `entrypoint: [first, second]`";
        return reader.expected(node, "entrypoint", "a list", hint).unwrap_or_default();
    }
    texts(reader, node, "entrypoint", "write `entrypoint: [/bin/sh, -c]`")
}

fn settings(reader: &mut Reader<'_>, node: &Node, container: &mut Container) {
    let table = Table::read(reader, node, &[Level::Docker], "docker");
    for (key, list) in container.lists_mut() {
        *list = table
            .get(key)
            .map(|node| texts(reader, node, key, &format!("write `{key}: [...]`")))
            .unwrap_or_default();
    }
    for name in container.cap_add.iter_mut().chain(&mut container.cap_drop) {
        *name = confine::capability(name);
    }
    for (key, text) in container.texts_mut() {
        *text = table.written(key).and_then(|_| table.text(reader, key));
    }
    for (key, flag) in container.flags_mut() {
        *flag = table.get(key).and_then(|node| reader.bool(node, key)).unwrap_or(*flag);
    }
    container.pull = table.word(reader, "pull", &Pull::WORDS).unwrap_or_default();
    container.network = table.word(reader, "network", &Network::WORDS).unwrap_or_default();
    container.shm_bytes = table.written("shm_size").and_then(|node| reader.size(node, "shm_size", 0));
    container.ulimits =
        table.get("ulimits").map(|node| confine::rlimits(reader, node, "ulimits")).unwrap_or_default();
    container.sysctls = table.text_map(reader, "sysctls", "write `sysctls: {net.core.somaxconn: 1024}`");
    container.labels = table.text_map(reader, "labels", "write `labels: {owner: shop}`");
    container.auth = table.written("auth").and_then(|node| auth(reader, node));
    container.healthcheck = table.get("healthcheck").and_then(|node| healthcheck(reader, node));
    container.logging = table.written("logging").and_then(|node| logging(reader, node));
}

fn auth(reader: &mut Reader<'_>, node: &Node) -> Option<Auth> {
    let table = Table::read(reader, node, &[Level::Auth], "auth");
    let mut read = |key: &str| match table.get(key) {
        Some(node) => reader.text(node, key).map(str::to_owned),
        None => {
            table.lacks(reader, key, &format!("`auth` has no `{key}`"), "a registry asks for both");
            None
        }
    };
    let (username, password) = (read("username"), read("password"));
    Some(Auth { username: username?, password: password? })
}

fn healthcheck(reader: &mut Reader<'_>, node: &Node) -> Option<Healthcheck> {
    match &node.value {
        Value::Null => return None,
        Value::Text { text, .. } if text == "none" => {
            return Some(Healthcheck { test: vec!["NONE".into()], ..Healthcheck::default() });
        }
        Value::Text { .. } => {
            let hint = format!("write `healthcheck: {{test: {}}}`", shown(node).trim_matches('`'));
            return reader.expected(node, "healthcheck", "a mapping or `none`", &hint);
        }
        _ => {}
    }
    let table = Table::read(reader, node, &[Level::Healthcheck], "healthcheck");
    Some(Healthcheck {
        test: table.get("test").map(|node| test(reader, node)).unwrap_or_default(),
        interval: table.duration(reader, "interval"),
        timeout: table.duration(reader, "timeout"),
        start_period: table.duration(reader, "start_period"),
        retries: table.whole(reader, "retries", RETRIES),
    })
}

/// Reads `test`: a line for the image's shell, or a list as engines know it.
fn test(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
    if let Value::Text { text, .. } = &node.value {
        return vec!["CMD-SHELL".into(), text.clone()];
    }
    texts(reader, node, "test", "write `test: [CMD, curl, -f, http://localhost/]`")
}

fn logging(reader: &mut Reader<'_>, node: &Node) -> Option<Logging> {
    let table = Table::read(reader, node, &[Level::Logging], "logging");
    let options = table.text_map(reader, "options", "write `options: {max-size: 10m}`");
    let Some(driver) = table.get("driver") else {
        table.lacks(reader, "driver", "`logging` has no `driver`", "for example `driver: syslog`");
        return None;
    };
    let driver = reader.text(driver, "driver")?.to_owned();
    Some(Logging { driver, options })
}

pub(super) fn render_container(lines: &mut Lines, container: &Container) {
    match &container.digest {
        Some(digest) => lines.remarked(8, "image", &container.image, digest),
        None => lines.text(8, "image", &container.image),
    }
    match &container.entrypoint {
        Some(program) => lines.list(8, "entrypoint", program),
        None => lines.remark(8, "entrypoint: that of the image"),
    }
    let (entrypoint, digest) = (container.entrypoint.clone(), container.digest.clone());
    let plain = Container { entrypoint, digest, ..Container::new(&container.image) };
    if !lines.wants(*container != plain) {
        return;
    }
    lines.open(8, "docker");
    if lines.wants(container.network != plain.network) {
        lines.yaml(10, "network", container.network.word());
    }
    if lines.wants(container.pull != plain.pull) {
        lines.yaml(10, "pull", container.pull.word());
    }
    for (key, list) in container.lists() {
        if lines.wants(!list.is_empty()) {
            lines.list(10, key, list);
        }
    }
    for (key, text) in container.texts() {
        match text {
            Some(text) => lines.text(10, key, text),
            None => lines.remark(10, &format!("{key}: the engine's default")),
        }
    }
    for ((key, value), (_, usual)) in container.flags().into_iter().zip(plain.flags()) {
        if lines.wants(value != usual) {
            lines.bool(10, key, value);
        }
    }
    match container.shm_bytes {
        Some(bytes) => lines.yaml(10, "shm_size", &show_size(bytes)),
        None => lines.remark(10, "shm_size: the engine's default"),
    }
    confine::render_rlimits(lines, 10, "ulimits", &container.ulimits);
    lines.map(10, "sysctls", &container.sysctls);
    lines.map(10, "labels", &container.labels);
    if let Some(auth) = &container.auth {
        lines.open(10, "auth");
        lines.text(12, "username", &auth.username);
        lines.text(12, "password", &auth.password);
    }
    match &container.healthcheck {
        Some(check) => render_healthcheck(lines, check),
        None => lines.remark(10, "healthcheck: that of the image"),
    }
    container.logging.iter().for_each(|logging| render_logging(lines, logging));
}

fn render_healthcheck(lines: &mut Lines, check: &Healthcheck) {
    lines.open(10, "healthcheck");
    // Also where it is empty: a mapping has to hold something.
    lines.list(12, "test", &check.test);
    let times =
        [("interval", check.interval), ("timeout", check.timeout), ("start_period", check.start_period)];
    for (key, time) in times {
        time.into_iter().for_each(|time| lines.yaml(12, key, &show_duration(time)));
    }
    check.retries.iter().for_each(|retries| lines.yaml(12, "retries", &retries.to_string()));
}

fn render_logging(lines: &mut Lines, logging: &Logging) {
    lines.open(10, "logging");
    lines.text(12, "driver", &logging.driver);
    let options: &BTreeMap<String, String> = &logging.options;
    if !options.is_empty() {
        lines.map(12, "options", options);
    }
}
