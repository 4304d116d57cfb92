//! Validation of jobs that do not come from a file. `jobfile/tests` covers the same rules with positions.

use std::time::Duration;

use proto::error::Kind;
use proto::ids::JobKey;
use proto::model::*;

use super::rules::MIN_MAX_RUN;
use super::*;

fn job(name: &str, count: u32) -> Job {
    let group = Group { count, ..Group::new(JobType::Service, [(name.to_owned(), Task::new("/bin/true"))]) };
    Job::new(JobKey::new("default", name), JobType::Service, [(name.to_owned(), group)])
}

fn check(job: &Job) -> Result<(), Error> {
    validate(job).map_err(|invalid| invalid.into_error(job))
}

fn details(change: impl FnOnce(&mut Job)) -> Vec<String> {
    let mut job = job("web", 1);
    change(&mut job);
    check(&job).map_or_else(|error| error.details, |()| Vec::new())
}

#[test]
fn job_and_group_rules() {
    assert_eq!(check(&job("web", 3)), Ok(()));
    let group =
        |job: &mut Job, change: fn(&mut Group)| job.groups.values_mut().for_each(|group| change(group));
    let cases: [(Vec<String>, &str); 9] = [
        (details(|job| job.key.name = "Web".into()), "name: `Web` is not a valid job name"),
        (details(|job| job.key.namespace = String::new()), "`` is not a valid namespace name"),
        (details(|job| job.priority = 0), "`priority`"),
        (details(|job| job.groups.clear()), "`groups` is empty"),
        (details(|job| group(job, |group| group.count = 10_001)), "groups.web.count: `count` is `10001`"),
        (details(|job| group(job, |group| group.tasks.clear())), "`tasks` is empty"),
        (details(|job| group(job, |group| group.restart.delay = Duration::ZERO)), "at least `100ms`"),
        (
            details(|job| {
                group(job, |group| {
                    let two = [("a", 80), ("b", 80)].map(|(name, port)| (name.to_owned(), Port::fixed(port)));
                    group.ports = two.into();
                });
            }),
            "ports.b.static: port 80 is used twice",
        ),
        (
            details(|job| {
                group(job, |group| {
                    let bad =
                        Task { env: [("A=B".to_owned(), "x\0y".to_owned())].into(), ..Task::new("/bin/x") };
                    group.tasks.insert("t".into(), Box::new(bad));
                });
            }),
            "`A=B` is not a valid variable name",
        ),
    ];
    for (details, expected) in cases {
        assert!(details.iter().any(|line| line.contains(expected)), "{expected}: {details:?}");
    }
}

/// Returns the violations after a change to the only group and its only task.
fn violations(change: impl FnOnce(&mut Group, &mut Task)) -> Vec<String> {
    details(|job| {
        let group = job.groups.values_mut().next().expect("a group");
        let (name, mut task) = group.tasks.pop_first().expect("a task");
        change(group, &mut task);
        group.tasks.insert(name, task);
    })
}

#[test]
fn container_rules() {
    let violations = |change: fn(&mut Container)| {
        details(|job| {
            for task in job.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
                let mut container = Container::new("nginx:1.25");
                change(&mut container);
                **task = Task::from_container(container);
            }
        })
    };
    assert_eq!(violations(|_| {}), Vec::<String>::new());
    for (details, words) in [
        (violations(|it| it.image = "Web".into()), "`image` is `Web`"),
        (violations(|it| it.ports = vec!["admin".into()]), "the group has no port `admin`"),
        (violations(|it| it.devices = vec!["x\ny".into()]), "expected a single-line string"),
        (
            violations(|it| it.labels = (0..101).map(|n| (n.to_string(), String::new())).collect()),
            "(limit 100)",
        ),
    ] {
        assert!(details.iter().any(|detail| detail.contains(words)), "{words}: {details:?}");
    }
}

#[test]
fn only_a_container_has_owners_and_absolute_templates() {
    let parse =
        |program: &str, keys: &str| crate::jobfile::parse("a.yml", &format!("name: a\n{program}\n{keys}"));

    for (keys, expected) in [
        ("files: [{to: a, content: x, owner: '1:2'}]", "`owner` applies only to a container"),
        ("secrets: [{name: a, file: a, owner: '1:2'}]", "`owner` applies only to a container"),
        ("secrets: [{name: a, file: a, mode: 0400}]", "`mode` applies only to a container"),
        ("templates: [{to: /etc/a, content: x}]", "the path is absolute"),
    ] {
        assert!(parse("image: a", keys).is_ok(), "{keys}");
        let errors = parse("command: /a", keys).expect_err(keys).to_string();
        assert!(errors.contains(expected), "{errors}");
    }

    for (keys, expected) in [
        ("files: [{to: a, content: x, owner: www}]", "such as `1000:1000`"),
        ("files: [{to: a, content: x, owner: '4294967295:0'}]", "IDs up to"),
        ("secrets: [{name: a, env: A, mode: 0400}]", "no effect without `file`"),
    ] {
        let errors = parse("image: a", keys).expect_err(keys).to_string();
        assert!(errors.contains(expected), "{errors}");
    }
}

