//! Files of other tools: `convert` prints them as job files, and the other commands accept them directly.

use std::io::Write as _;
use std::process::Stdio;

use crate::sandbox::{Outcome, Sandbox, wait_for_outcome};
use crate::server::{Script, Server};

const SHOP: &str = "services:\n  \
    - label: shop api\n    command: /usr/bin/api\n    args: [-c, \"echo ${HOME}\"]\n    restart: 2\n    envFiles: [dev.env, gone.env]\n  \
    - command: ./worker\n    workdir: run\n\
    critical: [shop api]\n\
    telegram: {token: x}\n";

fn setup() -> Sandbox {
    let sandbox = Sandbox::new();
    sandbox.file("shop.yaml", SHOP);
    sandbox.file("dev.env", "MAIL=me\n");
    sandbox
}

fn run_with_stdin(sandbox: &Sandbox, args: &[&str], input: &str) -> Outcome {
    let mut child = sandbox.command(args).stdin(Stdio::piped()).spawn().expect("the program starts");
    child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("stdin is writable");
    wait_for_outcome(child)
}

/// The conversion notes printed when `SHOP` is read for use in a cluster.
const NOTES: &str = "\
minijob: shop.yaml:2: the label `shop api` becomes the name `shop-api`
minijob: shop.yaml:6: file `gone.env` does not exist and is ignored
minijob: shop.yaml:9: when `shop api` exhausts its restart attempts, `minijob supervise` stops all services; in a cluster, the other services keep running
minijob: shop.yaml:10: `telegram` is ignored in a cluster: convert it with `minijob convert --alerts FILE` and apply the result with `minijob alert apply`
";

#[test]
fn convert_prints_a_short_equivalent_job_file() {
    let sandbox = setup();
    let output = sandbox.run(&["convert", "monexec", "shop.yaml"]);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), NOTES), "{output:?}");
    let home = sandbox.home().canonicalize().expect("exists");
    let worker = format!("        command: {}\n", home.join("run/worker").display());
    for part in [
        "name: shop\n",
        "  shop-api:\n",
        "          - \"echo $${HOME}\"\n",
        "          MAIL: me\n",
        "      attempts: 2\n      interval: forever\n      delay: 6s\n      backoff: constant\n",
        "        stop_signal: SIGINT\n        stop_timeout: 3s\n",
        "        critical: true\n",
        &worker,
    ] {
        assert!(output.stdout.contains(part), "{part:?} is missing: {}", output.stdout);
    }
    let validated = run_with_stdin(&sandbox, &["validate", "-"], &output.stdout);
    validated.expect(0, "<stdin>: ok (1 job, 2 groups, 2 allocations)\n", "");
    let explained = run_with_stdin(&sandbox, &["validate", "--explain", "-"], &output.stdout);
    assert_eq!(explained.stdout, sandbox.run(&["validate", "--explain", "shop.yaml"]).stdout);
    let lines = |text: &str| text.lines().count();
    assert!(lines(&output.stdout) < lines(&explained.stdout) / 2, "no defaults: {}", output.stdout);
}

#[test]
fn convert_detects_the_format() {
    let sandbox = setup();
    let explicit = sandbox.run(&["convert", "monexec", "shop.yaml"]);
    let detected = sandbox.run(&["convert", "shop.yaml"]);
    assert_eq!((detected.code, detected.stdout), (Some(0), explicit.stdout));
    sandbox.file("web.yml", "name: web\ncommand: /bin/web\n");
    sandbox.run(&["convert", "web.yml"]).expect(
        2,
        "",
        "error: web.yml is already a job file: there is nothing to convert\n\
         hint: run `minijob validate --explain web.yml` to see it with all defaults filled in\n",
    );
    sandbox.file("notes.yml", "shopping: [milk]\n");
    let unrecognized = sandbox.run(&["convert", "notes.yml"]);
    assert_eq!(unrecognized.code, Some(2), "{unrecognized:?}");
    assert!(
        unrecognized.stderr.contains("specify the format with `minijob convert compose FILE`"),
        "{unrecognized:?}"
    );
    let none = sandbox.run(&["convert", "monexec"]);
    assert!(none.code == Some(2) && none.stderr.contains("no files to convert"), "{none:?}");
}

