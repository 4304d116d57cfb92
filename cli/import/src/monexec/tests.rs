use std::time::Duration;

use jobspec::jobfile;
use jobspec::yaml::{ERRORS_PER_FILE, FileSource};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::{option, sample};
use proto::model::{Interval, OnDown, OnExhausted, Task};
use serde_json::json;

use super::*;

/// Strings that YAML parsers tend to misinterpret.
const TRICKY_STRINGS: [&str; 34] = [
    "", " ", "~", "null", "Null", "true", "yes", "no", "0x1", "1e3", "1.10", "-1", "0o7", ".inf", ".nan",
    "a: b", "a #b", "#", "- a", "-", "? a", "*a", "&a", "!a", "{}", "[]", "%a", "@a", "`", "|", ">", "'",
    "\"", "---",
];

/// Generates strings without NUL and `$`, covering Unicode, control characters, YAML syntax and multiple
/// lines.
fn text() -> impl Strategy<Value = String> {
    let clean = |text: String| text.replace(['\0', '$'], "x");
    prop_oneof![
        sample::select(&TRICKY_STRINGS[..]).prop_map(str::to_owned),
        "[a-z/ :#,.-]{0,20}",
        ".{0,20}",
        any::<String>(),
        "[ab \n\t\r:#-]{0,30}",
        "(\\PC{0,10}\n){0,4}",
        "[a-z ]{2000,3000}",
        "[\u{7f}-\u{a0}\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}a ]{0,8}",
    ]
    .prop_map(clean)
}

const SHOP: &str = r#"
services:
  - label: shop api
    command: ./api
    args: [-p, 9001, "${HOME}"]
    environment: {MAIL: own, KEPT: "1"}
    envFiles: [dev.env, gone.env]
    workdir: run
    stop_timeout: 5s
    restart_delay: 1m0s
    restart: 2
    logFile: api.log
  - command: /usr/bin/worker
critical: [shop api, nobody]
consul:
  url: http://localhost:8500
  permanent: [shop api]
telegrm: {}
"#;

/// Provides the environment files of the tests.
struct FakeDir;

impl FileSource for FakeDir {
    fn read(&self, path: &Path, most: usize) -> Result<Option<Vec<u8>>, String> {
        match path.to_str() {
            Some("/srv/dev.env") => Ok(Some(b"# note\nbroken\nMAIL=a\n MAIL=b = c\nexport X=1\n".to_vec())),
            Some("/srv/large.env") => Ok(Some(vec![b'#'; most + 1])),
            Some("/srv/latin.env") => Ok(Some(b"A=\xe9\n".to_vec())),
            Some("/srv/dir") => Err("not a regular file".to_owned()),
            _ => Ok(None),
        }
    }
}

fn convert_in(base: Option<&str>, text: &str) -> Imported {
    let given = Inputs { base: base.map(Path::new), files: Some(&FakeDir), ..Inputs::default() };
    convert("shop.yaml", text, &given)
}

fn converted(text: &str) -> (Vec<Job>, Vec<Note>) {
    let converted = convert_in(Some("/srv"), text);
    (converted.jobs.expect("a valid monexec file"), converted.notes)
}

/// Converts an invalid file without a base directory, and returns each error with its line.
fn errors_of(text: &str) -> Vec<(u32, String)> {
    let errors = convert_in(None, text).jobs.expect_err("the file is invalid").0;
    errors.into_iter().map(|error| (error.line, format!("{}; {}", error.message, error.hint))).collect()
}

fn notes(text: &str) -> Vec<String> {
    converted(text).1.iter().map(ToString::to_string).collect()
}

fn only_task(text: &str) -> Task {
    let job = converted(text).0.remove(0);
    job.groups.values().flat_map(|group| group.tasks.values()).next().expect("a task").as_ref().clone()
}