#[test]
fn task_rules() {
    let file = |to: &str, mode| TaskFile { to: to.into(), content: "x".into(), mode, owner: None };
    let mount =
        |to: &str| Mount { volume: "data".into(), to: to.into(), read_only: false, options: Vec::new() };
    let rlimit = |name: &str, soft, hard| [(name.to_owned(), Rlimit { soft, hard })].into();
    let path = |path: &str| Volume::new(VolumeSource::Path(path.into()));
    let cases: Vec<(Vec<String>, &str)> = vec![
        (violations(|_, task| task.lifecycle = Lifecycle::Poststop), "no main task"),
        (violations(|group, _| group.max_run = Some(MIN_MAX_RUN)), "`max_run` only applies to batch jobs"),
        (
            violations(|group, _| drop(group.volumes.insert("a".into(), path("srv")))),
            "invalid `path` `srv`: the path is relative",
        ),
        (violations(|_, task| task.mounts = vec![mount("/a")]), "the group has no volume `data`"),
        (violations(|_, task| task.mounts = vec![mount("/a"), mount("/a/")]), "duplicate mount point `/a/`"),
        (
            violations(|_, task| task.mounts = vec![mount("/a/../b")]),
            "mounts[0].to: invalid `to` `/a/../b`: the path is not normalized",
        ),
        (
            violations(|_, task| task.files = vec![file("../x", 0o644)]),
            "files[0].to: invalid `to` `../x`: the path is not normalized",
        ),
        (violations(|_, task| task.files = vec![file("/etc/x", 0o644)]), "the path is absolute"),
        (violations(|_, task| task.files = vec![file("x", 0o4755)]), "`mode` is `4755`"),
        (
            violations(|_, task| task.files = vec![file("x", 0), file("x/y", 0)]),
            "`x` is a file, so it cannot contain `x/y`",
        ),
        (
            violations(|_, task| task.files = vec![file("x", 0); 101]),
            "too many entries in `files`: 101 (limit 100)",
        ),
        (
            violations(|_, task| task.env_files = vec![NodeEnvFile { path: "x".into(), optional: false }]),
            "env_files[0].path: ",
        ),
        (violations(|_, task| task.user = Some("a:".into())), "`user` is `a:`"),
        (violations(|_, task| task.logs.file = Some("x.log".into())), "logs.file: "),
        (violations(|_, task| task.limits.memory_bytes = Some(4096)), "`memory_limit` is `4KiB`"),
        (violations(|_, task| task.limits.cpu_millis = Some(0)), "resources.cpu_limit: "),
        (violations(|_, task| task.limits.pids = Some(0)), "`pids` is `0`"),
        (
            violations(|_, task| task.confinement.rlimits = rlimit("nofiles", Some(1), Some(1))),
            "unknown rlimit `nofiles`",
        ),
        (
            violations(|_, task| task.confinement.rlimits = rlimit("core", None, Some(1))),
            "exceeds its hard limit",
        ),
        (
            violations(|_, task| task.confinement.rlimits = rlimit("core", Some(u64::MAX), None)),
            "a whole number or `unlimited`",
        ),
        (
            violations(|_, task| task.confinement.capabilities = Some(vec!["cap_kill".into()])),
            "unknown capability `cap_kill`",
        ),
        (violations(|_, task| task.confinement.nice = Some(20)), "`nice` is `20`"),
        (violations(|_, task| task.confinement.oom_score_adj = Some(1001)), "`oom_score_adj` is `1001`"),
        (details(|job| job.origin.get_or_insert_default().set = Some("a\nb".into())), "origin: "),
    ];
    for (details, expected) in cases {
        assert!(details.iter().any(|line| line.contains(expected)), "{expected}: {details:?}");
    }
}

#[test]
fn job_larger_than_a_raft_entry_is_rejected() {
    let mut large = job("web", 1);
    let task = large.groups.values_mut().next().and_then(|group| group.tasks.values_mut().next());
    task.expect("a task").args = vec!["x".repeat(JOB_STORED_BYTES)];
    assert_eq!(check(&large).map_err(|error| error.kind), Err(Kind::TooLarge));
}

