//! The keys of a container task: `image`, `entrypoint` and `docker`.

use std::collections::BTreeMap;

use proto::model::{Auth, Container, Healthcheck, Logging, Network, Pull};
use proto::units::{show_duration, show_size};

use super::emit::YamlWriter;
use super::keys::Shape::{Bool, Either, Keywords, List, Map, Name, Section, Size, Text, Time};
use super::keys::{Key, Level, NONE, integer, key};
use super::table::{Table, strings};
use super::{isolation, networks};
use crate::validate::RETRIES;
use crate::yaml::{Node, Reader, Value, describe_node};

pub(super) const DOCKER_KEYS: &[Key] = &[
    key(
        "network",
        Keywords(&["bridge", "shared", "host", "none"]),
        "`bridge`: a network per allocation, where tasks reach each other by name; `shared`: the same, but the tasks also share localhost",
    ),
    key(
        "networks",
        Either(&List(&Text), &Map(&Section(Level::Endpoint))),
        "The named networks that the container joins instead of its allocation's private network",
    ),
    key("name", Text, "The container's name in Docker (default: generated)"),
    key("anonymous_volumes", List(&Text), "Paths that get a volume of their own, like an image's `VOLUME`"),
    key("ephemeral", Bool, "Remove the anonymous volumes with the allocation, so that it can fail over"),
    key(
        "ports",
        List(&Name),
        "The group's ports that the container listens on (default: all, if it is the only main task)",
    ),
    key(
        "aliases",
        List(&Text),
        "Additional host names under which the allocation's tasks can reach the container",
    ),
    key("hostname", Text, "The container's host name (default: the task name)"),
    key("extra_hosts", List(&Text), "Additional /etc/hosts entries: `NAME:ADDRESS`"),
    key("dns", List(&Text), "DNS server addresses"),
    key("dns_search", List(&Text), "DNS search domains"),
    key("dns_options", List(&Text), "resolv.conf(5) options"),
    key("pull", Keywords(&["missing", "always", "never"]), "When to pull the image (default: `missing`)"),
    key("auth", Section(Level::Auth), "Registry credentials for pulling the image"),
    key(
        "healthcheck",
        Either(&NONE, &Section(Level::Healthcheck)),
        "The container's health check (default: from the image)",
    ),
    key(
        "logging",
        Section(Level::Logging),
        "A Docker logging driver that also receives the container's output",
    ),
    key("init", Bool, "Run an init process that reaps zombie processes (default: true)"),
    key("read_only", Bool, "Mount the root file system read-only"),
    key("tmpfs", List(&Text), "tmpfs mounts: `PATH` or `PATH:OPTIONS`"),
    key("shm_size", Size, "Size of /dev/shm (default: 64MiB)"),
    key("tty", Bool, "Allocate a terminal"),
    key("stdin_open", Bool, "Keep standard input open"),
    key("privileged", Bool, "Give the container full root privileges on the node; the agent must allow root"),
    key("cap_add", List(&Text), "Capabilities to add to Docker's defaults: `net_admin`, `all`"),
    key("cap_drop", List(&Text), "Capabilities to drop"),
    key("security_opt", List(&Text), "Security options: `no-new-privileges:true`"),
    key("devices", List(&Text), "Host devices to expose: `/dev/kvm`, `/dev/sda:/dev/xvda:r`"),
    key("group_add", List(&Text), "Supplementary groups of the container's user, as names or IDs"),
    key(
        "ulimits",
        Map(&Either(&isolation::RLIMIT, &Section(Level::Rlimit))),
        "Resource limits by name (`nofile: 65536`)",
    ),
    key("sysctls", Map(&Text), "Namespaced kernel parameters"),
    key("labels", Map(&Text), "Container labels"),
    key("pid", Keywords(&["host", "none"]), "`host` shares the node's PID namespace"),
    key("ipc", Keywords(&["private", "shareable", "host"]), "IPC namespace mode"),
    key("cpuset", Text, "The CPUs that the container may use: `0-3,7`"),
    key("platform", Text, "The image platform: `linux/arm64`"),
    key("runtime", Text, "The Docker runtime to use"),
    key("expose", List(&Text), "Ports that the container listens on without publishing them: `80`, `53/udp`"),
    key("domainname", Text, "The domain of the container's host name"),
    key("network_of", Text, "A container outside the job whose network to share; requires `network: none`"),
    key("uts", Keywords(&["host", "none"]), "`host` shares the node's host name"),
    key("userns_mode", Keywords(&["host", "none"]), "`host` disables Docker's remapping of users"),
    key("cgroup", Keywords(&["host", "private"]), "cgroup namespace mode"),
    key("cgroup_parent", Text, "The parent of the container's cgroup"),
    key("device_cgroup_rules", List(&Text), "Access to devices by number: `c 189:* rwm`"),
    key("gpus", Text, "The GPUs to use: `all`, a number, or `device=ID,ID`"),
    key("gpu_capabilities", List(&Text), "Driver capabilities of the GPUs: `compute`, `video`"),
    key("cpu_shares", Text, "Docker's CPU weight (default: 1024 per core of `resources.cpu`)"),
    key("memswap_limit", Text, "The limit for memory and swap together: a size, or `unlimited`"),
];

