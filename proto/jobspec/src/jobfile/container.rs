//! The keys of a container task: `image`, `entrypoint` and `docker`.

use std::collections::BTreeMap;

use proto::model::{Auth, Build, Container, Healthcheck, Logging, Network, Pull};

use super::emit::{YamlWriter, in_flow};
use super::keys::Shape::{Name, Section, Text};
use super::keys::{Level, keys, keywords};
use super::syntax::{Syntax, boolean, duration, integer, keyword, section, size, strings, text, text_map};
use super::table::{self, Table, is_unset};
use super::{build, isolation, networks};
use crate::validate::RETRIES;
use crate::yaml::{Node, Reader, Value};

keys!(DOCKER_KEYS: Level::Docker => Container {
    network: keyword(&Network::WORDS),
        "`bridge`: a network per allocation, where tasks reach each other by name; `shared`: the same, but the tasks also share localhost";
    networks: networks::endpoints(),
        "The named networks that the container joins instead of its allocation's private network";
    name: text().optional(), "The container's name in Docker (default: generated)";
    anonymous_volumes: strings("write `anonymous_volumes: [/data]`"),
        "Paths that get a volume of their own, like an image's `VOLUME`";
    ephemeral: boolean(), "Give each allocation empty anonymous volumes, so that it can fail over";
    recreate: boolean(), "Restart the task when its container is unhealthy, and create a new container at every restart";
    ports: list().with_shape(Name.list()),
        "The group's ports that the container listens on (default: all, if it is the only main task)";
    aliases: list(), "Additional host names under which the allocation's tasks can reach the container";
    hostname: setting(), "The container's host name (default: the task name)";
    extra_hosts: list(), "Additional /etc/hosts entries: `NAME:ADDRESS`";
    dns: list(), "DNS server addresses";
    dns_search: list(), "DNS search domains";
    dns_options: list(), "resolv.conf(5) options";
    pull: keyword(&Pull::WORDS), "When to pull the image (default: `missing`)";
    auth: section(&AUTH_KEYS, || NO_AUTH).optional().unless(is_unset),
        "Registry credentials for pulling the image";
    healthcheck: healthcheck().or_comment("from the image"),
        "The container's health check (default: from the image)";
    logging: section(&LOGGING_KEYS, || NO_LOGGING).optional().unless(is_unset),
        "A Docker logging driver that also receives the container's output";
    init: boolean(), "Run an init process that reaps zombie processes (default: true)";
    read_only: boolean(), "Mount the root file system read-only";
    tmpfs: list(), "tmpfs mounts: `PATH` or `PATH:OPTIONS`";
    shm_size(shm_bytes): size().or_comment("Docker's default").unless(is_unset),
        "Size of /dev/shm (default: 64MiB)";
    tty: boolean(), "Allocate a terminal";
    stdin_open: boolean(), "Keep standard input open";
    privileged: boolean(), "Give the container full root privileges on the node; the agent must allow root";
    cap_add: list().normalized(isolation::capability_names),
        "Capabilities to add to Docker's defaults: `net_admin`, `all`";
    cap_drop: list().normalized(isolation::capability_names), "Capabilities to drop";
    security_opt: list(), "Security options: `no-new-privileges:true`";
    devices: list(), "Host devices to expose: `/dev/kvm`, `/dev/sda:/dev/xvda:r`";
    group_add: list(), "Supplementary groups of the container's user, as names or IDs";
    ulimits: isolation::rlimits(), "Resource limits by name (`nofile: 65536`)";
    sysctls: text_map("write `sysctls: {net.core.somaxconn: 1024}`"), "Namespaced kernel parameters";
    labels: text_map("write `labels: {owner: shop}`"), "Container labels";
    pid: setting().with_shape(keywords(&["host", "none"])), "`host` shares the node's PID namespace";
    ipc: setting().with_shape(keywords(&["private", "shareable", "host"])), "IPC namespace mode";
    cpuset: setting(), "The CPUs that the container may use: `0-3,7`";
    platform: setting(), "The image platform: `linux/arm64`";
    runtime: setting(), "The Docker runtime to use";
    expose: list(), "Ports that the container listens on without publishing them: `80`, `53/udp`";
    domainname: setting(), "The domain of the container's host name";
    network_of: setting(), "A container outside the job whose network to share; requires `network: none`";
    uts: setting().with_shape(keywords(&["host", "none"])), "`host` shares the node's host name";
    userns_mode: setting().with_shape(keywords(&["host", "none"])),
        "`host` disables Docker's remapping of users";
    cgroup: setting().with_shape(keywords(&["host", "private"])), "cgroup namespace mode";
    cgroup_parent: setting(), "The parent of the container's cgroup";
    device_cgroup_rules: list(), "Access to devices by number: `c 189:* rwm`";
    gpus: setting(), "The GPUs to use: `all`, a number, or `device=ID,ID`";
    gpu_capabilities: list(), "Driver capabilities of the GPUs: `compute`, `video`";
    cpu_shares: setting(), "Docker's CPU weight (default: 1024 per core of `resources.cpu`)";
    memswap_limit: setting(), "The limit for memory and swap together: a size, or `unlimited`";
});

keys!(AUTH_KEYS: Level::Auth => Auth {
    username: text().required("`auth` has no `username`", AUTH_HINT), "The registry user name";
    password: text().required("`auth` has no `password`", AUTH_HINT), "The registry password or token";
});