#[test]
fn service_becomes_a_group_with_monexec_behavior() {
    let job = &converted(SHOP).0[0];
    assert_eq!((job.key.name.as_str(), job.kind), ("shop", JobType::Service));
    assert_eq!(job.groups.keys().collect::<Vec<_>>(), ["shop-api", "worker"]);
    let group = &job.groups["shop-api"];
    let task = &group.tasks["shop-api"];
    assert_eq!(task.command(), Some("/srv/run/api"), "resolved against the working directory, as in Go");
    assert_eq!(task.args, ["-p", "9001", "$${HOME}"], "arguments are not interpolated");
    assert_eq!(task.workdir.as_deref(), Some("/srv/run"));
    assert_eq!(task.logs.file.as_deref(), Some("/srv/run/api.log"));
    assert_eq!((task.stop_signal, task.stop_timeout), (2, Duration::from_secs(5)));
    assert_eq!(task.env["MAIL"], "b = c", "environment files override inline variables");
    assert_eq!(task.env["KEPT"], "1");
    assert!(task.critical);
    let restart = group.restart;
    assert_eq!(
        (restart.attempts, restart.interval, restart.on_exhausted),
        (Some(2), Interval::Forever, OnExhausted::Fail)
    );
    assert_eq!((restart.delay, restart.max_delay), (Duration::from_secs(60), Duration::from_secs(60)));
}

#[test]
fn unset_keys_use_monexec_defaults() {
    let job = &converted("services: [{label: w, command: worker}]").0[0];
    let group = &job.groups["w"];
    assert_eq!(job.key.name, "w", "a single service gives the job its name");
    assert_eq!((group.restart.attempts, group.restart.delay), (None, Duration::from_secs(6)));
    assert_eq!(group.tasks["w"].stop_timeout, Duration::from_secs(3));
    assert_eq!(group.tasks["w"].command(), Some("worker"), "looked up in PATH");
    assert_eq!(group.tasks["w"].workdir.as_deref(), Some("/srv"));
}

#[test]
fn ignored_settings_are_noted_with_their_line() {
    assert_eq!(
        notes(SHOP),
        [
            "line 3: the label `shop api` becomes the name `shop-api`",
            "line 7: `dev.env`: `export X` is not a valid variable name and is ignored",
            "line 7: file `gone.env` does not exist and is ignored",
            "line 14: when `shop api` exhausts its restart attempts, `minijob supervise` stops all services; in a cluster, the other services keep running",
            "line 14: `critical` entry `nobody` is ignored: no service in this file has that label",
            "line 15: `consul` becomes `services`, without `url`, `ttl` and `timeout`: a job registers in the `registries` of agent.yml, or with `minijob supervise --consul`",
            "line 17: `shop api` is registered in Consul as `shop-api`",
            "line 18: unknown section `telegrm` is ignored; did you mean `telegram`?",
        ]
    );
}

#[test]
fn consul_section_becomes_services() {
    let text = "services: [{label: Web_1, command: x}, {label: db, command: y}, {label: log, command: z}]\n\
                consul: {permanent: [db], register: [Web_1, db, other], tll: 3s}\n";
    let (jobs, found) = converted(text);
    let services = jobs[0].groups.values().flat_map(|group| &group.services);
    let services: Vec<_> = services.map(|it| (it.name.as_deref(), it.task.as_str(), it.on_down)).collect();
    assert_eq!(services, [(Some("db"), "db", OnDown::Critical), (Some("Web_1"), "web-1", OnDown::Remove)]);
    for part in ["`consul` entry `other` is ignored", "unknown `consul` key `tll`"] {
        assert!(found.iter().any(|note| note.text.contains(part)), "{part}: {found:?}");
    }
}

#[test]
fn consul_settings_have_monexec_defaults_and_limits() {
    let section = |keys: &str| convert_in(None, &format!("consul: {{{keys}}}")).consul.expect("a section");
    for (keys, ttl, timeout) in
        [("", 120, 300), ("ttl: 3s, timeout: 10s", 3, 60), ("ttl: 10m", 600, 1200), ("ttl: 5", 1, 300)]
    {
        assert_eq!(
            section(keys).expiry(),
            (Duration::from_secs(ttl), Duration::from_secs(timeout)),
            "{keys}"
        );
    }
    let mut merged = section("url: 'http://localhost:8500', ttl: 3s");
    assert_eq!(merged.merge(&section("url: 'a:1', ttl: 2m")), Ok(()));
    assert_eq!(merged, section("url: 'a:1', ttl: 3s"));
    assert_eq!(merged.merge(&section("url: 'b:1'")), Err("url"));
}