#[test]
fn convert_takes_several_files_and_standard_input() {
    let sandbox = setup();
    sandbox.file("one.yaml", "services: [{command: /bin/one}]\n");
    let output = sandbox.run(&["convert", "monexec", "one.yaml", "shop.yaml"]);
    assert_eq!(output.stdout.matches("---\n").count(), 1, "{output:?}");
    let validated = run_with_stdin(&sandbox, &["validate", "-"], &output.stdout);
    validated.expect(0, "<stdin>: ok (2 jobs, 3 groups, 3 allocations)\n", "");
    let piped = run_with_stdin(&sandbox, &["convert", "monexec", "-"], "services: [{command: /bin/two}]\n");
    assert!(piped.stdout.starts_with("name: two\n"), "{piped:?}");
    assert!(!piped.stdout.contains("workdir"), "standard input has no base directory: {piped:?}");
}

#[test]
fn convert_json_includes_job_files_and_notes() {
    let json = setup().run(&["convert", "monexec", "--json", "shop.yaml"]);
    assert_eq!((json.code, json.stderr.as_str()), (Some(0), ""));
    let file = &json.json()["files"][0];
    assert_eq!(file["file"], "shop.yaml");
    assert!(file["job_file"].as_str().expect("a string").starts_with("name: shop\n"), "{file}");
    assert_eq!((&file["notes"][3]["line"], &file["notes"][2]["in_cluster_only"]), (&10.into(), &true.into()));
}

#[test]
fn convert_prints_only_errors_if_any_file_is_invalid() {
    let sandbox = setup();
    sandbox
        .file("bad.yaml", "services:\n  - command: /bin/bad\n    restart: 2000000\n    stop_timeout: soon\n");
    let output = sandbox.run(&["convert", "monexec", "shop.yaml", "bad.yaml"]);
    output.expect(
        2,
        "",
        "error: 2 errors\n\
         \x20 bad.yaml:3:14: `restart` is `2000000`, expected a whole number from -1 to 1000000\n\
         \x20   |     restart: 2000000\n\
         \x20   |              ^\n\
         \x20 bad.yaml:4:19: `stop_timeout` is `soon`, expected a duration such as `5s` or `1m30s`\n\
         \x20   |     stop_timeout: soon\n\
         \x20   |                   ^\n\
         hint: nothing was converted\n",
    );
    let relative = run_with_stdin(&sandbox, &["convert", "monexec", "-"], SHOP);
    assert!(relative.stderr.contains("<stdin>:8:14: `workdir` is `run`, a relative path"), "{relative:?}");
}

#[test]
fn convert_rejects_unsupported_formats() {
    let sandbox = setup();
    let output = sandbox.run(&["convert", "nomad", "shop.yaml"]);
    assert_eq!(output.code, Some(2), "{output:?}");
    assert!(output.stderr.contains("Nomad files cannot be converted yet"), "{output:?}");
    let output = sandbox.run(&["convert", "systemd", "shop.yaml"]);
    assert_eq!(output.code, Some(2), "{output:?}");
    assert!(output.stderr.contains("`systemd` is neither a supported format nor a file"), "{output:?}");
}

#[test]
fn validate_shows_the_format_and_conversion_notes() {
    let sandbox = setup();
    let output = sandbox.run(&["validate", "shop.yaml"]);
    output.expect(0, "shop.yaml: ok, monexec format (1 job, 2 groups, 2 allocations)\n", NOTES);
    let json = sandbox.run(&["validate", "--json", "shop.yaml"]);
    assert_eq!(json.stderr, "");
    let file = &json.json()["files"][0];
    assert_eq!((&file["format"], &file["notes"][0]["line"]), (&"monexec".into(), &2.into()));
    let explained = sandbox.run(&["validate", "--explain", "shop.yaml"]);
    assert!(explained.stdout.starts_with("name: shop\nnamespace: default\n"), "{explained:?}");
}

