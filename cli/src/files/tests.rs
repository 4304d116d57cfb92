use jobspec::yaml::JOB_FILE_BYTES;
use proto::error::Kind;

use super::*;

const GOOD: &str = "name: web\ncommand: /bin/true\n";

fn directory(files: &[(&str, &str)]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    for (name, text) in files {
        fs::write(directory.path().join(name), text).expect("written");
    }
    directory
}

#[test]
fn directory_expands_to_sorted_yaml_files() {
    let other = GOOD.replace("web", "api");
    let directory = directory(&[("b.yml", GOOD), ("a.yaml", &other), ("readme.txt", "no")]);
    let jobs = load(&[directory.path().to_owned()], &ReadOptions::default(), None).expect("valid").jobs;
    let names: Vec<&str> = jobs.iter().map(|job| job.key.name.as_str()).collect();
    assert_eq!(names, ["api", "web"]);
}

#[test]
fn errors_of_all_files_are_reported() {
    let directory = directory(&[("a.yml", "name: web\ncomand: /bin/true\n"), ("b.yml", GOOD)]);
    let paths = ["a.yml", "missing.yml", "b.yml"].map(|name| directory.path().join(name));
    let error = load(&paths, &ReadOptions::default(), None).expect_err("two files are invalid");
    assert_eq!(error.kind, Kind::Invalid);
    assert!(error.details.iter().any(|text| text.contains("a.yml:2:1")), "{error:?}");
    assert!(
        error
            .details
            .iter()
            .any(|text| text.ends_with("missing.yml: cannot read it: No such file or directory")),
        "{error:?}"
    );
}

#[test]
fn one_job_in_two_files_is_refused() {
    let directory = directory(&[("a.yml", GOOD), ("b.yml", GOOD)]);
    let error = load(&[directory.path().to_owned()], &ReadOptions::default(), None).expect_err("twice");
    assert!(error.details[0].contains("the job `web` is also in"), "{error:?}");
}

#[test]
fn namespace_applies_only_to_jobs_without_one() {
    let own = format!("{}namespace: prod\n", GOOD.replace("web", "api"));
    let directory = directory(&[("a.yml", GOOD), ("b.yml", &own)]);
    let jobs =
        load(&[directory.path().to_owned()], &ReadOptions::default(), Some("dmz")).expect("valid").jobs;
    let keys: Vec<String> = jobs.iter().map(|job| job.key.to_string()).collect();
    assert_eq!(keys, ["dmz/web", "prod/api"]);
}

#[test]
fn oversized_or_binary_file_is_rejected() {
    let large = "#".repeat(JOB_FILE_BYTES + 1);
    let directory = directory(&[("large.yml", &large)]);
    let path = directory.path().join("large.yml");
    let error = load(std::slice::from_ref(&path), &ReadOptions::default(), None).expect_err("too large");
    assert!(error.details[0].contains("exceeds the size limit for job files (1MiB)"), "{error:?}");
    fs::write(&path, b"name: \xff").expect("written");
    let error = load(&[path], &ReadOptions::default(), None).expect_err("no text");
    assert!(error.details[0].contains("byte 7 is not UTF-8"), "{error:?}");
}

const WITH_VARIABLE: &str = "name: web\nvariables: {tag: {required: true}}\ncommand: /bin/${var.tag}\n";

fn with_variables(var: &[(&str, &str)], var_file: &[PathBuf]) -> ReadOptions {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    let variables = Variables { var: var.iter().map(owned).collect(), var_file: var_file.to_vec() };
    ReadOptions { variables, ..ReadOptions::default() }
}

#[test]
fn file_has_the_same_origin_alone_and_in_its_directory() {
    let directory = directory(&[("a.yml", GOOD), (".hidden.yml", "name: [\n"), (SET_FILE, "shop\n")]);
    let none = ReadOptions::default();
    let jobs = load(&[directory.path().join("sub/..")], &none, None);
    assert!(jobs.is_err(), "there is no such directory");
    let jobs = load(&[directory.path().to_owned()], &none, None).expect("valid").jobs;
    assert_eq!(jobs[0].origin.as_ref().and_then(|origin| origin.set.as_deref()), Some("shop"));
    assert_eq!(load(&[directory.path().join("a.yml")], &none, None).expect("valid").jobs, jobs);
}

#[test]
fn var_flags_and_later_var_files_take_precedence() {
    let directory =
        directory(&[("a.yml", WITH_VARIABLE), ("one.vars", "tag: one\n"), ("two.vars", "tag: two\n")]);
    let path = |name: &str| directory.path().join(name);
    let command = |variables: &ReadOptions| {
        let jobs = load(&[path("a.yml")], variables, None).expect("valid").jobs;
        jobs[0].groups["web"].tasks["web"].command().map(str::to_owned)
    };
    let files = [path("one.vars"), path("two.vars")];
    assert_eq!(command(&with_variables(&[], &files)).as_deref(), Some("/bin/two"));
    assert_eq!(command(&with_variables(&[("tag", "a"), ("tag", "b")], &files)).as_deref(), Some("/bin/b"));
}