/// A service with unlimited restarts never stops the others, so it needs no note.
#[test]
fn critical_note_requires_limited_restarts() {
    let text =
        |restart: &str| format!("services: [{{command: x{restart}}}, {{command: y}}]\ncritical: [x]\n");
    assert_eq!(notes(&text("")), [""; 0]);
    let notes = &converted(&text(", restart: 1")).1;
    assert!(notes.len() == 1 && notes[0].in_cluster_only && notes[0].line == 2, "{notes:?}");
}

#[test]
fn colliding_labels_get_unique_names() {
    let job = &converted("services: [{label: A b, command: x}, {label: a-b, command: y}]").0[0];
    assert_eq!(job.groups.keys().collect::<Vec<_>>(), ["a-b", "a-b-2"]);
}

#[test]
fn long_duplicate_labels_stay_within_the_name_limit() {
    let label = "a".repeat(80);
    let job =
        converted(&format!("services: [{}]", vec![format!("{{label: {label}, command: x}}"); 12].join(", ")));
    assert!(job.0[0].groups.keys().all(|name| name.len() <= 63), "{:?}", job.0[0].groups.keys());
    assert_eq!(job.0[0].groups.len(), 12);
}

#[test]
fn invalid_monexec_settings_are_reported_with_their_line() {
    let text = "services:\n  - label: a\n  - command: x\n    stop_timeout: soon\n    args: none\n";
    let found = errors_of(text);
    assert_eq!(found.len(), 3, "{found:?}");
    assert_eq!((found[0].0, found[0].1.starts_with("the service has no `command`")), (2, true));
    assert!(found[1].0 == 4 && found[1].1.contains("`soon`") && found[1].1.contains("`1m30s`"), "{found:?}");
    assert!(found[2].0 == 5 && found[2].1.contains("`args` is `none`"), "{found:?}");
}

#[test]
fn values_that_jobs_cannot_express_are_errors() {
    let one = |line: &str| {
        let found = errors_of(&format!("services:\n  - label: a\n    {line}\n"));
        assert_eq!(found.len(), 1, "{found:?}");
        found[0].clone()
    };
    let with = |line: &str| one(&format!("command: /bin/a\n    {line}"));
    for (found, line, part) in [
        (one("command: ./api"), 3, "`command` is `./api`, a relative path"),
        (one("command: echo hello"), 2, "`command` is `echo hello`, expected the name of one program"),
        (one("command: /bin/${X}"), 3, "`command` is `/bin/${X}`"),
        (with("workdir: run"), 4, "`workdir` is `run`, a relative path"),
        (with("logFile: api.log"), 4, "`logFile` is `api.log`, a relative path"),
        (with("logFile: /var/log/${X}"), 4, "`logFile` is `/var/log/${X}`"),
        (with("logFile: /"), 4, "the root directory"),
        (with("envFiles: [a.env]"), 4, "`a.env`, a relative path"),
        (with("restart: 1000001"), 4, "`restart` is `1000001`, expected a whole number from -1 to 1000000"),
        (with("restart: -2"), 4, "`restart` is `-2`"),
        (with("restart_delay: 5m1y"), 4, "`restart_delay` is `5m1y`"),
        (with("stop_timeout: 90000h"), 4, "`stop_timeout` is `90000h`, expected at most `3650d`"),
        (with("raw: loud"), 4, "`raw` is `loud`"),
    ] {
        assert_eq!(found.0, line, "{found:?}");
        assert!(found.1.contains(part), "{part}: {found:?}");
    }
}

#[test]
fn unreadable_env_file_is_skipped_and_invalid_one_fails() {
    let text = |file: &str| format!("services: [{{command: x, envFiles: [{file}]}}]");
    assert_eq!(notes(&text("dir")), ["line 1: `dir`: not a regular file; the file is ignored"]);
    for (file, part) in [("large.env", "larger than 256KiB"), ("latin.env", "is not UTF-8")] {
        let errors = convert_in(Some("/srv"), &text(file)).jobs.expect_err("the file is rejected").0;
        assert!(errors[0].message.contains(part), "{errors:?}");
    }
}

