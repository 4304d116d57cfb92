//! Checks that the examples, the manual's snippets and the JSON schema agree with the parser.

use std::path::{Path, PathBuf};

use proptest::test_runner::{Config as ProptestConfig, TestRunner};
use proto::model::Job;

use super::super::{brief, explain, keys, parse, read as read_jobs, schema};
use crate::yaml::{FileSource, Inputs};

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).expect("the directory exists");
    let paths = entries.map(|entry| entry.expect("can be read").path());
    paths.filter(|path| path.extension().is_some_and(|end| end == "yml")).collect()
}

/// Reads referenced files from disk.
struct Disk;

impl FileSource for Disk {
    fn read(&self, path: &Path, _: usize) -> Result<Option<Vec<u8>>, String> {
        std::fs::read(path).map(Some).map_err(|error| error.to_string())
    }
}

/// Returns the same content for every path.
struct StubFiles;

impl FileSource for StubFiles {
    fn read(&self, _: &Path, _: usize) -> Result<Option<Vec<u8>>, String> {
        Ok(Some(b"NAME=value\n".to_vec()))
    }
}

/// Parses a snippet of the manual, which may reference files and the required variable `replicas`.
fn snippet_jobs(text: &str) -> Vec<Job> {
    let variables = [("replicas".to_owned(), "3".to_owned())].into();
    let inputs = Inputs {
        base: Some(Path::new("/srv/shop")),
        variables: &variables,
        files: Some(&StubFiles),
        namespace: None,
    };
    read_jobs("snippet.yml", text, &inputs).jobs.unwrap_or_else(|errors| panic!("{text}\n{errors}"))
}

#[test]
fn examples_parse_and_round_trip() {
    let examples = files(&repository().join("examples"));
    assert!(examples.len() >= 5, "only {} examples", examples.len());
    for path in examples {
        let name = path.display().to_string();
        let inputs = Inputs { base: path.parent(), files: Some(&Disk), ..Inputs::default() };
        let jobs = read_jobs(&name, &read(&path), &inputs).jobs;
        for job in jobs.unwrap_or_else(|errors| panic!("{errors}")) {
            let explained = explain(&job);
            assert_eq!(
                parse("explained.yml", &explained).as_ref().map(|jobs| &jobs[0]),
                Ok(&job),
                "{explained}"
            );
        }
    }
}

fn snippets(manual: &str) -> Vec<&str> {
    manual.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next()).collect()
}

#[test]
fn manual_snippets_parse() {
    let manual = read(&repository().join("docs/reference/job-file.md"));
    let snippets = snippets(&manual);
    assert!(snippets.len() >= 8, "only {} snippets", snippets.len());
    for snippet in snippets {
        snippet_jobs(snippet);
    }
}

#[test]
fn the_manual_names_every_key() {
    let manual = read(&repository().join("docs/reference/job-file.md"));
    for key in keys::Level::ALL.iter().flat_map(|level| level.keys()) {
        let named = manual.contains(&format!("`{}`", key.name)) || key.name == "static";
        assert!(named, "`{}` is not in docs/reference/job-file.md", key.name);
    }
}

#[test]
fn full_example_uses_every_key() {
    let full = read(&repository().join("examples/full.yml"));
    for key in keys::Level::ALL.iter().flat_map(|level| level.keys()) {
        assert!(full.contains(&format!("{}:", key.name)), "`{}` is not in examples/full.yml", key.name);
    }
}

#[test]
fn compose_files_are_rejected_with_one_error() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/jobfile/tests/compose");
    for path in files(&dir) {
        let errors = parse("compose.yml", &read(&path)).expect_err("not a job file");
        let messages: Vec<&str> = errors.0.iter().map(|error| error.message.as_str()).collect();
        assert_eq!(messages, ["this is a docker-compose file, not a job file"], "{}", path.display());
    }
}

/// Returns the documents of a file as JSON, as an editor sees them.
fn as_json(text: &str) -> Vec<serde_json::Value> {
    serde_saphyr::from_multiple(text).unwrap_or_else(|error| panic!("{text}\n{error}"))
}

fn validator() -> jsonschema::Validator {
    jsonschema::draft202012::new(&schema()).expect("is a schema")
}

fn assert_valid(validator: &jsonschema::Validator, name: &str, text: &str) {
    for document in as_json(text) {
        let errors: Vec<String> = validator
            .iter_errors(&document)
            .map(|error| format!("{}: {error}", error.instance_path()))
            .collect();
        assert!(errors.is_empty(), "{name}\n{text}\n{errors:#?}");
    }
}

#[test]
fn schema_accepts_examples_and_their_full_form() {
    let validator = validator();
    for path in files(&repository().join("examples")) {
        let name = path.display().to_string();
        let text = read(&path);
        assert_valid(&validator, &name, &text);
        let inputs = Inputs { base: path.parent(), files: Some(&Disk), ..Inputs::default() };
        for job in read_jobs(&name, &text, &inputs).jobs.expect("valid") {
            assert_valid(&validator, &name, &explain(&job));
        }
    }
    for snippet in snippets(&read(&repository().join("docs/reference/job-file.md"))) {
        assert_valid(&validator, "docs/reference/job-file.md", snippet);
    }
}

#[test]
fn schema_accepts_every_rendered_job() {
    let validator = validator();
    let mut runner = TestRunner::new(ProptestConfig::with_cases(32));
    let job = crate::jobfile::testing::job();
    let result = runner.run(&job, |job| {
        assert_valid(&validator, "explained", &explain(&job));
        assert_valid(&validator, "brief", &brief(&job));
        Ok(())
    });
    result.expect("the schema accepts the job");
}

#[test]
fn schema_rejects_what_the_parser_rejects() {
    let validator = validator();
    for text in [
        "name: a\ncomand: b\n",
        "command: b\n",
        "name: a\n",
        "name: a\ncommand: b\ncount: many\n",
        "name: a\ncommand: b\npriority: 101\n",
        "name: a\ncommand: b\nrestart: {delay: 5}\n",
        "name: a\ncommand: b\nartifacts: [{uri: x}]\n",
        "name: a\ncommand: b\nresources: {disk: 1GiB}\n",
        "name: a\ncommand: b\nupdate: {max_parallel: 0}\n",
        "name: a\ncommand: b\ncritical: maybe\n",
        "name: a\ncommand: b\nresources: {memory: 256}\n",
        "name: a\ncommand: b\nfiles: [{too: x}]\n",
        "name: a\ntasks: {a: {command: b, count: 3}}\n",
        "name: a\ncommand: b\ngroups: {a: {tasks: {a: {command: b}}}}\n",
        "jobs: {a: {command: b}}\n",
        "name: a\njobs: []\n",
        "name: Web\ncommand: b\n",
    ] {
        assert!(parse("job.yml", text).is_err(), "{text}");
        assert!(!validator.is_valid(&as_json(text)[0]), "{text}");
    }
}

#[test]
fn schema_describes_every_key() {
    let schema = schema();
    for &level in keys::Level::ALL {
        // The `full` form has exactly the job-level keys.
        let name = if level == keys::Level::Job {
            "full"
        } else {
            level.owner().rsplit(' ').next().expect("a word")
        };
        let definition = &schema["$defs"][name.trim_matches('`')]["properties"];
        for key in level.keys() {
            let description = definition[key.name]["description"].as_str().unwrap_or_default();
            assert!(
                description.ends_with(key.description) && !description.is_empty(),
                "{name}: {}",
                key.name
            );
        }
        assert_eq!(definition.as_object().map(serde_json::Map::len), Some(level.keys().len()), "{name}");
    }
}
