//! Tests of a job file's external inputs: variable values and referenced files.

use std::collections::BTreeMap;
use std::path::Path;

use proto::model::{Job, Task};

use super::super::{explain, parse, parse_var_file, read};
use crate::validate::EMBEDDED_FILE_BYTES;
use crate::yaml::{FileSource, Inputs};

/// In-memory files by absolute path.
struct FakeFiles(BTreeMap<&'static str, Vec<u8>>);

impl FileSource for FakeFiles {
    fn read(&self, path: &Path, max: usize) -> Result<Option<Vec<u8>>, String> {
        let path = path.to_str().expect("is UTF-8");
        if path == "/srv/forbidden" {
            return Err("cannot read it: Permission denied".to_owned());
        }
        let content = self.0.get(path).cloned();
        Ok(content.map(|content| content.into_iter().take(max + 1).collect()))
    }
}

fn fake_files(files: &[(&'static str, &str)]) -> FakeFiles {
    FakeFiles(files.iter().map(|(path, text)| (*path, text.as_bytes().to_vec())).collect())
}

fn parse_with(text: &str, variables: &[(&str, &str)], files: &FakeFiles) -> Result<Vec<Job>, String> {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    let variables = variables.iter().map(owned).collect();
    let inputs =
        Inputs { base: Some(Path::new("/srv")), variables: &variables, files: Some(files), namespace: None };
    read("job.yml", text, &inputs).jobs.map_err(|errors| errors.to_string())
}

fn task(text: &str, variables: &[(&str, &str)], files: &[(&'static str, &str)]) -> Task {
    let jobs =
        parse_with(text, variables, &fake_files(files)).unwrap_or_else(|errors| panic!("{text}\n{errors}"));
    let explained = explain(&jobs[0]);
    assert_eq!(parse("explained.yml", &explained).as_ref(), Ok(&jobs), "{explained}");
    jobs[0].groups["a"].tasks["a"].as_ref().clone()
}

fn parse_errors(text: &str, variables: &[(&str, &str)], files: &[(&'static str, &str)]) -> String {
    parse_with(text, variables, &fake_files(files)).expect_err(text)
}

#[test]
fn variables_can_replace_any_scalar() {
    let text = "
name: ${var.name}
variables: {name: {required: true}, count: {default: 2}, tag: {default: '1.4'}, memory: {default: 64MiB}, signal: {default: INT}}
count: ${var.count}
command: /opt/app-${var.tag}/bin
args: ['${var.tag}', 'a ${var.tag} ${var.name} b', '$${var.tag}']
resources: {memory: '${var.memory}'}
stop_signal: ${var.signal}
meta: {tag: '${var.tag}'}
files: [{to: 'conf/${var.tag}', content: '${var.tag} $${var.tag} ${job.name}'}]
critical: ${var.critical}
";
    let text = text.replace("signal: {default: INT}}", "signal: {default: INT}, critical: {default: false}}");
    let jobs = parse_with(&text, &[("name", "shop"), ("count", "5"), ("critical", "true")], &fake_files(&[]))
        .expect("valid");
    let group = &jobs[0].groups["shop"];
    let task = &group.tasks["shop"];
    assert_eq!((group.count, task.command(), task.critical), (5, Some("/opt/app-1.4/bin"), true));
    assert_eq!(task.args, ["1.4", "a 1.4 shop b", "$${var.tag}"]);
    assert_eq!((task.resources.memory_bytes, task.stop_signal), (64 << 20, 2));
    assert_eq!(task.files[0].to, "conf/1.4");
    assert_eq!(task.files[0].content, "1.4 ${var.tag} ${job.name}");
    assert_eq!(jobs[0].meta["tag"], "1.4");
}

#[test]
fn variable_value_cannot_inject_yaml() {
    let hostile = "x\nimage: evil\n- [a, {b: c}] # *d &e";
    let text = "name: a\nvariables: {v: {required: true}}\ncommand: b\nargs: [\"${var.v}\"]\nenv: {A: \"${var.v}\"}\n";
    let task = task(text, &[("v", hostile)], &[]);
    assert_eq!((task.args[0].as_str(), task.env["A"].as_str()), (hostile, hostile));
    for empty in ["", "~", "null", "[]", "{}"] {
        let errors =
            parse_errors(&text.replace("args: [\"${var.v}\"]", "count: ${var.v}"), &[("v", empty)], &[]);
        assert!(errors.contains("expected a whole number"), "{empty:?}: {errors}");
    }
}

#[test]
fn undeclared_variable_values_are_ignored() {
    let text = "name: a\nvariables: {v: {default: x}}\ncommand: b\nargs: [\"${var.v}\"]\n";
    assert_eq!(task(text, &[("v", "1"), ("other", "2")], &[]).args, ["1"]);
    let variables = BTreeMap::new();
    let declared = read("job.yml", text, &Inputs { variables: &variables, ..Inputs::default() }).variables;
    assert!(declared.iter().eq(["v"]), "{declared:?}");
    let broken = read("job.yml", &format!("{text}cuont: 1\n"), &Inputs::default());
    assert!(broken.jobs.is_err() && broken.variables.contains("v"));
}

#[test]
fn each_job_of_a_file_has_its_own_variables() {
    let errors = parse_errors(
        "name: a\nvariables: {v: {default: b}}\ncommand: ${var.v}\n---\nname: b\ncommand: ${var.v}\n",
        &[],
        &[],
    );
    assert!(errors.starts_with("job.yml:6:10: `${var.v}` refers to an undeclared variable"), "{errors}");
}

#[test]
fn var_file_is_a_mapping_of_scalars() {
    let assigned =
        parse_var_file("prod.yml", "# production\ntag: 1.10\nreplicas: 3\nempty: ''\n").expect("valid");
    let shown: Vec<String> = assigned.iter().map(|one| format!("{}={}", one.name, one.value)).collect();
    assert_eq!(shown, ["tag=1.10", "replicas=3", "empty="]);
    let expected = "prod.yml:3:1: no job declares the variable `replicas`\n  | replicas: 3\n  | ^";
    assert_eq!(assigned[1].undeclared_error.to_string(), expected);
    assert_eq!(parse_var_file("prod.yml", ""), Ok(Vec::new()));
    for text in ["a: [b]\n", "a:\n", "- a\n", "a: 1\na: 2\n", "a: 1\n---\nb: 2\n", "a: \"b\n"] {
        assert!(parse_var_file("prod.yml", text).is_err(), "{text}");
    }
}

#[test]
fn referenced_files_are_embedded() {
    let text = "name: a\ncommand: b\nfiles: [{to: x, from: conf/x.conf}, {to: y, from: /etc/y}]\n";
    let task = task(text, &[], &[("/srv/conf/x.conf", "${var.x} $${var.x}"), ("/etc/y", "\0")]);
    assert_eq!(task.files[0].content, "${var.x} $${var.x}", "file content is not interpolated");
    assert_eq!(task.files[1].content, "\0");
}

#[test]
fn env_overrides_files_and_later_files_override_earlier() {
    let text = "
name: a
command: b
env_files: [one.env, {path: two.env}, {path: none.env, optional: true}]
env: {C: env, URL: 'db://${env.A}@${env.HOME}/$${env.A}'}
";
    let files = [("/srv/one.env", "A=1\nB=1\nC=1\n"), ("/srv/two.env", "B=2\nC=2\nD='${job.name}'\n")];
    let env = task(text, &[], &files).env;
    assert_eq!([&env["A"], &env["B"], &env["C"]], ["1", "2", "env"]);
    assert_eq!(env["D"], "$${job.name}", "values from files are not interpolated");
    assert_eq!(env["URL"], "db://1@${env.HOME}/$${env.A}");
    let own = "name: a\ncommand: b\nenv_files: [x.env]\nenv: {A: '${env.A}!'}\n";
    assert_eq!(task(own, &[], &[("/srv/x.env", "A='${'")]).env["A"], "$${!");
}

#[test]
fn unreadable_file_is_reported_with_the_cause() {
    let with_file = |file: &str| format!("name: a\ncommand: b\nfiles: [{{to: x, from: {file}}}]\n");
    let large = "x".repeat(EMBEDDED_FILE_BYTES + 1);
    for (path, expected) in [
        ("none", "file `none` not found\n"),
        ("forbidden", "`forbidden`: cannot read it: Permission denied"),
        ("large", "`large` is larger than 256KiB"),
    ] {
        let errors = parse_errors(&with_file(path), &[], &[("/srv/large", &large)]);
        assert!(errors.starts_with(&format!("job.yml:3:23: {expected}")), "{errors}");
    }
    assert!(
        parse("job.yml", &with_file("/etc/x"))
            .expect_err("no files")
            .to_string()
            .contains("local files are not available here")
    );
    let text = "name: a\ncommand: b\nenv_files: [x.env]\n";
    let errors = parse_errors(text, &[], &[("/srv/x.env", "A=1\nB: 2\n")]);
    assert!(errors.starts_with("job.yml:3:13: `x.env`, line 2: missing `=`: write KEY=VALUE"), "{errors}");
}

#[test]
fn total_size_of_referenced_files_is_limited() {
    let entries: Vec<String> = (0..100).map(|n| format!("{{to: f{n}, from: x}}")).collect();
    let tasks: String = (1..100).map(|n| format!("  t{n}: {{command: b, files: *f}}\n")).collect();
    let text = format!("name: a\ntasks:\n  t: {{command: b, files: &f [{}]}}\n{tasks}", entries.join(", "));
    let errors = parse_errors(&text, &[], &[("/srv/x", &"x".repeat(1 << 17))]);
    assert!(errors.contains("`x` brings the total size of the job's files above 192KiB"), "{errors}");
}

#[test]
fn variable_expansion_is_limited() {
    let value = "x".repeat(1 << 20);
    let uses = "${var.v}".repeat(10_000);
    let text =
        format!("name: a\nvariables: {{v: {{required: true}}}}\ncommand: b\nargs: ['{uses}', '{uses}']\n");
    let errors = parse_errors(&text, &[("v", &value)], &[]);
    assert!(errors.contains("variable substitution produces more than 4194304 bytes"), "{errors}");
}