#[test]
fn paths_are_normalized_relative_to_the_workdir() {
    let task = only_task("services: [{command: ../bin/./api, workdir: a/b, logFile: ../../log/api.log}]");
    assert_eq!(task.command(), Some("/srv/a/bin/api"));
    assert_eq!(task.logs.file.as_deref(), Some("/srv/log/api.log"));
    let task = only_task("services: [{command: bin/api, logFile: /../var/log/api.log}]");
    assert_eq!((task.command(), task.workdir.as_deref()), (Some("/srv/bin/api"), Some("/srv")));
    assert_eq!(task.logs.file.as_deref(), Some("/var/log/api.log"));
}

#[test]
fn adjusted_durations_produce_notes() {
    let text = "services: [{command: x, stop_timeout: 5, restart_delay: 1500us}]";
    assert_eq!(
        notes(text),
        [
            "line 1: `stop_timeout` is `5` (nanoseconds in monexec) and becomes 0ms, the minimum",
            "line 1: `restart_delay` is `1500us` and becomes 100ms, the minimum",
        ]
    );
    assert_eq!(notes("services: [{command: x, stop_timeout: 0s, restart_delay: 1.1s}]"), [""; 0]);
}

#[test]
fn mistyped_command_key_is_an_error_and_keeps_notes() {
    let text = "services:\n  - label: web\n    comand: x\n    wrkdir: y\n";
    let message = "the service has no `command`, and `comand` is not a valid key; did you mean `command`?";
    assert_eq!(errors_of(text), [(3, message.to_owned())]);
    assert_eq!(convert_in(None, text).notes.iter().map(|note| note.line).collect::<Vec<_>>(), [3, 4]);
}

#[test]
fn null_values_count_as_unset() {
    let text = "services:\n  - command: x\n    label:\n    args:\n    environment: {A: }\n    envFiles:\n    workdir:\n    \
                restart:\n    stop_timeout:\n    logFile:\n    raw:\ncritical:\nconsul:\n";
    let task = only_task(text);
    assert_eq!(task.env, BTreeMap::from([("A".to_owned(), String::new())]));
    assert_eq!(Task { env: BTreeMap::new(), ..task }, only_task("services: [{command: x}]"));
}

#[test]
fn unknown_key_is_ignored_with_a_note() {
    let text = "services:\n  - command: x\n    envfile: [a]\n    frobnicate: 1\n";
    assert_eq!(
        notes(text),
        [
            "line 3: unknown service key `envfile` is ignored; did you mean `envFiles`?",
            "line 4: unknown service key `frobnicate` is ignored",
        ]
    );
}

#[test]
fn file_with_only_sections_yields_no_job() {
    let sections = converted("telegram: {token: x}\ncritical: [web]\n");
    assert_eq!((sections.0.len(), sections.1.len()), (0, 2));
    for empty in ["", "services: []", "critical: [web]", "services:"] {
        let errors = convert_in(Some("/srv"), empty).jobs.expect_err("nothing to run").0;
        assert_eq!(errors[0].message, "the file has no `services`", "{empty}");
    }
}

#[test]
fn excess_notes_are_truncated_and_counted() {
    let keys: String = (0..250).map(|number| format!("    key{number}: 1\n")).collect();
    let notes = converted(&format!("services:\n  - command: x\n{keys}")).1;
    assert_eq!(notes.len(), ERRORS_PER_FILE);
    assert_eq!(notes[99].text, "151 more notes omitted");
}

#[test]
fn too_many_services_are_refused() {
    let text = format!("services: [{}]", vec!["{command: /x}"; 101].join(", "));
    assert_eq!(errors_of(&text)[0].1, "101 services, but a file may have at most 100; split the file");
}

#[test]
fn converted_job_is_a_valid_job_file() {
    let job = converted(SHOP).0.remove(0);
    let text = jobfile::explain(&job);
    assert_eq!(jobfile::parse("shop.yml", &text), Ok(vec![job]), "{text}");
}