pub(super) const AUTH_KEYS: &[Key] = &[
    key("username", Text, "The registry user name"),
    key("password", Text, "The registry password or token"),
];

pub(super) const HEALTHCHECK_KEYS: &[Key] = &[
    key("test", Either(&List(&Text), &Text), "A shell command, or `[CMD, PROGRAM, ARGS..]`"),
    key("interval", Time, "Time between checks (default: from the image, or 30s)"),
    key("timeout", Time, "Time after which a check fails (default: from the image, or 30s)"),
    key("start_period", Time, "Startup period during which failures are not counted"),
    key("start_interval", Time, "Time between checks during the startup period; requires Docker Engine 25"),
    key(
        "retries",
        integer(RETRIES),
        "Consecutive failures that make the container unhealthy (default: from the image, or 3)",
    ),
];

pub(super) const LOGGING_KEYS: &[Key] =
    &[key("driver", Text, "The driver name: `syslog`"), key("options", Map(&Text), "Driver options")];

/// Keys that only process tasks support, each with a hint for container tasks.
const PROCESS_ONLY_KEYS: [(&str, &str); 6] = [
    ("command", "use `args` to pass arguments to the image's entrypoint, or `entrypoint` to replace it"),
    ("rlimits", "write `docker: {ulimits: {nofile: 65536}}`"),
    ("capabilities", "write `docker: {cap_drop: [all], cap_add: [net_bind_service]}`"),
    ("nice", "use `resources.cpu` to set a container's CPU share"),
    (
        "new_privileges",
        "to forbid new privileges, write `docker: {security_opt: [\"no-new-privileges:true\"]}`",
    ),
    (
        "isolate",
        "containers are isolated by default; to share namespaces, write `docker: {network: host, pid: host, ipc: host}`",
    ),
];

/// Returns the task's `image` value, if it is set.
pub(super) fn image<'n>(table: &Table<'n>) -> Option<&'n Node> {
    table.get("image").filter(|node| !matches!(node.value, Value::Null))
}

/// Decodes the container settings of a task, and reports keys that only apply to processes.
pub(super) fn container(reader: &mut Reader<'_>, table: &Table<'_>, image: &Node) -> Container {
    for (key, hint) in PROCESS_ONLY_KEYS {
        if table.get(key).is_some_and(|node| !matches!(node.value, Value::Null)) {
            reader.error(table.key_at(key), format!("`{key}` is not supported for container tasks"), hint);
        }
    }
    let mut container = Container::new(reader.text(image, "image").unwrap_or_default());
    let entrypoint = table.get("entrypoint").filter(|node| !matches!(node.value, Value::Null));
    container.entrypoint = entrypoint.map(|node| decode_entrypoint(reader, node));
    if let Some(node) = table.get("docker") {
        settings(reader, node, &mut container);
    }
    container
}

