//! Tests that valid job files produce the expected jobs.

use std::path::Path;
use std::time::Duration;

use proto::model::{
    Backoff, Condition, Confinement, Dependency, Interval, Isolate, Job, JobType, Lifecycle, Limits, Migrate,
    Mount, NodeEnvFile, OnExhausted, Port, Reschedule, Resources, Restart, RestartOn, Rlimit, Task, Volume,
    VolumeSource,
};

use super::super::{brief, explain, parse, read};
use crate::yaml::{Diagnostics, Inputs};

fn parse_in(text: &str, base: &str) -> Result<Vec<Job>, Diagnostics> {
    read("job.yml", text, &Inputs { base: Some(Path::new(base)), ..Inputs::default() }).jobs
}

fn jobs(text: &str) -> Vec<Job> {
    parse("job.yml", text).unwrap_or_else(|errors| panic!("{text}\n{errors}"))
}

fn job(text: &str) -> Job {
    let mut jobs = jobs(text);
    assert_eq!(jobs.len(), 1);
    jobs.remove(0)
}

/// Returns the only task of a job in the short form.
fn task(text: &str) -> Task {
    job(text).groups["a"].tasks["a"].as_ref().clone()
}

#[test]
fn three_forms_are_equivalent() {
    let short = job("name: a\ncount: 2\ncommand: b\nargs: [c]\n");
    let tasks = job("name: a\ncount: 2\ntasks: {a: {command: b, args: [c]}}\n");
    let full = job("name: a\ngroups: {a: {count: 2, tasks: {a: {command: b, args: [c]}}}}\n");
    assert_eq!(short, tasks);
    assert_eq!(short, full);
}

#[test]
fn omitted_keys_use_defaults_of_job_type() {
    let service = job("name: a\ncommand: b\n");
    assert_eq!(service.key.to_string(), "a");
    assert_eq!((service.kind, service.priority), (JobType::Service, 50));
    let group = &service.groups["a"];
    assert_eq!((group.count, group.restart, group.reschedule), (1, Restart::SERVICE, Reschedule::SERVICE));
    let task = &group.tasks["a"];
    assert_eq!((task.stop_signal, task.stop_timeout), (15, Duration::from_secs(5)));
    assert_eq!(task.resources, Task::DEFAULT_RESOURCES);
    let batch = job("name: a\ntype: batch\ncommand: b\nrestart: {attempts: 1}\n");
    let expected = Restart { attempts: Some(1), ..Restart::BATCH };
    assert_eq!((batch.groups["a"].restart, batch.groups["a"].reschedule), (expected, Reschedule::BATCH));
}