/// Generates files in which each value is either valid for monexec or an arbitrary string.
fn any_file() -> impl Strategy<Value = String> {
    let duration =
        prop_oneof!["[0-9]{1,12}(ns|us|ms|s|m|h)", "[0-9]{1,3}\\.[0-9]{1,4}s", "[0-9]{1,20}", text()];
    let path = prop_oneof!["(/|\\.|\\.\\.|[a-z ]{1,5}|\\$\\{|\\$){0,8}", "[a-z/.]{1,20}", text()];
    let value = prop_oneof![text(), "[a-z${}.]{0,20}"];
    let names = prop_oneof!["[A-Z_]{1,8}", "MINIJOB_(JOB|PORT_HTTP)", text()];
    let service = (
        (option::of(prop_oneof!["[a-zA-Z _-]{1,70}", text()]), path.clone(), option::of(path.clone())),
        (vec(value.clone(), 0..3), btree_map(names, value, 0..3), vec(path.clone(), 0..2)),
        (option::of(duration.clone()), option::of(duration), option::of(-3i64..3_000_000), option::of(path)),
    );
    let service = service.prop_map(|(program, given, supervision)| {
        let (label, command, workdir) = program;
        let (args, environment, env_files) = given;
        let (stop_timeout, restart_delay, restart, log_file) = supervision;
        json!({
            "label": label, "command": command, "workdir": workdir, "args": args, "environment": environment,
            "envFiles": env_files, "stop_timeout": stop_timeout, "restart_delay": restart_delay,
            "restart": restart, "logFile": log_file,
        })
    });
    (vec(service, 0..4), vec(text(), 0..2)).prop_map(|(services, critical)| {
        json!({ "services": services, "critical": critical, "consul": {} }).to_string()
    })
}

/// Returns the same contents for every path.
struct ConstantFiles(Vec<u8>);

impl FileSource for ConstantFiles {
    fn read(&self, _: &Path, _: usize) -> Result<Option<Vec<u8>>, String> {
        Ok(Some(self.0.clone()))
    }
}

proptest! {
    /// Every file is either rejected or converted to a job that round-trips through a job file.
    #[test]
    fn converted_jobs_round_trip_through_a_job_file(
        file in any_file(),
        base in option::of("/[a-z -]{0,8}"),
        env in any::<String>(),
    ) {
        let files = ConstantFiles(env.into_bytes());
        let given = Inputs { base: base.as_deref().map(Path::new), files: Some(&files), ..Inputs::default() };
        if let Ok(jobs) = convert("x.yml", &file, &given).jobs {
            for job in jobs {
                let text = jobfile::explain(&job);
                prop_assert_eq!(jobfile::parse("x.yml", &text), Ok(vec![job]), "{}", text);
            }
        }
    }

    /// An ordinary valid monexec file converts without errors or notes.
    #[test]
    fn plain_file_converts_without_notes(
        label in "[a-z][a-z0-9-]{0,20}[a-z]",
        command in "(/[a-z]{1,8}){1,3}|[a-z]{1,8}|\\./[a-z]{1,8}",
        args in vec("\\PC{0,20}", 0..4),
        environment in btree_map("[A-Z_]{1,8}", "\\PC{0,20}", 0..4),
        seconds in 1u32..100_000,
        restart in prop_oneof![Just(-1i64), 1i64..1_000_000],
    ) {
        let service = json!({
            "label": label, "command": command, "args": args, "environment": environment,
            "stop_timeout": format!("{seconds}s"), "restart_delay": format!("{seconds}s"), "restart": restart,
        });
        let converted = convert_in(Some("/srv"), &json!({ "services": [service] }).to_string());
        prop_assert!(converted.jobs.is_ok() && converted.notes.is_empty(), "{converted:?}");
    }

    #[test]
    fn arbitrary_input_does_not_panic(text in "(services:|critical:|- |command: |label: |  |\n|[a-z{}\\[\\]:,/$]){0,40}") {
        let _ = convert_in(Some("/srv"), &text);
    }
}
