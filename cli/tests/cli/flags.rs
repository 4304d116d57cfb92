//! Flags whose effect depends on the kind of file. `src/args/tests.rs` covers the other modes.

use std::fs::File;

use crate::sandbox::{Outcome, Sandbox, wait_for_outcome};

const JOB: &str = "name: web\ncommand: /bin/true\nvariables: {TAG: {default: a}}\nargs: ['${var.TAG}']\n";
const MONEXEC: &str = "services: [{label: web, command: /bin/true}]\n";
const COMPOSE: &str = "
services:
  web:
    image: web:${TAG:-none}-${OTHER:-none}
    labels: {traefik.http.services.web.loadbalancer.server.port: '80', traefik.http.routers.web.rule: 'Host(`a`)'}
    volumes: ['./page.html:/page.html:ro']
  db: {image: db}
  debug: {image: debug, profiles: [debug]}
";

/// A value for each flag that `validate` shares with the other commands that read files.
const SAMPLES: [&[&str]; 15] = [
    &["--namespace", "prod"],
    &["--node", "n1"],
    &["--var", "TAG=b"],
    &["--var-file", "vars"],
    &["--format", "monexec"],
    &["--file", "override"],
    &["--env-file", "prod.env"],
    &["--profile", "debug"],
    &["--project-name", "other"],
    &["--project-directory", "/srv/other"],
    &["--embed-files"],
    &["--spread"],
    &["--stack", "shop"],
    &["--traefik-routes"],
    &["--traefik-consul"],
];

fn sandbox() -> Sandbox {
    let sandbox = Sandbox::new();
    std::fs::create_dir(sandbox.path("jobs")).expect("created");
    for (name, text) in [
        ("job.yml", JOB),
        ("jobs/job.yml", JOB),
        ("monexec.yml", MONEXEC),
        ("compose.yml", COMPOSE),
        ("page.html", "hello"),
        ("vars", "TAG: c\n"),
        ("override", "services: {db: {image: other}}\n"),
        (".env", "TAG=dev\nOTHER=dev\n"),
        ("prod.env", "TAG=prod\n"),
        ("late.env", "TAG=late-${TAG}\nOTHER=${TAG}\n"),
    ] {
        sandbox.file(name, text);
    }
    sandbox
}

#[track_caller]
fn assert_refused(output: &Outcome, text: &str) {
    assert!(output.code == Some(2) && output.stderr.contains(text), "{text}: {output:#?}");
}

#[test]
fn every_file_flag_changes_the_job_or_is_refused() {
    let sandbox = sandbox();
    let help = sandbox.run(&["validate", "--help"]).stdout;
    let options = help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --"));
    for flag in options.filter_map(|line| line.split_whitespace().find(|word| word.starts_with("--"))) {
        let is_known = ["--help", "--explain"].contains(&flag) || SAMPLES.iter().any(|it| it[0] == flag);
        assert!(is_known, "add {flag} to SAMPLES");
    }
    for input in ["job.yml", "jobs", "-", "monexec.yml", "compose.yml"] {
        let explain = |flag: &[&str]| {
            let mut command = sandbox.command(&[&["validate", "--explain", input], flag].concat());
            command.stdin(File::open(sandbox.path("job.yml")).expect("the file exists"));
            wait_for_outcome(command.spawn().expect("the program starts"))
        };
        let plain = explain(&[]);
        assert_eq!(plain.code, Some(0), "{plain:#?}");
        for flag in SAMPLES.into_iter().filter(|flag| flag[0] != "--format" || input != "monexec.yml") {
            let output = explain(flag);
            let is_honored = output.code == Some(0) && output.stdout != plain.stdout;
            let is_refused = output.code == Some(2) && (input != "compose.yml" || flag[0] == "--format");
            // One variable file serves all jobs of an environment, so an unused variable only gets a note.
            let is_reported = flag[0] == "--var-file" && output.stderr.contains("do not use `TAG`");
            assert!(is_honored || is_refused || is_reported, "{input} with {flag:?}: {output:#?}");
        }
    }
}

