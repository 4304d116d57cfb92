//! A task that is a container: its image, and what stands under `docker`.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::model::{Auth, CAPABILITIES, Container, Healthcheck, ImageName, Logging, Network, Port, Pull};

use super::keys::Level;
use super::table::Table;
use super::{confine, files};
use crate::validate::{ARGS_PER_TASK, CONTAINER_ENTRIES, docker};
use crate::yaml::{Mark, Node, Reader, Value, did_you_mean, nearest, pairs, quote, shown};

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
pub(super) fn container(
    reader: &mut Reader<'_>,
    table: &Table<'_>,
    image: &Node,
    ports: &BTreeMap<String, Port>,
) -> Container {
    for (key, hint) in OF_PROCESSES {
        if table.get(key).is_some_and(|node| !matches!(node.value, Value::Null)) {
            reader.fault(
                table.key_at(key),
                format!("`{key}` is for processes, and this is a container"),
                hint,
            );
        }
    }
    let name = reader.text(image, "image").unwrap_or_default();
    let mut container = Container::new(name);
    if (!name.is_empty() || matches!(image.value, Value::Text { .. }))
        && let Err(why) = ImageName::parse(name)
    {
        let hint = "for example `nginx:1.25` or `registry.local:5000/shop:1.4`";
        reader.fault(image.at, format!("`image` is {}, which is {why}", quote(name)), hint);
    }
    let entrypoint = table.get("entrypoint").filter(|node| !matches!(node.value, Value::Null));
    container.entrypoint = entrypoint.map(|node| entrypoint_of(reader, node));
    if let Some(node) = table.get("docker") {
        settings(reader, node, &mut container, ports);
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
    texts(reader, node, "entrypoint", ARGS_PER_TASK, "write `entrypoint: [/bin/sh, -c]`")
}

fn texts(reader: &mut Reader<'_>, node: &Node, key: &str, most: usize, hint: &str) -> Vec<String> {
    let items = files::entries(reader, node, key, most, hint);
    items.into_iter().filter_map(|item| reader.text(item, key).map(str::to_owned)).collect()
}

fn settings(reader: &mut Reader<'_>, node: &Node, container: &mut Container, ports: &BTreeMap<String, Port>) {
    let table = Table::read(reader, node, &[Level::Docker], "docker");
    for (key, list) in container.lists_mut() {
        if let Some(node) = table.get(key) {
            *list = list_of(reader, node, key);
        }
    }
    for (key, text) in container.texts_mut() {
        *text = confine::written(&table, key).and_then(|node| one(reader, node, key));
    }
    for (key, flag) in container.flags_mut() {
        *flag = table.get(key).and_then(|node| reader.bool(node, key)).unwrap_or(*flag);
    }
    if let Some(node) = table.get("ports") {
        known_ports(reader, node, &container.ports, ports);
    }
    let pull = table.get("pull").and_then(|node| reader.word(node, "pull", &Pull::WORDS));
    let network = table.get("network").and_then(|node| reader.word(node, "network", &Network::WORDS));
    let shm = confine::written(&table, "shm_size");
    (container.pull, container.network) = (pull.unwrap_or_default(), network.unwrap_or_default());
    container.shm_bytes = shm.and_then(|node| reader.size(node, "shm_size", docker::SHM_LEAST));
    container.ulimits =
        table.get("ulimits").map(|node| confine::rlimits(reader, node, "ulimits")).unwrap_or_default();
    container.sysctls = table.get("sysctls").map(|node| sysctls(reader, node)).unwrap_or_default();
    container.labels = map(reader, &table, "labels", "write `labels: {owner: shop}`");
    container.auth = confine::written(&table, "auth").and_then(|node| auth(reader, node));
    container.healthcheck = table.get("healthcheck").and_then(|node| healthcheck(reader, node));
    container.logging = confine::written(&table, "logging").and_then(|node| logging(reader, node));
}

fn list_of(reader: &mut Reader<'_>, node: &Node, key: &str) -> Vec<String> {
    let hint = format!("write `{key}: [...]`");
    let mut list = Vec::new();
    for item in files::entries(reader, node, key, CONTAINER_ENTRIES, &hint) {
        list.extend(one(reader, item, key));
    }
    list
}

/// Reads one text of a setting.
fn one(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<String> {
    let written = reader.text(node, key)?;
    let is_capability = matches!(key, "cap_add" | "cap_drop");
    let lower = written.to_ascii_lowercase();
    let text = if is_capability { lower.strip_prefix("cap_").unwrap_or(&lower) } else { written };
    if let Err(right) = docker::text(key, text) {
        let near = if is_capability { nearest(text, CAPABILITIES.into_iter()) } else { None };
        return reader.expected(node, key, right, &near.map(did_you_mean).unwrap_or_default());
    }
    Some(text.to_owned())
}

fn known_ports(reader: &mut Reader<'_>, node: &Node, named: &[String], ports: &BTreeMap<String, Port>) {
    for name in named.iter().filter(|name| !ports.contains_key(*name)) {
        let known: Vec<String> = ports.keys().map(|port| quote(port)).collect();
        let hint = match nearest(name, ports.keys().map(String::as_str)) {
            Some(near) => did_you_mean(near),
            None if known.is_empty() => format!("write `ports: {{{name}: {{to: 80}}}}` in the group"),
            None => format!("the group has {}", known.join(", ")),
        };
        reader.fault_within(node, name, format!("the group has no port {}", quote(name)), hint);
    }
}

fn map(reader: &mut Reader<'_>, table: &Table<'_>, key: &str, hint: &str) -> BTreeMap<String, String> {
    let Some(node) = table.get(key) else { return BTreeMap::new() };
    let entries = pairs(reader, node, key, hint);
    if entries.len() > CONTAINER_ENTRIES {
        let message = format!("{} entries of `{key}`, at most {}", entries.len(), CONTAINER_ENTRIES);
        reader.fault(node.at, message, "");
    }
    let mut map = BTreeMap::new();
    for (name, value) in entries {
        let (Some(name), Some(value)) = (reader.text(name, key), reader.text(value, key)) else { continue };
        map.insert(name.to_owned(), value.to_owned());
    }
    map
}

fn sysctls(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, String> {
    let mut sysctls = BTreeMap::new();
    for (name, value) in pairs(reader, node, "sysctls", "write `sysctls: {net.core.somaxconn: 1024}`") {
        let (Some(text), Some(value)) = (reader.text(name, "sysctls"), reader.text(value, "sysctls")) else {
            continue;
        };
        if !docker::is_sysctl(text) {
            let hint = "for example `net.core.somaxconn`";
            reader.fault(name.at, format!("{} is no parameter of the kernel", quote(text)), hint);
        }
        sysctls.insert(text.to_owned(), value.to_owned());
    }
    sysctls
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
    // What engines know: less is no time at all.
    const LEAST: Duration = Duration::from_millis(1);
    let mut time = |key, least| table.get(key).and_then(|node| reader.duration(node, key, least));
    let (interval, timeout, start_period) =
        (time("interval", LEAST), time("timeout", LEAST), time("start_period", Duration::ZERO));
    let retries = table.get("retries").and_then(|node| reader.whole(node, "retries", 1..=1_000_000));
    let test = table.get("test").map(|node| test(reader, node)).unwrap_or_default();
    Some(Healthcheck {
        test,
        interval,
        timeout,
        start_period,
        retries: retries.map(|retries| retries as u32),
    })
}

/// Reads `test`: a line for the image's shell, or a list as engines know it.
fn test(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
    if let Value::Text { text, .. } = &node.value {
        return vec!["CMD-SHELL".into(), text.clone()];
    }
    let test = texts(reader, node, "test", ARGS_PER_TASK, "write `test: [CMD, curl, -f, http://localhost/]`");
    if !docker::is_test(&test) {
        let hint = "write `[CMD, PROGRAM, ARGS..]`, or one line for the shell of the image";
        reader.fault(
            node.at,
            "`test` begins with none of `CMD`, `CMD-SHELL` and `NONE`, or lacks what follows",
            hint,
        );
    }
    test
}

fn logging(reader: &mut Reader<'_>, node: &Node) -> Option<Logging> {
    let table = Table::read(reader, node, &[Level::Logging], "logging");
    let options = map(reader, &table, "options", "write `options: {max-size: 10m}`");
    let Some(driver) = table.get("driver") else {
        table.lacks(reader, "driver", "`logging` has no `driver`", "for example `driver: syslog`");
        return None;
    };
    let driver = reader.text(driver, "driver")?.to_owned();
    Some(Logging { driver, options })
}

/// Notes ports that nobody is known to listen on, and those that say of a process what only a container can have.
pub(super) fn check_ports(reader: &mut Reader<'_>, at: Mark, group: &proto::model::Group) {
    for (name, port) in &group.ports {
        let holders = |task: &proto::model::Task| {
            task.container().is_some_and(|container| container.ports.iter().any(|port| port == name))
        };
        if group.tasks.values().filter(|task| holders(task)).count() > 1 {
            let hint = "one container listens on a port; another one gets a port of its own";
            reader.fault(at, format!("two tasks have port `{name}` among their `docker.ports`"), hint);
            continue;
        }
        let container = group.listener(name).and_then(|task| group.tasks.get(task)?.container());
        let containers = || group.tasks.values().filter_map(|task| task.container());
        let only_containers = containers().count() == group.tasks.len();
        let has_own_network = containers().any(|container| container.network.publishes());
        match container {
            Some(container) if container.network.publishes() => {}
            None if only_containers && has_own_network => {
                let message = format!("port `{name}`: which of the containers listens on it?");
                reader.fault(at, message, format!("say it in that task: `docker: {{ports: [{name}]}}`"));
            }
            _ if port.to.is_some() || port.address.is_some() => {
                let key = if port.to.is_some() { "to" } else { "address" };
                let message = format!(
                    "port `{name}` has `{key}`, and no container on a network of its own listens on it"
                );
                let hint = "a process, and a container with `network: host`, listens on the port of the node itself: \
                            `{}` or `{static: N}`";
                reader.fault(at, message, hint);
            }
            _ => {}
        }
    }
}
