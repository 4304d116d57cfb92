//! What the container engine is told of a task.

use std::collections::BTreeMap;

use proto::model::{Container, Healthcheck, Logging};
use proto::units::{show_duration, show_size};

use crate::jobfile::emit::Lines;

/// Writes what makes a task a container.
pub(super) fn explain(lines: &mut Lines, container: &Container) {
    match &container.digest {
        Some(digest) => lines.remarked(8, "image", &container.image, digest),
        None => lines.text(8, "image", &container.image),
    }
    match &container.entrypoint {
        Some(program) => super::task::list(lines, 8, "entrypoint", program),
        None => super::task::remark(lines, 8, "entrypoint: that of the image"),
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
            super::task::list(lines, 10, key, list);
        }
    }
    for (key, text) in container.texts() {
        match text {
            Some(text) => lines.text(10, key, text),
            None => super::task::remark(lines, 10, &format!("{key}: the engine's default")),
        }
    }
    for ((key, value), (_, usual)) in container.flags().into_iter().zip(plain.flags()) {
        if lines.wants(value != usual) {
            lines.bool(10, key, value);
        }
    }
    match container.shm_bytes {
        Some(bytes) => lines.yaml(10, "shm_size", &show_size(bytes)),
        None => super::task::remark(lines, 10, "shm_size: the engine's default"),
    }
    super::task::rlimits(lines, 10, "ulimits", &container.ulimits);
    super::texts(lines, 10, "sysctls", &container.sysctls);
    super::texts(lines, 10, "labels", &container.labels);
    if let Some(auth) = &container.auth {
        lines.open(10, "auth");
        lines.text(12, "username", &auth.username);
        lines.text(12, "password", &auth.password);
    }
    match &container.healthcheck {
        Some(check) => healthcheck(lines, check),
        None => super::task::remark(lines, 10, "healthcheck: that of the image"),
    }
    container.logging.iter().for_each(|logging| self::logging(lines, logging));
}

fn healthcheck(lines: &mut Lines, check: &Healthcheck) {
    lines.open(10, "healthcheck");
    // Also where it is empty: a mapping has to hold something.
    super::task::list(lines, 12, "test", &check.test);
    let times =
        [("interval", check.interval), ("timeout", check.timeout), ("start_period", check.start_period)];
    for (key, time) in times {
        time.into_iter().for_each(|time| lines.yaml(12, key, &show_duration(time)));
    }
    check.retries.iter().for_each(|retries| lines.yaml(12, "retries", &retries.to_string()));
}

fn logging(lines: &mut Lines, logging: &Logging) {
    lines.open(10, "logging");
    lines.text(12, "driver", &logging.driver);
    let options: &BTreeMap<String, String> = &logging.options;
    if !options.is_empty() {
        super::texts(lines, 12, "options", options);
    }
}