keys!(HEALTHCHECK_KEYS: Level::Healthcheck => Healthcheck {
    test: Syntax::custom(Text.list().or(Text), healthcheck_test, YamlWriter::list).always_printed(),
        "A shell command, or `[CMD, PROGRAM, ARGS..]`";
    interval: duration().optional(), "Time between checks (default: from the image, or 30s)";
    timeout: duration().optional(), "Time after which a check fails (default: from the image, or 30s)";
    start_period: duration().optional(), "Startup period during which failures are not counted";
    start_interval: duration().optional(),
        "Time between checks during the startup period; requires Docker Engine 25";
    retries: integer(RETRIES).optional(),
        "Consecutive failures that make the container unhealthy (default: from the image, or 3)";
});

keys!(LOGGING_KEYS: Level::Logging => Logging {
    driver: text().required("`logging` has no `driver`", "for example `driver: syslog`"),
        "The driver name: `syslog`";
    options: text_map("write `options: {max-size: 10m}`").omit_default(), "Driver options";
});

const AUTH_HINT: &str = "set both `username` and `password`";
const NO_AUTH: Auth = Auth { username: String::new(), password: String::new() };
const NO_LOGGING: Logging = Logging { driver: String::new(), options: BTreeMap::new() };

/// Returns the syntax of a list that is passed to Docker.
fn list() -> Syntax<Vec<String>> {
    Syntax::new(
        Text.list(),
        |reader, node, key| Some(table::strings(reader, node, key, &format!("write `{key}: [...]`"))),
        |out, key, items| out.list(key, items),
    )
}

/// Returns the syntax of a string that is passed to Docker.
fn setting() -> Syntax<Option<String>> {
    text().or_comment("Docker's default").unless(is_unset)
}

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

/// Decodes the container settings of a task, and reports keys that only apply to processes.
pub(super) fn container(reader: &mut Reader<'_>, table: &Table<'_>) -> Container {
    for (key, hint) in PROCESS_ONLY_KEYS {
        if table.get_non_null(key).is_some() {
            reader.error(table.key_at(key), format!("`{key}` is not supported for container tasks"), hint);
        }
    }
    let image = table.get_non_null("image").map(|node| reader.text(node, "image").unwrap_or_default());
    let mut container = Container::new(image.unwrap_or(Build::UNNAMED));
    container.build = table.get_non_null("build").map(|node| build::build(reader, node));
    container.entrypoint = table.get_non_null("entrypoint").map(|node| decode_entrypoint(reader, node));
    if let Some(node) = table.get("docker") {
        container = DOCKER_KEYS.decode_node(reader, node, "docker", container);
    }
    container
}

/// Reports container-only keys in a process task.
pub(super) fn reject_container_keys(reader: &mut Reader<'_>, table: &Table<'_>) {
    for key in ["entrypoint", "docker"] {
        if table.get_non_null(key).is_some() {
            let hint = "set `image` to run a container, or use `command` and `args` for a process";
            let message = format!("`{key}` only applies to containers, but this task has no `image`");
            reader.error(table.key_at(key), message, hint);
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
    table::strings(reader, node, "entrypoint", "write `entrypoint: [/bin/sh, -c]`")
}

fn healthcheck() -> Syntax<Healthcheck> {
    Syntax::new(keywords(&["none"]).or(Section(Level::Healthcheck)), decode_healthcheck, |out, key, check| {
        out.nested(key, |out| HEALTHCHECK_KEYS.print(out, check, &Healthcheck::default()));
    })
}

fn decode_healthcheck(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Healthcheck> {
    match &node.value {
        Value::Null => None,
        Value::Text { text, .. } if text == "none" => {
            Some(Healthcheck { test: vec!["NONE".into()], ..Healthcheck::default() })
        }
        Value::Text { text, .. } => {
            let hint = format!("write `healthcheck: {{test: {}}}`", in_flow(text));
            reader.expected(node, key, "a mapping or `none`", &hint)
        }
        _ => Some(HEALTHCHECK_KEYS.decode_node(reader, node, key, Healthcheck::default())),
    }
}

/// Decodes a health check's `test`: a shell command, or a list in Docker's format.
fn healthcheck_test(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
    if let Value::Text { text, .. } = &node.value {
        return vec!["CMD-SHELL".into(), text.clone()];
    }
    table::strings(reader, node, "test", "write `test: [CMD, curl, -f, http://localhost/]`")
}

pub(super) fn render_container(out: &mut YamlWriter, container: &Container) {
    let local =
        container.local.as_ref().and_then(|local| Some(format!("{} on {}", local.id.as_ref()?, local.node)));
    match container.digest.as_ref().or(local.as_ref()) {
        Some(digest) => out.text_with_comment("image", &container.image, digest),
        None if container.image == Build::UNNAMED => {}
        None => out.text("image", &container.image),
    }
    if let Some(build) = &container.build {
        build::render_build(out, build);
    }
    match &container.entrypoint {
        Some(program) => out.list("entrypoint", program),
        None => out.comment("entrypoint: from the image"),
    }
    let (entrypoint, digest) = (container.entrypoint.clone(), container.digest.clone());
    let plain = Container {
        entrypoint,
        digest,
        local: container.local.clone(),
        build: container.build.clone(),
        ..Container::new(&container.image)
    };
    if out.should_write(*container != plain) {
        let mut keys =
            vec!["network", "networks", "name", "anonymous_volumes", "ephemeral", "recreate", "pull"];
        keys.extend(container.lists().map(|(key, _)| key));
        keys.extend(container.strings().map(|(key, _)| key));
        keys.extend(container.flags().map(|(key, _)| key));
        keys.extend(["shm_size", "ulimits", "sysctls", "labels", "auth", "healthcheck", "logging"]);
        out.nested("docker", |out| DOCKER_KEYS.print_keys(out, &keys, container, &plain));
    }
}