#[test]
fn a_hostile_job_gets_a_bounded_and_printable_error() {
    let details =
        details(|job| job.meta = (0..5000).map(|n| (format!("\u{1b}{n}"), String::new())).collect());
    assert_eq!(details.len(), ERRORS_PER_FILE);
    assert!(!details.concat().contains(char::is_control));
}

/// The wire encoding can represent these values, although a job file cannot.
#[test]
fn empty_and_zero_values_are_refused() {
    let cases: [fn(&mut Group, &mut Task); 9] = [
        |group, _| group.ports = [("a".into(), Port::fixed(0))].into(),
        |group, _| group.placement.node = Some(String::new()),
        |group, _| group.placement.distinct = Some(String::new()),
        |group, _| group.placement.constraints = vec![String::new()],
        |_, task| task.user = Some(String::new()),
        |_, task| task.workdir = Some(String::new()),
        |_, task| task.logs.file = Some(String::new()),
        |_, task| task.stop_signal = 0,
        |_, task| *task = Task::from_container(Container::new("")),
    ];
    for (index, change) in cases.into_iter().enumerate() {
        assert_eq!(violations(change).len(), 1, "case {index}");
    }
}

#[test]
fn service_rules() {
    type Change = fn(&mut Service);
    let cases: [(Change, &str); 10] = [
        (|it| it.name = Some("a b".into()), "not a valid service name"),
        (|it| it.port = Some("http".into()), "has no port `http`"),
        (|it| it.task = "other".into(), "cannot provide a service"),
        (|it| it.tags = vec![String::new()], "a tag is empty"),
        (|it| it.tags = vec!["a".into(); 101], "too many entries in `tags`: 101"),
        (|it| drop(it.meta.insert("a b".into(), String::new())), "invalid service `meta` entry"),
        (|it| it.checks = vec![Check::new(Probe::Script(vec!["a\0".into()]))], "must not contain a NUL"),
        (|it| it.checks = vec![Check::new(Probe::Ttl(Duration::ZERO))], "at least `1s`"),
        (|it| it.checks = vec![Check::new(Probe::Http(HttpProbe::get("x")))], "begins with `/`"),
        (|it| it.check_restart = Some(CheckRestart { limit: 0, grace: Duration::ZERO }), "`limit` is `0`"),
    ];
    for (change, expected) in cases {
        let details = violations(|group, _| {
            let checks = vec![Check::new(Probe::Ttl(Duration::from_secs(5)))];
            group.services = vec![Service { checks, ..Service::new("web") }];
            change(&mut group.services[0]);
        });
        assert!(details.len() == 1 && details[0].contains(expected), "{expected}: {details:?}");
    }
}

fn on(job: Option<&str>, group: Option<&str>) -> Vec<Dependency> {
    let [job, group] = [job, group].map(|name| name.map(str::to_owned));
    vec![Dependency { job, group, condition: Condition::Started }]
}

#[test]
fn dependency_rules() {
    assert_eq!(violations(|group, _| group.depends_on = on(Some("db"), None)), Vec::<String>::new());
    let cases = [
        (on(Some("Db"), None), "depends_on[0].job: `Db` is not a valid job name"),
        (on(None, Some("db")), "has no group `db`"),
        (on(None, Some("web")), "depends on itself"),
        (on(Some("web"), Some("db")), "depends on itself"),
        (on(None, None), "neither `group` nor `job`"),
        (vec![on(Some("x"), None).remove(0); 2], "twice"),
        (vec![on(Some("x"), None).remove(0); 101], "too many entries in `depends_on`: 101"),
    ];
    for (depends_on, expected) in cases {
        let details = violations(|group, _| group.depends_on = depends_on);
        assert!(details.iter().any(|line| line.contains(expected)), "{expected}: {details:?}");
    }
}

#[test]
fn update_and_migrate_rules() {
    type Change = fn(&mut Group);
    let cases: [(Change, &str); 4] = [
        (|group| group.update.max_parallel = 0, "groups.web.update.max_parallel: `max_parallel` is `0`"),
        (|group| group.update.canary = 2, "`canary` (2) must not be greater than `count` (1)"),
        (|group| (group.kind, group.update.canary) = (JobType::Batch, 1), "`update` does not apply"),
        (|group| (group.kind, group.migrate.max_parallel) = (JobType::System, 2), "`migrate` does not apply"),
    ];
    for (change, expected) in cases {
        let details = details(|job| job.groups.values_mut().for_each(|group| change(group)));
        assert!(matches!(&details[..], [only] if only.contains(expected)), "{expected}: {details:?}");
    }
}
