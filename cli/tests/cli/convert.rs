//! Other tools' files: `convert` prints them as job files, the other commands take them as they are.

use std::io::Write as _;
use std::process::Stdio;

use crate::server::{Script, Server};
use crate::world::{Outcome, World, outcome};

const SHOP: &str = "services:\n  \
    - label: shop api\n    command: /usr/bin/api\n    args: [-c, \"echo ${HOME}\"]\n    restart: 2\n    envFiles: [dev.env, gone.env]\n  \
    - command: ./worker\n    workdir: run\n\
    critical: [shop api]\n\
    telegram: {token: x}\n";

fn world() -> World {
    let world = World::new();
    world.file("shop.yaml", SHOP);
    world.file("dev.env", "MAIL=me\n");
    world
}

fn with_input(world: &World, args: &[&str], input: &str) -> Outcome {
    let mut child = world.command(args).stdin(Stdio::piped()).spawn().expect("the program starts");
    child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("it reads");
    outcome(child)
}

/// What is said of the file wherever it goes to a cluster.
const NOTES: &str = "\
minijob: shop.yaml:2: the label `shop api` becomes the name `shop-api`
minijob: shop.yaml:6: there is no file `gone.env`, and it is left out
minijob: shop.yaml:9: when `shop api` has ended for good it is the end of all under `minijob supervise`; in a cluster the other services go on
minijob: shop.yaml:10: `telegram` is not acted on: `minijob convert --alerts FILE` makes a file for `minijob alert apply` of it
";

#[test]
fn convert_prints_a_short_job_file_that_says_what_the_file_itself_does() {
    let world = world();
    let shown = world.run(&["convert", "monexec", "shop.yaml"]);
    assert_eq!((shown.code, shown.stderr.as_str()), (Some(0), NOTES), "{shown:?}");
    let home = world.home().canonicalize().expect("is there");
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
        assert!(shown.stdout.contains(part), "{part:?} is missing: {}", shown.stdout);
    }
    let checked = with_input(&world, &["validate", "-"], &shown.stdout);
    checked.expect(0, "<stdin>: ok (1 job, 2 groups, 2 allocations)\n", "");
    let explained = with_input(&world, &["validate", "--explain", "-"], &shown.stdout);
    assert_eq!(explained.stdout, world.run(&["validate", "--explain", "shop.yaml"]).stdout);
    let lines = |text: &str| text.lines().count();
    assert!(lines(&shown.stdout) < lines(&explained.stdout) / 2, "no defaults: {}", shown.stdout);
}

#[test]
fn convert_finds_out_whose_file_it_is_or_says_what_it_converts() {
    let world = world();
    let told = world.run(&["convert", "monexec", "shop.yaml"]);
    let found = world.run(&["convert", "shop.yaml"]);
    assert_eq!((found.code, found.stdout), (Some(0), told.stdout));
    world.file("web.yml", "name: web\ncommand: /bin/web\n");
    world.run(&["convert", "web.yml"]).expect(
        2,
        "",
        "error: web.yml is a job file already: there is nothing to convert\n\
         hint: `minijob validate --explain web.yml` shows it with every default filled in\n",
    );
    world.file("notes.yml", "shopping: [milk]\n");
    let neither = world.run(&["convert", "notes.yml"]);
    assert_eq!(neither.code, Some(2), "{neither:?}");
    assert!(neither.stderr.contains("`convert monexec` as one of monexec"), "{neither:?}");
    let none = world.run(&["convert", "monexec"]);
    assert!(none.code == Some(2) && none.stderr.contains("the files are missing"), "{none:?}");
}

#[test]
fn convert_takes_several_files_and_standard_input() {
    let world = world();
    world.file("one.yaml", "services: [{command: /bin/one}]\n");
    let shown = world.run(&["convert", "monexec", "one.yaml", "shop.yaml"]);
    assert_eq!(shown.stdout.matches("---\n").count(), 1, "{shown:?}");
    let checked = with_input(&world, &["validate", "-"], &shown.stdout);
    checked.expect(0, "<stdin>: ok (2 jobs, 3 groups, 3 allocations)\n", "");
    let piped = with_input(&world, &["convert", "monexec", "-"], "services: [{command: /bin/two}]\n");
    assert!(piped.stdout.starts_with("name: two\n"), "{piped:?}");
    assert!(!piped.stdout.contains("workdir"), "it has no place: {piped:?}");
}

#[test]
fn convert_as_json_has_the_job_files_and_what_they_leave_out() {
    let json = world().run(&["convert", "monexec", "--json", "shop.yaml"]);
    assert_eq!((json.code, json.stderr.as_str()), (Some(0), ""));
    let file = &json.json()["files"][0];
    assert_eq!(file["file"], "shop.yaml");
    assert!(file["job_file"].as_str().expect("a text").starts_with("name: shop\n"), "{file}");
    assert_eq!((&file["notes"][3]["line"], &file["notes"][2]["in_cluster_only"]), (&10.into(), &true.into()));
}