#[test]
fn run_accepts_a_monexec_file_and_prints_notes() {
    let server = Server::start(Script::default());
    let sandbox = setup();
    let output = sandbox.run_against(&server.url(), &["run", "--detach", "shop.yaml"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert_eq!(output.stderr, format!("minijob: shop.yaml: read as a monexec file\n{NOTES}"));
    let job = server.script().puts[0].request.job.0.clone();
    assert_eq!((job.key.name.as_str(), job.groups.len()), ("shop", 2));
    let json = sandbox.run_against(&server.url(), &["run", "--detach", "--json", "shop.yaml"]);
    assert_eq!((json.code, json.stderr.as_str()), (Some(0), ""), "--json suppresses the notes");
}

#[test]
fn ambiguous_file_requires_the_format_flag() {
    let sandbox = setup();
    sandbox.file("both.yml", "name: both\nservices: [{command: /bin/both}]\n");
    let output = sandbox.run(&["validate", "both.yml"]);
    assert_eq!(output.code, Some(2));
    assert!(
        output.stderr.contains("both.yml:2:1: ambiguous format: `name` indicates a job file"),
        "{output:?}"
    );
    assert!(output.stderr.contains("`--format job` or `--format monexec`"), "{output:?}");
    let explicit = sandbox.run(&["validate", "--format", "monexec", "both.yml"]);
    assert_eq!(explicit.stdout, "both.yml: ok, monexec format (1 job, 1 group, 1 allocation)\n");
    assert!(explicit.stderr.contains("both.yml:1: unknown section `name` is ignored"), "{explicit:?}");
    for command in ["run", "plan", "dev", "supervise"] {
        let output = sandbox.run(&[command, "--format", "job", "both.yml"]);
        assert!(
            output.code == Some(2) && output.stderr.contains("both.yml:2:13: `command` belongs to a task"),
            "{output:?}"
        );
    }
}

const COMPOSE: &str = "services:
  web:
    image: nginx:${TAG:-1}
    ports: ['8080:80']
    volumes: ['./site:/site', './nginx.conf:/etc/nginx.conf:ro']
    annotations: [a=b]
";

fn compose_projects() -> Sandbox {
    let sandbox = Sandbox::new();
    for dir in ["one", "two", "three", "four"] {
        std::fs::create_dir(sandbox.home().join(dir)).expect("created");
    }
    sandbox.file("one/compose.yml", COMPOSE);
    sandbox.file("one/nginx.conf", "events {}\n");
    sandbox.file("one/other.yml", "server: {port: 80}\n");
    sandbox.file("one/prod.yml", "services: {web: {image: nginx:prod}}\n");
    sandbox.file("two/docker-compose.yml", "services: {db: {image: postgres}}\n");
    sandbox.file("three/compose.yaml", "services: {app: {build: .}}\n");
    sandbox.file("four/compose.yaml", "services: {app: {image: x, post_start: []}}\n");
    sandbox
}

#[test]
fn compose_project_converts_with_files_and_notes() {
    let sandbox = compose_projects();
    let flags = ["--node", "vm7", "--embed-files", "--project-directory", "/srv"];
    let output = sandbox.run(&[&["convert", "compose", "one"][..], &flags].concat());
    let note = "minijob: one/compose.yml:1: the node's agent.yml needs this line: allow_paths: [/srv/site]\n\
                minijob: one/compose.yml:5: `./nginx.conf` is copied into the job: the copy belongs to root and changes only with `minijob run`\n\
                minijob: one/compose.yml:6: `annotations` is ignored: tasks have no annotations\n";
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), note), "{output:?}");
    for part in [
        "name: one\n",
        "node: vm7\n",
        "image: nginx:1\n",
        "to: /etc/nginx.conf\n",
        "web-80: {static: 8080, to: 80}\n",
    ] {
        assert!(output.stdout.contains(part), "{part:?} is missing: {}", output.stdout);
    }
    let validated = run_with_stdin(&sandbox, &["validate", "-"], &output.stdout);
    validated.expect(0, "<stdin>: ok (1 job, 1 group, 1 allocation)\n", "");
    let with_flags = sandbox.run(&["convert", "one/compose.yml", "--var", "TAG=2", "--project-name", "site"]);
    assert!(
        with_flags.stdout.starts_with("name: site\n") && with_flags.stdout.contains("nginx:2"),
        "{with_flags:?}"
    );
    assert!(
        with_flags.stdout.contains("node.hostname == "),
        "host paths pin the job to this host: {with_flags:?}"
    );
    let merged = sandbox.run(&["convert", "-f", "one/compose.yml", "-f", "one/prod.yml"]);
    assert!(merged.stdout.contains("image: nginx:prod\n"), "{merged:?}");
    std::fs::remove_file(sandbox.home().join("one/prod.yml")).expect("the file exists");
    let from_dir = sandbox.run(&["validate", "one"]);
    assert_eq!(
        from_dir.stdout, "one/compose.yml: ok, docker-compose format (1 job, 1 group, 1 allocation)\n",
        "{from_dir:?}"
    );
    let unknown = sandbox.run(&["convert", "one/compose.yml", "--var", "TAGG=2"]);
    assert!(unknown.code == Some(2) && unknown.stderr.contains("did you mean `TAG`?"), "{unknown:?}");
}