#[test]
fn every_command_refuses_compose_flags_for_other_files() {
    let sandbox = sandbox();
    for command in ["run", "plan", "validate", "convert", "dev", "supervise"] {
        let output = sandbox.run(&[command, "--env-file", "prod.env", "monexec.yml"]);
        assert_refused(&output, "--env-file: applies only to docker-compose files");
        assert_refused(
            &sandbox.run(&[command, "--env-file", "none.env", "compose.yml"]),
            "none.env: cannot read",
        );
    }
    assert_refused(&sandbox.run(&["run", "--build", "job.yml"]), "--build: applies only to docker-compose");
    assert_refused(&sandbox.run(&["supervise", "--inherit-env", "compose.yml"]), "only to processes");
    assert_refused(&sandbox.run(&["run", "--pull", "job.yml"]), "no task has an `image`");
    assert_refused(
        &sandbox.run(&["run", "--count", "3", "job.yml"]),
        "`--count` applies only to `-- COMMAND`",
    );
    assert_refused(&sandbox.run(&["convert", "compose", "--format", "monexec", "compose.yml"]), "`--format`");
}

#[test]
fn flag_that_the_file_overrides_is_refused() {
    let sandbox = sandbox();
    sandbox.file("own.yml", &format!("{JOB}namespace: prod\nnode: n1\n"));
    assert_refused(&sandbox.run(&["--namespace", "staging", "run", "own.yml"]), "sets `namespace: prod`");
    assert_refused(&sandbox.run(&["run", "--node", "n2", "own.yml"]), "sets `node: n1`");
    assert_eq!(sandbox.run(&["validate", "--namespace", "prod", "--node", "n1", "own.yml"]).code, Some(0));
    let mut command = sandbox.command(&["validate", "own.yml"]);
    command.env("MINIJOB_NAMESPACE", "staging").env("MINIJOB_ADDR", "10.0.0.1");
    assert!(command.output().expect("the program starts").status.success(), "variables are only defaults");
}

/// The expected values are those of `docker compose config`.
#[test]
fn env_file_replaces_the_default_file_as_in_compose() {
    let sandbox = sandbox();
    for (variables, flags, image) in [
        (&[][..], "", "web:dev-dev"),
        (&[], "--env-file prod.env", "web:prod-none"),
        (&[], "--env-file /dev/null", "web:none-none"),
        (&[], "--env-file prod.env --env-file late.env", "web:late-prod-late-prod"),
        (&[("TAG", "shell")], "--env-file prod.env --env-file late.env", "web:shell-shell"),
        (&[("COMPOSE_ENV_FILES", "prod.env,late.env")], "", "web:late-prod-late-prod"),
        (&[("COMPOSE_ENV_FILES", "late.env")], "--env-file prod.env", "web:prod-none"),
        (&[("COMPOSE_DISABLE_ENV_FILE", "true")], "", "web:none-none"),
        (&[("COMPOSE_PROFILES", "debug")], "--profile other", "web:dev-dev"),
    ] {
        let mut command = sandbox.command(&["convert", "compose.yml"]);
        command.args(flags.split_whitespace()).envs(variables.iter().copied());
        let output = wait_for_outcome(command.spawn().expect("the program starts"));
        assert!(output.stdout.contains(image), "{variables:?} {flags}: {output:#?}");
        assert!(!output.stdout.contains("image: debug"), "{variables:?} {flags}: {output:#?}");
    }
    let file = sandbox.file("piped", "services: {web: {image: 'web:${TAG}'}}");
    let mut piped = sandbox.command(&["convert", "-"]);
    piped.stdin(File::open(sandbox.path(&file)).expect("the file exists"));
    let output = wait_for_outcome(piped.spawn().expect("the program starts"));
    assert!(output.stdout.contains("web:dev"), "{output:#?}");
}

#[test]
fn unknown_volume_mode_and_long_port_range_convert() {
    let sandbox = sandbox();
    let ports = "['10000-11000:10000-11000/udp', '20000-20999:30000-30999']";
    let volumes = "['/a:/a:roz', '/b:/b:rw,noexec', '/c:/c:ro,rw', '/d:/d:ro,z']";
    let services = format!("web: {{image: web, ports: {ports}, volumes: {volumes}}}");
    sandbox.file(
        "big.yml",
        &format!("services: {{{services}, vpn: {{image: vpn, network_mode: 'service:web'}}}}"),
    );
    let output = sandbox.run(&["convert", "big.yml"]);
    assert_eq!(output.stdout.matches("static:").count(), 2001, "{}", output.stderr);
    assert_eq!(output.stdout.matches("read_only: true").count(), 1, "only `ro,z` is read-only in Compose");
    assert!(output.stderr.contains("the mode `roz` of `/a` is ignored, as in Compose"), "{}", output.stderr);
}