/// Reports container-only keys in a process task.
pub(super) fn reject_container_keys(reader: &mut Reader<'_>, table: &Table<'_>) {
    for key in ["entrypoint", "docker"] {
        if table.get(key).is_some_and(|node| !matches!(node.value, Value::Null)) {
            let hint = "set `image` to run a container, or use `command` and `args` for a process";
            reader.error(
                table.key_at(key),
                format!("`{key}` only applies to containers, but this task has no `image`"),
                hint,
            );
        }
    }
}

fn decode_entrypoint(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
    if let Value::Text { text, .. } = &node.value {
        if !text.is_empty() && !text.contains(char::is_whitespace) {
            return vec![text.clone()];
        }
        let hint = "a string with spaces is not split: write `entrypoint: [first, second]`";
        return reader.expected(node, "entrypoint", "a list", hint).unwrap_or_default();
    }
    strings(reader, node, "entrypoint", "write `entrypoint: [/bin/sh, -c]`")
}

fn settings(reader: &mut Reader<'_>, node: &Node, container: &mut Container) {
    let table = Table::read(reader, node, &[Level::Docker], "docker");
    for (key, list) in container.lists_mut() {
        *list = table
            .get(key)
            .map(|node| strings(reader, node, key, &format!("write `{key}: [...]`")))
            .unwrap_or_default();
    }
    for name in container.cap_add.iter_mut().chain(&mut container.cap_drop) {
        *name = isolation::capability(name);
    }
    for (key, text) in container.strings_mut() {
        *text = table.get_set(key).and_then(|_| table.text(reader, key));
    }
    for (key, flag) in container.flags_mut() {
        *flag = table.bool(reader, key).unwrap_or(*flag);
    }
    container.networks =
        table.get("networks").map(|node| networks::endpoints(reader, node)).unwrap_or_default();
    container.name = table.text(reader, "name");
    container.anonymous_volumes = table
        .get("anonymous_volumes")
        .map(|node| strings(reader, node, "anonymous_volumes", "write `anonymous_volumes: [/data]`"))
        .unwrap_or_default();
    container.ephemeral = table.flag(reader, "ephemeral");
    container.pull = table.keyword(reader, "pull", &Pull::WORDS).unwrap_or_default();
    container.network = table.keyword(reader, "network", &Network::WORDS).unwrap_or_default();
    container.shm_bytes = table.get_set("shm_size").and_then(|node| reader.size(node, "shm_size", 0));
    container.ulimits =
        table.get("ulimits").map(|node| isolation::rlimits(reader, node, "ulimits")).unwrap_or_default();
    container.sysctls = table.text_map(reader, "sysctls", "write `sysctls: {net.core.somaxconn: 1024}`");
    container.labels = table.text_map(reader, "labels", "write `labels: {owner: shop}`");
    container.auth = table.get_set("auth").and_then(|node| auth(reader, node));
    container.healthcheck = table.get("healthcheck").and_then(|node| healthcheck(reader, node));
    container.logging = table.get_set("logging").and_then(|node| logging(reader, node));
}

fn auth(reader: &mut Reader<'_>, node: &Node) -> Option<Auth> {
    let table = Table::read(reader, node, &[Level::Auth], "auth");
    let mut read = |key: &str| match table.get(key) {
        Some(node) => reader.text(node, key).map(str::to_owned),
        None => {
            table.report_missing(
                reader,
                key,
                &format!("`auth` has no `{key}`"),
                "set both `username` and `password`",
            );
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
            let hint = format!("write `healthcheck: {{test: {}}}`", describe_node(node).trim_matches('`'));
            return reader.expected(node, "healthcheck", "a mapping or `none`", &hint);
        }
        _ => {}
    }
    let table = Table::read(reader, node, &[Level::Healthcheck], "healthcheck");
    Some(Healthcheck {
        test: table.get("test").map(|node| healthcheck_test(reader, node)).unwrap_or_default(),
        interval: table.duration(reader, "interval"),
        timeout: table.duration(reader, "timeout"),
        start_period: table.duration(reader, "start_period"),
        start_interval: table.duration(reader, "start_interval"),
        retries: table.integer(reader, "retries", RETRIES),
    })
}