#[test]
fn convert_check_reports_compatibility_per_project() {
    let sandbox = compose_projects();
    std::fs::create_dir(sandbox.home().join("one/site")).expect("created");
    let output = sandbox.run(&["convert", "compose", "--check", "one", "two", "three", "four"]);
    assert_eq!((output.code, output.stderr.as_str()), (Some(1), ""), "{output:?}");
    let lines: Vec<&str> = output.stdout.lines().collect();
    assert!(
        lines[0].starts_with("FILE") && lines[1].contains("differs  1 difference; needs `allow_paths`"),
        "{output:?}"
    );
    assert!(lines[2].starts_with("two/docker-compose.yml") && lines[2].contains("runs"), "{output:?}");
    assert!(lines[3].ends_with("runs"), "{output:?}");
    assert!(lines[4].contains("refused  line 1: `post_start` is not supported"), "{output:?}");
    assert!(lines[5].contains("allow_paths: [") && lines[6].contains(":6: `annotations`"), "{output:?}");
    assert_eq!(lines[7], "4 files: 2 run unchanged, 1 differ, 0 have prerequisites, 1 refused");
    let all = sandbox.run(&[
        "convert",
        "compose",
        "--check",
        "one/compose.yml",
        "one/nginx.conf",
        "one/other.yml",
        "one/prod.yml",
    ]);
    assert!(
        all.stdout.ends_with(
            "2 files: 1 run unchanged, 1 differ, 0 have prerequisites, 0 refused; skipped 2 in other formats\n"
        ),
        "{all:?}"
    );
    let parent_dir = sandbox.run(&["convert", "compose", "--check", "."]);
    assert!(
        parent_dir.stdout.ends_with("1 refused\n") && parent_dir.stdout.contains("two/docker-compose.yml"),
        "{parent_dir:?}"
    );
    std::fs::create_dir(sandbox.home().join("empty")).expect("a directory");
    let empty = sandbox.run(&["convert", "compose", "--check", "empty"]);
    assert!(empty.code == Some(2) && empty.stderr.contains("nothing to convert in empty"), "{empty:?}");
    let json = sandbox.run(&["convert", "compose", "--check", "--json", "two"]);
    assert_eq!((json.code, &json.json()["files"][0]["verdict"]), (Some(0), &"runs".into()));
}

#[test]
fn run_accepts_a_compose_file() {
    let server = server_without_nodes();
    let sandbox = compose_projects();
    let output = sandbox.run_against(&server.url(), &["run", "--detach", "two/docker-compose.yml"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert_eq!(output.stderr, "minijob: two/docker-compose.yml: read as a docker-compose file\n");
    let job = server.script().puts[0].request.job.0.clone();
    assert_eq!((job.key.name.as_str(), job.groups.len()), ("two", 1));
}

fn server_without_nodes() -> Server {
    let nodes = serde_json::json!({"items": [], "revision": 1});
    Server::start(Script { documents: [("ListNodes", nodes)].into(), ..Script::default() })
}

#[test]
fn run_from_another_host_embeds_files_and_needs_the_place_of_data() {
    let (server, sandbox) = (server_without_nodes(), compose_projects());
    let run = |flags: &[&str]| {
        sandbox.run_against(&server.url(), &[&["run", "--detach", "one/compose.yml"], flags].concat())
    };
    for (flags, reason) in [(&[][..], "this host is not a node"), (&["--node", "vm7"], "another host")] {
        let refused = run(flags);
        assert!(refused.code == Some(2) && refused.stderr.contains(reason), "{refused:?}");
    }
    let output = run(&["--node", "vm7", "--project-directory", "/srv/one", "--embed-files"]);
    assert!(output.code == Some(0) && output.stderr.contains("is copied into the job"), "{output:?}");
    let job = server.script().puts[0].request.job.0.clone();
    let web = &job.groups["web"];
    assert_eq!((web.host_volumes().collect(), web.tasks["web"].files.len()), (vec!["/srv/one/site"], 1));
}