#[test]
fn undeclared_variable_is_rejected_with_its_position() {
    let other = GOOD.replace("web", "api");
    let directory = directory(&[
        ("a.yml", WITH_VARIABLE),
        ("b.yml", &other),
        ("x.vars", "tag: x\nreplica: 3\n"),
        ("y.vars", "tga: x\n"),
    ]);
    let path = |name: &str| directory.path().join(name);
    let load_error = |variables: &ReadOptions| {
        load(&[path("a.yml"), path("b.yml")], variables, None).expect_err("refused")
    };
    let error = load_error(&with_variables(&[("tga", "x"), ("tag", "x")], &[]));
    assert_eq!(error.details, ["--var tga: no job declares the variable `tga`; did you mean `tag`?"]);
    let error = load_error(&with_variables(&[], &[path("y.vars")]));
    assert!(error.details[1].contains("y.vars:1:1: no job declares the variable `tga`"), "{error:?}");
    let shared = load(&[path("a.yml")], &with_variables(&[], &[path("x.vars")]), None).expect("valid");
    assert!(shared.note_lines(true).any(|note| note.ends_with("x.vars:2: these jobs do not use `replica`")));
    let error = load_error(&with_variables(&[], &[]));
    assert!(error.details[0].contains("a.yml:2:13: the required variable `tag` is not set"), "{error:?}");
    let error = load_error(&with_variables(&[("tag", "x")], &[path("none.vars")]));
    assert!(error.details[0].ends_with("none.vars: cannot read it: No such file or directory"), "{error:?}");
}

#[test]
fn referenced_files_are_relative_to_the_job_file() {
    let text = format!("{GOOD}files: [{{to: local/x, from: x.conf}}]\nenv_files: [x.env]\n");
    let directory = directory(&[("a.yml", &text), ("x.conf", "hello"), ("x.env", "A=1\nB\n")]);
    let path = directory.path().join("a.yml");
    let error = load(std::slice::from_ref(&path), &ReadOptions::default(), None).expect_err("a bad line");
    assert!(error.details[0].contains("a.yml:4:13: `x.env`, line 2: missing `=`"), "{error:?}");
    fs::write(directory.path().join("x.env"), "A=1\n").expect("written");
    let jobs = load(&[path], &ReadOptions::default(), None).expect("valid").jobs;
    let task = &jobs[0].groups["web"].tasks["web"];
    assert_eq!((&task.files[0].content[..], task.env["A"].as_str()), (&b"hello"[..], "1"));
}

const SHOP: &str = "services:\n  - command: ./api\n    envFiles: [a.env, b.env]\n  - {command: ./worker, restart: 1}\nrest: {}\n\
                    critical: [worker]\n";

#[test]
fn monexec_file_is_converted_with_positioned_notes() {
    let directory = directory(&[("shop.yaml", SHOP), ("web.yml", GOOD), ("a.env", "A=1\n")]);
    let checked = check(&[directory.path().to_owned()], &ReadOptions::default(), Some("dmz"));
    let formats: Vec<import::Format> = checked.iter().map(|file| file.format).collect();
    assert_eq!(formats, [import::Format::Monexec, import::Format::Job]);
    let loaded = Loaded::from_checked(checked);
    let dir = directory.path().canonicalize().expect("is there");
    let job = &loaded.jobs[0];
    assert_eq!((job.key.to_string().as_str(), job.origin.is_some()), ("dmz/shop", true));
    let task = &job.groups["api"].tasks["api"];
    assert_eq!((task.env["A"].as_str(), task.command()), ("1", dir.join("api").to_str()));
    let notes = |in_cluster| {
        let name = format!("{}/", directory.path().display());
        loaded.note_lines(in_cluster).map(|text| text.replace(&name, "")).collect::<Vec<_>>()
    };
    assert_eq!(
        notes(false),
        [
            "shop.yaml: read as a monexec file",
            "shop.yaml:3: file `b.env` does not exist and is ignored",
            "shop.yaml:5: `rest` is ignored: minijob serves its own HTTP API on the server's port",
        ]
    );
    assert!(
        notes(true)[3].starts_with("shop.yaml:6: when `worker` exhausts its restart attempts"),
        "{:?}",
        notes(true)
    );
    assert!(loaded.is_any(import::Format::Monexec) && !loaded.is_all(import::Format::Monexec));
}

#[test]
fn format_flag_overrides_detection() {
    let directory = directory(&[("a.yml", GOOD), ("b.yml", SHOP)]);
    let errors = |name: &str, format| {
        let options = ReadOptions { format: Some(format), ..ReadOptions::default() };
        load(&[directory.path().join(name)], &options, None).expect_err("of the other format").details
    };
    let of_job = errors("a.yml", Format::Monexec);
    assert!(of_job[0].contains("a.yml:1:1: the file has no `services`"), "{of_job:?}");
    let of_monexec = errors("b.yml", Format::Job);
    assert!(
        of_monexec.iter().any(|error| error.contains("b.yml:2:5: `command` belongs to a task")),
        "{of_monexec:?}"
    );
}

#[test]
fn files_without_jobs_are_rejected() {
    let directory = directory(&[("a.yml", "telegram: {token: x}\n")]);
    let error = load(&[directory.path().to_owned()], &ReadOptions::default(), None).expect_err("nothing");
    assert_eq!(error.kind, Kind::Invalid);
    assert!(error.message.contains("nothing to run"), "{error:?}");
    assert!(load(&[], &ReadOptions::default(), None).expect("none were named").jobs.is_empty());
}