/// Decodes a health check's `test`: a shell command, or a list in Docker's format.
fn healthcheck_test(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
    if let Value::Text { text, .. } = &node.value {
        return vec!["CMD-SHELL".into(), text.clone()];
    }
    strings(reader, node, "test", "write `test: [CMD, curl, -f, http://localhost/]`")
}

fn logging(reader: &mut Reader<'_>, node: &Node) -> Option<Logging> {
    let table = Table::read(reader, node, &[Level::Logging], "logging");
    let options = table.text_map(reader, "options", "write `options: {max-size: 10m}`");
    let Some(driver) = table.get("driver") else {
        table.report_missing(reader, "driver", "`logging` has no `driver`", "for example `driver: syslog`");
        return None;
    };
    let driver = reader.text(driver, "driver")?.to_owned();
    Some(Logging { driver, options })
}

pub(super) fn render_container(out: &mut YamlWriter, container: &Container) {
    match &container.digest {
        Some(digest) => out.text_with_comment(8, "image", &container.image, digest),
        None => out.text(8, "image", &container.image),
    }
    match &container.entrypoint {
        Some(program) => out.list(8, "entrypoint", program),
        None => out.comment(8, "entrypoint: from the image"),
    }
    let (entrypoint, digest) = (container.entrypoint.clone(), container.digest.clone());
    let plain = Container { entrypoint, digest, ..Container::new(&container.image) };
    if !out.should_write(*container != plain) {
        return;
    }
    out.open(8, "docker");
    if out.should_write(container.network != plain.network) {
        out.yaml(10, "network", container.network.as_str());
    }
    networks::render_endpoints(out, &container.networks);
    container.name.iter().for_each(|name| out.text(10, "name", name));
    out.open_list(10, "anonymous_volumes", container.anonymous_volumes.is_empty());
    container.anonymous_volumes.iter().for_each(|path| out.item(12, path));
    out.flag(10, "ephemeral", container.ephemeral);
    if out.should_write(container.pull != plain.pull) {
        out.yaml(10, "pull", container.pull.as_str());
    }
    for (key, list) in container.lists() {
        if out.should_write(!list.is_empty()) {
            out.list(10, key, list);
        }
    }
    for (key, text) in container.strings() {
        match text {
            Some(text) => out.text(10, key, text),
            None => out.comment(10, &format!("{key}: Docker's default")),
        }
    }
    for ((key, value), (_, default)) in container.flags().into_iter().zip(plain.flags()) {
        if out.should_write(value != default) {
            out.bool(10, key, value);
        }
    }
    match container.shm_bytes {
        Some(bytes) => out.yaml(10, "shm_size", &show_size(bytes)),
        None => out.comment(10, "shm_size: Docker's default"),
    }
    isolation::render_rlimits(out, 10, "ulimits", &container.ulimits);
    out.map(10, "sysctls", &container.sysctls);
    out.map(10, "labels", &container.labels);
    if let Some(auth) = &container.auth {
        out.open(10, "auth");
        out.text(12, "username", &auth.username);
        out.text(12, "password", &auth.password);
    }
    match &container.healthcheck {
        Some(check) => render_healthcheck(out, check),
        None => out.comment(10, "healthcheck: from the image"),
    }
    container.logging.iter().for_each(|logging| render_logging(out, logging));
}

fn render_healthcheck(out: &mut YamlWriter, check: &Healthcheck) {
    out.open(10, "healthcheck");
    // Write `test` even if it is empty, so that the mapping has at least one key.
    out.list(12, "test", &check.test);
    let times = [
        ("interval", check.interval),
        ("timeout", check.timeout),
        ("start_period", check.start_period),
        ("start_interval", check.start_interval),
    ];
    for (key, time) in times {
        time.into_iter().for_each(|time| out.yaml(12, key, &show_duration(time)));
    }
    check.retries.iter().for_each(|retries| out.yaml(12, "retries", &retries.to_string()));
}

fn render_logging(out: &mut YamlWriter, logging: &Logging) {
    out.open(10, "logging");
    out.text(12, "driver", &logging.driver);
    let options: &BTreeMap<String, String> = &logging.options;
    if !options.is_empty() {
        out.map(12, "options", options);
    }
}