#[test]
fn basic_keys_are_parsed() {
    let job = job("
name: full
namespace: team-a
type: batch
priority: 7
meta: {owner: me, build: 1.10}
groups:
  g:
    type: service
    count: 3
    ports: {http: {}, admin: {static: 8080}}
    restart: {attempts: -1, interval: forever, delay: 2s, backoff: constant, max_delay: 9s, jitter: 0%, on_exhausted: stay, on: failure}
    reschedule: {attempts: 4, delay: 1s, backoff: constant, max_delay: 1m}
    migrate: {max_parallel: 2, min_healthy_time: 10s, healthy_deadline: 1m}
    tasks:
      t:
        command: /bin/b
        args: [x, '${port.admin}']
        env: {A: '${meta.owner}'}
        user: 1000
        workdir: /srv/${job.name}
        resources: {cpu: 0.5, memory: 1GiB}
        stop_signal: usr1
        stop_timeout: 250ms
        logs: {max_files: 2, max_file_size: 4KiB}
");
    assert_eq!(job.key.to_string(), "team-a/full");
    assert_eq!((job.kind, job.priority, job.meta["build"].as_str()), (JobType::Batch, 7, "1.10"));
    let group = &job.groups["g"];
    assert_eq!(
        (group.count, group.ports["http"], group.ports["admin"]),
        (3, Port::DYNAMIC, Port::fixed(8080))
    );
    let restart = Restart {
        attempts: None,
        interval: Interval::Forever,
        delay: Duration::from_secs(2),
        backoff: Backoff::Constant,
        max_delay: Duration::from_secs(9),
        jitter_percent: 0,
        on_exhausted: OnExhausted::Stay,
        on: RestartOn::Failure,
    };
    assert_eq!(group.restart, restart);
    let reschedule = Reschedule {
        attempts: Some(4),
        delay: Duration::from_secs(1),
        backoff: Backoff::Constant,
        max_delay: Duration::from_secs(60),
    };
    assert_eq!(group.reschedule, reschedule);
    let (min_healthy_time, healthy_deadline) = (Duration::from_secs(10), Duration::from_secs(60));
    assert_eq!(group.migrate, Migrate { max_parallel: 2, min_healthy_time, healthy_deadline });
    let task = &group.tasks["t"];
    assert_eq!(task.args, ["x", "${port.admin}"]);
    assert_eq!((task.user.as_deref(), task.workdir.as_deref()), (Some("1000"), Some("/srv/${job.name}")));
    assert_eq!(task.resources, Resources { cpu_millis: 500, memory_bytes: 1 << 30 });
    assert_eq!((task.stop_signal, task.stop_timeout), (10, Duration::from_millis(250)));
    assert_eq!((task.logs.max_files, task.logs.max_file_bytes), (2, 4096));
}

#[test]
fn resource_file_and_isolation_keys_are_parsed() {
    let job = job("
name: full
type: batch
groups:
  g:
    volumes: {data: {host: pgdata, read_only: true}, cache: {path: /var/cache/x}}
    max_run: 1h
    tasks:
      before: {command: b, lifecycle: {hook: prestart}}
      beside: {command: b, lifecycle: {hook: poststart, sidecar: true}}
      after: {command: b, lifecycle: {hook: poststop}}
      same: {command: b, lifecycle: {hook: main}}
      t:
        command: /bin/b
        user: www-data:adm
        critical: true
        resources: {cpu: 0.5, cpu_limit: 2, memory: 64MiB, memory_limit: 1GiB, pids: 50}
        files: [{to: local/a, content: '$${var.x} ${job.name}', mode: 0600}, {to: b, base64: AAH/}]
        env_files: [{path: /etc/x.env, on_node: true, optional: true}]
        mounts: [{volume: data, to: /data}, {volume: cache, to: /cache, read_only: true}]
        rlimits: {nofile: 65536, RLIMIT_CORE: unlimited, stack: {soft: 1, hard: unlimited}}
        nice: -5
        oom_score_adj: 500
        capabilities: [CAP_SYS_TIME, net_bind_service, Net_Bind_Service]
        new_privileges: true
        isolate: {pid: true, network: none}
        logs: {file: /var/log/x.log, to: journald, retain: 2h}
");
    let group = &job.groups["g"];
    let volume = |source, read_only| Volume { read_only, ..Volume::new(source) };
    assert_eq!(group.volumes["data"], volume(VolumeSource::Host("pgdata".into()), true));
    assert_eq!(group.volumes["cache"], volume(VolumeSource::Path("/var/cache/x".into()), false));
    assert_eq!(group.max_run, Some(Duration::from_hours(1)));
    let lifecycles = ["after", "before", "beside", "same", "t"].map(|name| group.tasks[name].lifecycle);
    let (before, beside) = (Lifecycle::Prestart { sidecar: false }, Lifecycle::Poststart { sidecar: true });
    assert_eq!(lifecycles, [Lifecycle::Poststop, before, beside, Lifecycle::Main, Lifecycle::Main]);
    let task = &group.tasks["t"];
    assert_eq!((task.user.as_deref(), task.critical), (Some("www-data:adm"), true));
    assert_eq!(task.resources, Resources { cpu_millis: 500, memory_bytes: 64 << 20 });
    let limits = Limits { memory_bytes: Some(1 << 30), cpu_millis: Some(2000), pids: Some(50) };
    assert_eq!(task.limits, limits);
    let files: Vec<_> =
        task.files.iter().map(|file| (file.to.as_str(), &file.content[..], file.mode)).collect();
    let expected: [(&str, &[u8], u32); 2] =
        [("local/a", b"${var.x} ${job.name}", 0o600), ("b", b"\0\x01\xff", 0o644)];
    assert_eq!(files, expected);
    assert_eq!(task.env_files, [NodeEnvFile { path: "/etc/x.env".into(), optional: true }]);
    let mounts: Vec<_> = task.mounts.iter().map(|it: &Mount| (&*it.volume, &*it.to, it.read_only)).collect();
    assert_eq!(mounts, [("data", "/data", false), ("cache", "/cache", true)]);
    let rlimit = |soft, hard| Rlimit { soft, hard };
    let confinement = Confinement {
        rlimits: [
            ("core".to_owned(), rlimit(None, None)),
            ("nofile".to_owned(), rlimit(Some(65536), Some(65536))),
            ("stack".to_owned(), rlimit(Some(1), None)),
        ]
        .into(),
        nice: Some(-5),
        oom_score_adj: Some(500),
        capabilities: Some(vec!["net_bind_service".into(), "sys_time".into()]),
        new_privileges: true,
        isolate: Isolate { pid: true, network: true, ..Isolate::default() },
    };
    assert_eq!(task.confinement, confinement);
    assert_eq!((task.logs.file.as_deref(), task.logs.journald), (Some("/var/log/x.log"), true));
    assert_eq!(task.logs.retain, Duration::from_secs(7200));
}

#[test]
fn log_and_env_file_paths_support_interpolation() {
    let text = "name: a\ncommand: b\nmeta: {team: ops}\n\
        env_files: [{path: '/etc/${meta.team}.env', on_node: true}]\nlogs: {file: '/var/log/${alloc.index}-${env.X}.log'}\n";
    let task = task(text);
    assert_eq!(task.env_files[0].path, "/etc/${meta.team}.env");
    assert_eq!(task.logs.file.as_deref(), Some("/var/log/${alloc.index}-${env.X}.log"));
    for wrong in
        ["logs: {file: '/${nope}.log'}", "logs: {file: '${env.HOME}/x.log'}", "logs: {file: '/${env.X}.log'}"]
    {
        assert!(parse("job.yml", &format!("name: a\ncommand: b\n{wrong}\n")).is_err(), "{wrong}");
    }
}

#[test]
fn memory_is_also_the_default_memory_limit() {
    let memory = |resources: &str| {
        let task = task(&format!("name: a\ncommand: b\nresources: {resources}\n"));
        (task.resources.memory_bytes >> 20, task.limits.memory_bytes.map(|bytes| bytes >> 20))
    };
    assert_eq!(memory("{cpu: 1}"), (32, None));
    assert_eq!(memory("{memory: 64MiB}"), (64, Some(64)));
    assert_eq!(memory("{memory: 64MiB, memory_limit: 128MiB}"), (64, Some(128)));
    assert_eq!(memory("{memory: 64MiB, memory_limit: none}"), (64, None));
    assert_eq!(memory("{memory_limit: 128MiB}"), (32, Some(128)));
    assert_eq!(memory("{memory_limit: 16MiB}"), (16, Some(16)), "the reservation never exceeds the limit");
    let cpu = task("name: a\ncommand: b\nresources: {cpu_limit: 20m}\n");
    assert_eq!((cpu.resources.cpu_millis, cpu.limits.cpu_millis), (20, Some(20)));
}

#[test]
fn empty_capabilities_differ_from_unset() {
    assert_eq!(task("name: a\ncommand: b\ncapabilities: []\n").confinement.capabilities, Some(Vec::new()));
    assert_eq!(task("name: a\ncommand: b\ncapabilities:\n").confinement.capabilities, None);
    assert!(parse("job.yml", "name: a\ncommand: b\ncapabilities: none\n").is_err());
}

#[test]
fn scalars_keep_their_spelling() {
    let task = task(
        "name: a\ncommand: b\nargs: [1, 1.10, true, yes, 0x10, '~', -x, 2026-01-01, 1e3]\nenv: {A: no, B: 007}\n",
    );
    assert_eq!(task.args, ["1", "1.10", "true", "yes", "0x10", "~", "-x", "2026-01-01", "1e3"]);
    assert_eq!((task.env["A"].as_str(), task.env["B"].as_str()), ("no", "007"));
}

#[test]
fn signals_have_names_and_numbers() {
    for (written, number) in [("SIGINT", 2), ("int", 2), ("Kill", 9), ("15", 15), ("64", 64), ("SIGIO", 29)] {
        assert_eq!(
            task(&format!("name: a\ncommand: b\nstop_signal: {written}\n")).stop_signal,
            number,
            "{written}"
        );
    }
}

#[test]
fn file_can_hold_several_jobs() {
    let names = |text: &str| jobs(text).into_iter().map(|job| job.key.name).collect::<Vec<_>>();
    assert_eq!(names("---\nname: a\ncommand: x\n---\n---\nname: b\ncommand: x\n...\n"), ["a", "b"]);
    assert_eq!(names("jobs:\n- {name: b, command: x}\n- {name: a, command: x}\n"), ["b", "a"]);
    assert_eq!(names("name: a\ncommand: x\n---\nname: a\nnamespace: other\ncommand: x\n"), ["a", "a"]);
}

#[test]
fn relative_paths_are_relative_to_the_file() {
    let text = "name: a\ncommand: ./bin/../run.sh\nworkdir: data\n";
    let jobs = parse_in(text, "/srv/shop").expect("valid");
    let read = &jobs[0].groups["a"].tasks["a"];
    assert_eq!(
        (read.command(), read.workdir.as_deref()),
        (Some("/srv/shop/bin/../run.sh"), Some("/srv/shop/data"))
    );
    let looked_up = parse_in("name: a\ncommand: python3\n", "/srv").expect("valid");
    assert_eq!(looked_up[0].groups["a"].tasks["a"].command(), Some("python3"));
    assert_eq!(task("name: a\ncommand: '/opt/my app/run it'\n").command(), Some("/opt/my app/run it"));
}

#[test]
fn fence_is_stop_after_or_outlasts_a_leader_failure_for_singletons() {
    let group = &job("name: a\ncommand: b\ndisconnect: {stop_after: 10s}\n").groups["a"];
    assert_eq!((group.stop_after, group.singleton), (Some(Duration::from_secs(10)), false));
    let lease = Duration::from_secs(4);
    assert_eq!(group.fence(lease), Some(Duration::from_secs(10)));
    let group = &job("name: a\ncommand: b\nsingleton: true\n").groups["a"];
    assert_eq!((group.stop_after, group.fence(lease)), (None, Some(Duration::from_secs(10))));
    let group = &job("name: a\ncommand: b\nsingleton: true\ndisconnect: {stop_after: 1m}\n").groups["a"];
    assert_eq!(group.fence(lease), Some(Duration::from_secs(60)), "`stop_after` overrides the lease");
    assert_eq!(job("name: a\ncommand: b\n").groups["a"].fence(lease), None);
}

#[test]
fn invalid_singleton_and_short_fence_are_rejected() {
    let errors_of = |text: &str| parse("job.yml", text).expect_err("invalid").to_string();
    let several = errors_of("name: a\ncommand: b\ncount: 3\nsingleton: true\n");
    assert!(
        several.contains("job.yml:4:1: `singleton` allows only one allocation, but `count` is 3"),
        "{several}"
    );
    assert!(errors_of("name: a\ntype: system\ncommand: b\nsingleton: true\n").contains("once on every node"));
    let short = errors_of("name: a\ncommand: b\ndisconnect: {stop_after: 1s}\n");
    assert!(short.contains("3s"), "{short}");
}

#[test]
fn explicit_defaults_are_accepted() {
    job(
        "name: a\ncommand: b\nsingleton: false\ncritical: false\nservices: []\nvolumes: {}\nshutdown_delay: 0s\n\
         max_run: none\nlifecycle: main\nimage:\nlogs: {retain: 24h, file: none, to: none}\n\
         ports: {x: {protocol: tcp, address: all}}\nvariables:\n\
         update: {order: stop_first, max_parallel: 1, auto_revert: true}\nmigrate: {max_parallel: 1}\n\
         disconnect: {stop_after: none}\nresources: {memory_limit: none, cpu_limit: none, pids: none}\n\
         mounts: []\nenv_files: []\nfiles: []\nisolate: {pid: false, network: host}\nrestart: {on: any}\n",
    );
    job("name: a\ncommand: b\nargs:\nenv:\nports:\nrestart:\nmeta:\nresources:\n");
}

#[test]
fn default_max_delay_is_at_least_delay() {
    let group = &job("name: a\ncommand: b\nrestart: {delay: 2m}\nreschedule: {delay: 1h}\n").groups["a"];
    assert_eq!(group.restart.max_delay, Duration::from_secs(120));
    assert_eq!(group.reschedule.max_delay, Duration::from_hours(1));
}

#[test]
fn anchors_crlf_and_byte_order_mark_are_supported() {
    let group = &job("name: a\ntasks:\n  b: &b {command: x, env: {A: b}}\n  c: *b\n").groups["a"];
    assert_eq!(group.tasks["b"], group.tasks["c"]);
    assert_eq!(job("\u{feff}name: a\r\ncommand: b\r\n"), job("name: a\ncommand: b\n"));
    let errors = parse("job.yml", "\u{feff}nam: a\ncommand: b\n").expect_err("invalid");
    assert!(
        errors.to_string().starts_with("job.yml:1:1: unknown key `nam`\n  | nam: a\n  | ^\n"),
        "{errors}"
    );
    assert_eq!(job("{\"name\": \"a\", \"command\": \"b\"}"), job("name: a\ncommand: b\n"));
}

#[test]
fn oversized_job_and_file_are_rejected() {
    let text = format!("name: a\ncommand: b\nargs: [{}]\n", "x".repeat(crate::validate::JOB_STORED_BYTES));
    let errors = parse("job.yml", &text).expect_err("is too large").to_string();
    assert!(errors.contains("bytes when encoded (limit 196608)"), "{errors}");
    let text = format!("name: a\ncommand: b\n#{}", "x".repeat(crate::yaml::JOB_FILE_BYTES));
    let errors = parse("job.yml", &text).expect_err("is too large").to_string();
    assert_eq!(errors, "job.yml:1:1: the file is too large: 1048596 bytes (limit 1048576)");
}

#[test]
fn collection_sizes_are_limited() {
    let many =
        |count: usize, entry: &dyn Fn(usize) -> String| (0..count).map(entry).collect::<Vec<_>>().join(", ");
    let head = "name: a\ncommand: b\n";
    let refused = [
        (
            format!("{head}args: [{}]", many(1001, &|n| n.to_string())),
            "too many arguments in a task: 1001 (limit 1000)",
        ),
        (
            format!("{head}env: {{{}}}", many(1001, &|n| format!("k{n}: x"))),
            "too many environment variables in a task: 1001 (limit 1000)",
        ),
        (
            format!("{head}meta: {{{}}}", many(101, &|n| format!("k{n}: x"))),
            "too many entries in `meta`: 101 (limit 100)",
        ),
        (
            format!("{head}ports: {{{}}}", many(2049, &|n| format!("k{n}: {{}}"))),
            "too many ports in a group: 2049 (limit 2048)",
        ),
        (
            format!("name: a\ntasks: {{{}}}", many(101, &|n| format!("k{n}: {{command: b}}"))),
            "too many tasks: 101 (limit 100)",
        ),
        (
            format!(
                "name: a\ngroups: {{{}}}",
                many(101, &|n| format!("k{n}: {{tasks: {{t: {{command: b}}}}}}"))
            ),
            "too many groups: 101 (limit 100)",
        ),
        (
            format!("jobs: [{}]", many(101, &|n| format!("{{name: a{n}, command: b}}"))),
            "too many jobs in one file: 101 (limit 100)",
        ),
    ];
    for (text, message) in refused {
        let errors = parse("job.yml", &text).expect_err(message);
        assert_eq!(errors.0[0].message, message);
    }
    let errors = parse("job.yml", &"a: b\nc: d\n---\n".repeat(100)).expect_err("not a job");
    assert_eq!(errors.0.len(), crate::yaml::ERRORS_PER_FILE);
    assert!(errors.to_string().ends_with("(only the first 100 errors are shown)"));
}

#[test]
fn brief_form_omits_defaults() {
    for text in [
        "name: a\ncommand: b\n",
        "name: a\ncount: 2\ncommand: b\nargs:\n  - c\nports:\n  admin: {static: 9000}\n  http: {}\nrestart:\n  delay: 45s\n",
        "name: a\nnamespace: lab\ntype: batch\npriority: 7\ncommand: b\nresources:\n  memory: 1MiB\nmax_run: 1h\n",
        "name: a\ncommand: b\nresources:\n  cpu: 1\n  memory_limit: 1GiB\n",
        "name: a\ncommand: b\nresources:\n  memory: 1GiB\n  memory_limit: none\n",
        "name: a\ncommand: b\ncapabilities: []\nisolate:\n  network: none\n",
        "name: a\ncommand: b\nargs:\n  - |\n    two\n    lines\n",
        "name: a\ntasks:\n  b:\n    command: c\n    lifecycle: {hook: prestart}\n  d:\n    command: e\n",
        "name: a\ngroups:\n  b:\n    tasks:\n      b:\n        command: c\n",
    ] {
        assert_eq!(brief(&job(text)), text);
    }
}

#[test]
fn explain_renders_the_full_form() {
    let shown = explain(&job(
        "name: web\ncount: 2\ncommand: /bin/sh\nargs: [-c, \"a\\nb\\n\", ~x]\nports: {http: {}, s: {static: 80}}\nenv: {A: 1}\n",
    ));
    assert_eq!(shown, EXPLAINED);
}

const EXPLAINED: &str = "\
name: web
namespace: default
type: service
priority: 50
colocate: false
meta: {}
groups:
  web:
    type: service
    count: 2
    ports:
      http: {}
      s: {static: 80}
    services: []
    # shutdown_delay: 0ms
    # drain_timeout: 10s
    allow_from: []
    private: false
    volumes: {}
    networks: {}
    rerun: false
    max_run: none
    constraints: []
    affinities: []
    spread: []
    # distinct: not set
    # node: any
    depends_on: []
    restart:
      attempts: 3
      interval: 5m
      delay: 1s
      backoff: exponential
      max_delay: 30s
      jitter: 10%
      on_exhausted: move
      on: any
    reschedule:
      attempts: -1
      delay: 5s
      backoff: exponential
      max_delay: 10m
    update:
      # order: start_first if a node can take the replacement, or else stop_first
      max_parallel: 1
      min_healthy_time: 10s
      healthy_deadline: 5m
      progress_deadline: 10m
      # auto_revert: true, unless the new version has run on a writable volume
      canary: 0
      auto_promote: false
      on_crash: fail
    migrate:
      max_parallel: 1
      min_healthy_time: 5s
      healthy_deadline: 5m
    disconnect:
      stop_after: none
      replace: true
      on_return: keep_replacement
    singleton: false
    tasks:
      web:
        command: /bin/sh
        args:
          - \"-c\"
          - |
            a
            b
          - \"~x\"
        env:
          A: \"1\"
        env_files: []
        secrets: []
        artifacts: []
        files: []
        templates: []
        # user: the agent's default user
        # workdir: the task's own directory
        resources:
          cpu: 50m
          memory: 32MiB
          cpu_limit: none
          memory_limit: none
          pids: none
        mounts: []
        lifecycle: main
        critical: false
        stop_signal: SIGTERM
        stop_timeout: 5s
        logs:
          max_files: 10
          max_file_size: 10MiB
          retain: 1d
          file: none
          to: none
        rlimits: {}
        # nice: inherited from the agent
        # oom_score_adj: the kernel's default
        # capabilities: the user's default
        new_privileges: false
        isolate:
          pid: false
          ipc: false
          mount: false
          network: host
        # restart: inherited from the group
        after: []
";

#[test]
fn task_can_set_after_and_restart() {
    let text = "name: a\ntasks:\n  db: {command: db}\n  web: {command: web, after: [db, {task: job, condition: completed}]}\n  \
                job: {command: job, restart: {on: never, on_exhausted: fail}}\n";
    let job = job(text);
    let group = &job.groups["a"];
    let after: Vec<_> =
        group.tasks["web"].after.iter().map(|after| (&after.task[..], after.condition)).collect();
    assert_eq!(after, [("db", Condition::Started), ("job", Condition::Completed)]);
    assert!(group.tasks["job"].fails_alone() && !group.tasks["db"].fails_alone());
    for written in [explain(&job), crate::jobfile::brief(&job)] {
        assert_eq!(parse("x.yml", &written).as_deref(), Ok(&[job.clone()][..]), "{written}");
    }
    let errors_of = |text: &str| parse("x.yml", text).expect_err("wrong").to_string();
    let cycle = errors_of("name: a\ntasks:\n  b: {command: x, after: [c]}\n  c: {command: x, after: [b]}\n");
    assert!(cycle.contains("x.yml:3:19: tasks wait for each other"), "{cycle}");
    assert!(errors_of("name: a\ncommand: b\nafter: [x]\n").contains("the group has only one task"));
}

#[test]
fn depends_on_has_short_and_long_forms() {
    let text = |depends_on: &str| {
        format!(
            "name: a\ngroups: {{db: {{tasks: {{t: {{command: b}}}}}}, web: {{{depends_on}, tasks: {{t: {{command: b}}}}}}}}\n"
        )
    };
    let parse_deps = |depends_on: &str| job(&text(depends_on)).groups["web"].depends_on.clone();
    let on = |job: Option<&str>, group: Option<&str>, condition| Dependency {
        job: job.map(str::to_owned),
        group: group.map(str::to_owned),
        condition,
    };
    let db = on(None, Some("db"), Condition::Started);
    for short in
        ["depends_on: db", "depends_on: [db]", "depends_on: [{group: db}]", "depends_on: {group: db}"]
    {
        assert_eq!(parse_deps(short), std::slice::from_ref(&db), "{short}");
    }
    assert_eq!(
        parse_deps("depends_on: [{job: a, group: db}]"),
        [db],
        "a reference to the job itself is normalized"
    );
    let others = parse_deps(
        "depends_on: [{job: x}, {job: x, group: y, condition: completed}, {group: db, condition: healthy}]",
    );
    let expected = [
        on(Some("x"), None, Condition::Started),
        on(Some("x"), Some("y"), Condition::Completed),
        on(None, Some("db"), Condition::Healthy),
    ];
    assert_eq!(others, expected);
    for nothing in ["depends_on: []", "depends_on: {}", "depends_on: "] {
        assert_eq!(parse_deps(nothing), [], "{nothing}");
    }
}