#[test]
fn convert_prints_nothing_unless_all_is_right_and_says_where_it_is_not() {
    let world = world();
    world
        .file("bad.yaml", "services:\n  - command: /bin/bad\n    restart: 2000000\n    stop_timeout: soon\n");
    let shown = world.run(&["convert", "monexec", "shop.yaml", "bad.yaml"]);
    shown.expect(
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
    let relative = with_input(&world, &["convert", "monexec", "-"], SHOP);
    assert!(relative.stderr.contains("<stdin>:8:14: `workdir` is `run`, a relative path"), "{relative:?}");
}

#[test]
fn what_is_not_converted_yet_is_refused_by_name() {
    let world = world();
    let shown = world.run(&["convert", "nomad", "shop.yaml"]);
    assert_eq!(shown.code, Some(2), "{shown:?}");
    assert!(shown.stderr.contains("files of Nomad are not converted yet"), "{shown:?}");
    let shown = world.run(&["convert", "systemd", "shop.yaml"]);
    assert_eq!(shown.code, Some(2), "{shown:?}");
    assert!(shown.stderr.contains("`systemd` is no format that is converted"), "{shown:?}");
}

#[test]
fn validate_names_the_format_and_what_has_no_counterpart() {
    let world = world();
    let shown = world.run(&["validate", "shop.yaml"]);
    shown.expect(0, "shop.yaml: ok, a file of monexec (1 job, 2 groups, 2 allocations)\n", NOTES);
    let json = world.run(&["validate", "--json", "shop.yaml"]);
    assert_eq!(json.stderr, "");
    let file = &json.json()["files"][0];
    assert_eq!((&file["format"], &file["notes"][0]["line"]), (&"monexec".into(), &2.into()));
    let explained = world.run(&["validate", "--explain", "shop.yaml"]);
    assert!(explained.stdout.starts_with("name: shop\nnamespace: default\n"), "{explained:?}");
}

#[test]
fn run_takes_the_file_as_it_is_and_names_what_has_no_counterpart() {
    let server = Server::start(Script::default());
    let world = world();
    let shown = world.ask(&server.url(), &["run", "--detach", "shop.yaml"]);
    assert_eq!(shown.code, Some(0), "{shown:?}");
    assert_eq!(shown.stderr, format!("minijob: shop.yaml: read as a file of monexec\n{NOTES}"));
    let job =
        proto::wire::job::from_wire(server.script().puts[0].job.clone().expect("a job")).expect("valid");
    assert_eq!((job.key.name.as_str(), job.groups.len()), ("shop", 2));
    let json = world.ask(&server.url(), &["run", "--detach", "--json", "shop.yaml"]);
    assert_eq!((json.code, json.stderr.as_str()), (Some(0), ""), "scripts are left alone");
}

#[test]
fn a_file_that_could_be_of_two_formats_is_an_error_until_one_is_said() {
    let world = world();
    world.file("both.yml", "name: both\nservices: [{command: /bin/both}]\n");
    let shown = world.run(&["validate", "both.yml"]);
    assert_eq!(shown.code, Some(2));
    assert!(shown.stderr.contains("both.yml:2:1: this could be a job file, for its `name`"), "{shown:?}");
    assert!(shown.stderr.contains("`--format job` or `--format monexec`"), "{shown:?}");
    let said = world.run(&["validate", "--format", "monexec", "both.yml"]);
    assert_eq!(said.stdout, "both.yml: ok, a file of monexec (1 job, 1 group, 1 allocation)\n");
    assert!(said.stderr.contains("both.yml:1: `name` is no section that is known"), "{said:?}");
    for command in ["run", "plan", "dev", "supervise"] {
        let shown = world.run(&[command, "--format", "job", "both.yml"]);
        assert!(
            shown.code == Some(2) && shown.stderr.contains("both.yml:2:13: `command` belongs to a task"),
            "{shown:?}"
        );
    }
}

const COMPOSE: &str = "services:
  web:
    image: nginx:${TAG:-1}
    ports: ['8080:80']
    volumes: ['./site:/site', './nginx.conf:/etc/nginx.conf:ro']
    mac_address: x
";

fn stacks() -> World {
    let world = World::new();
    for folder in ["one", "two", "three", "four"] {
        std::fs::create_dir(world.home().join(folder)).expect("made");
    }
    world.file("one/compose.yml", COMPOSE);
    world.file("one/nginx.conf", "events {}\n");
    world.file("one/other.yml", "server: {port: 80}\n");
    world.file("one/prod.yml", "services: {web: {image: nginx:prod}}\n");
    world.file("two/docker-compose.yml", "services: {db: {image: postgres}}\n");
    world.file("three/compose.yaml", "services: {app: {build: .}}\n");
    world.file("four/compose.yaml", "services: {app: {image: x, gpus: all}}\n");
    world
}

#[test]
fn a_project_of_compose_becomes_a_job_file_with_its_files_and_notes() {
    let world = stacks();
    let shown = world.run(&["convert", "compose", "--node", "vm7", "one"]);
    let note = "minijob: one/compose.yml:5: `./site` is data of the node, and its agent must have it in `allow_paths`\n\
                minijob: one/compose.yml:6: `mac_address` is left out: the engine chooses one\n";
    assert_eq!((shown.code, shown.stderr.as_str()), (Some(0), note), "{shown:?}");
    for part in [
        "name: one\n",
        "node: vm7\n",
        "image: nginx:1\n",
        "to: /etc/nginx.conf\n",
        "web-80: {static: 8080, to: 80}\n",
    ] {
        assert!(shown.stdout.contains(part), "{part:?} is missing: {}", shown.stdout);
    }
    let checked = with_input(&world, &["validate", "-"], &shown.stdout);
    checked.expect(0, "<stdin>: ok (1 job, 1 group, 1 allocation)\n", "");
    let given = world.run(&["convert", "one/compose.yml", "--var", "TAG=2", "--project-name", "site"]);
    assert!(given.stdout.starts_with("name: site\n") && given.stdout.contains("nginx:2"), "{given:?}");
    assert!(given.stdout.contains("node.hostname == "), "its data is on this machine: {given:?}");
    let laid = world.run(&["convert", "-f", "one/compose.yml", "-f", "one/prod.yml"]);
    assert!(laid.stdout.contains("image: nginx:prod\n"), "{laid:?}");
    std::fs::remove_file(world.home().join("one/prod.yml")).expect("was there");
    let folder = world.run(&["validate", "one"]);
    assert_eq!(
        folder.stdout, "one/compose.yml: ok, a file of docker-compose (1 job, 1 group, 1 allocation)\n",
        "{folder:?}"
    );
    let unknown = world.run(&["convert", "one/compose.yml", "--var", "TAGG=2"]);
    assert!(unknown.code == Some(2) && unknown.stderr.contains("did you mean `TAG`?"), "{unknown:?}");
}

#[test]
fn check_says_of_every_project_whether_it_runs() {
    let world = stacks();
    std::fs::create_dir(world.home().join("one/site")).expect("made");
    let shown = world.run(&["convert", "compose", "--check", "one", "two", "three", "four"]);
    assert_eq!((shown.code, shown.stderr.as_str()), (Some(1), ""), "{shown:?}");
    let lines: Vec<&str> = shown.stdout.lines().collect();
    assert!(
        lines[0].starts_with("FILE")
            && lines[1].contains("needs    the node that has ./site, with `allow_paths`"),
        "{shown:?}"
    );
    assert!(lines[2].starts_with("two/docker-compose.yml") && lines[2].contains("runs"), "{shown:?}");
    assert!(lines[3].ends_with("needs    `run --build`"), "{shown:?}");
    assert!(lines[4].contains("refused  line 1: `gpus` has no counterpart"), "{shown:?}");
    assert_eq!(lines[5], "4 files: 1 run as they are, 2 need something, 1 refused");
    let all = world.run(&[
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
            "2 files: 1 run as they are, 1 need something, 0 refused; 2 of another kind left out\n"
        ),
        "{all:?}"
    );
    let shelf = world.run(&["convert", "compose", "--check", "."]);
    assert!(
        shelf.stdout.ends_with("1 refused\n") && shelf.stdout.contains("two/docker-compose.yml"),
        "{shelf:?}"
    );
    std::fs::create_dir(world.home().join("empty")).expect("a directory");
    let nothing = world.run(&["convert", "compose", "--check", "empty"]);
    assert!(nothing.code == Some(2) && nothing.stderr.contains("nothing to convert in empty"), "{nothing:?}");
    let json = world.run(&["convert", "compose", "--check", "--json", "two"]);
    assert_eq!((json.code, &json.json()["files"][0]["verdict"]), (Some(0), &"runs".into()));
}

#[test]
fn run_takes_a_project_of_compose_as_it_is() {
    let server = Server::start(Script::default());
    let world = stacks();
    let shown = world.ask(&server.url(), &["run", "--detach", "two/docker-compose.yml"]);
    assert_eq!(shown.code, Some(0), "{shown:?}");
    assert_eq!(shown.stderr, "minijob: two/docker-compose.yml: read as a file of docker-compose\n");
    let job =
        proto::wire::job::from_wire(server.script().puts[0].job.clone().expect("a job")).expect("valid");
    assert_eq!((job.key.name.as_str(), job.groups.len()), ("two", 1));
}
