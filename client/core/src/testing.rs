//! Test fixtures that this crate shares with the agent's tests.

use std::collections::BTreeMap;

use proto::ids::JobVersion;
use proto::model::{Group, JobType, Resources, Restart, Task};

use crate::spec::Spec;

/// Returns a spec for the group `api` with the given tasks, which all run `/bin/true`.
pub fn spec(kind: JobType, tasks: &[&str]) -> Spec {
    let resources = Resources { cpu_millis: 100, memory_bytes: 1 << 20 };
    let task = Task { resources, ..Task::new("/bin/true") };
    let tasks = tasks.iter().map(|name| ((*name).to_owned(), task.clone()));
    let restart = Restart { jitter_percent: 0, ..Restart::SERVICE };
    Spec {
        namespace: "default".into(),
        job: "shop".into(),
        version: JobVersion(1),
        group_name: "api".into(),
        index: 0,
        kind,
        meta: BTreeMap::new(),
        group: Group { kind, restart, ..Group::new(JobType::Service, tasks) },
        ports: BTreeMap::from([("http".to_owned(), 20_001)]),
        fence: None,
        dependencies: Default::default(),
        uid: None,
        run: None,
        data: Default::default(),
        one_off: None,
        hold: false,
    }
}
