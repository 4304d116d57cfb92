//! The short forms, and the hints that rewrite what the user wrote, must mean what the user meant.

use proto::model::Job;

use crate::jobfile::parse;
use crate::validate::warnings;

const CONTAINER: &str = "name: web\nimage: nginx\nHERE";
const PROCESS: &str = "name: web\ncommand: /bin/web\nHERE";

#[track_caller]
fn job(frame: &str, keys: &str) -> Job {
    let text = frame.replace("HERE", keys);
    parse("web.yml", &text).unwrap_or_else(|error| panic!("{text}\n{error}")).remove(0)
}

#[track_caller]
fn error(frame: &str, keys: &str) -> String {
    parse("web.yml", &frame.replace("HERE", keys)).expect_err(keys).to_string()
}

/// Returns the lines that the first proposal of a hint consists of.
fn proposal(error: &str) -> String {
    let (_, mut rest) = error.split_once("write `").or(error.split_once("add `")).expect(error);
    let mut lines = Vec::new();
    while let Some((line, after)) = rest.split_once('`') {
        lines.push(line);
        rest = after.strip_prefix(" and `").unwrap_or_default();
    }
    lines.join("\n")
}

#[test]
fn each_rewrite_means_what_the_user_wrote() {
    let port = "name: web\nimage: nginx\nports:\n  HERE";
    let volume = "name: web\nimage: nginx\nmounts: [{volume: data, to: /data}]\nvolumes:\n  HERE";
    let group = "name: web\ngroups:\n  db: {tasks: {a: {image: a}}}\n  init: {type: batch, tasks: {a: {image: a}}}\n  \
                 web:\n    tasks: {a: {image: a}}\n    HERE";
    let hook = "name: web\ntasks:\n  a: {image: a}\n  b:\n    image: a\n    HERE";
    let variable = "name: web\nimage: a\nargs: ['${var.hosts}']\nvariables:\n  HERE";
    let uploads = "volumes: {up: {docker: web_up}}\nmounts: [{volume: up, to: /app/up}]";

    for (frame, written, meant) in [
        (CONTAINER, "volumes: up:/app/up", uploads),
        (volume, "data: /srv/a,b", "data: {path: '/srv/a,b'}"),
        (volume, "data: pgdata", "data: {host: pgdata}"),
        (port, "http: 81", "http: {static: 81}"),
        (port, "http: '9090:80'", "http: {static: 9090, to: 80}"),
        (port, "dns: '127.0.0.1:54:53/udp'", "dns: {static: 54, to: 53, protocol: udp, address: 127.0.0.1}"),
        (PROCESS, "args: --hosts=a,b", "args: ['--hosts=a,b']"),
        ("name: web\nHERE", "command: cut -f 1,2 -", "command: cut\nargs: [-f, '1,2', '-']"),
        (
            "name: web\nimage: a\ndocker:\n  HERE",
            "healthcheck: test -e a,b",
            "healthcheck: {test: 'test -e a,b'}",
        ),
        (variable, "hosts: a, b", "hosts: {default: 'a, b'}"),
        (hook, "lifecycle: prestart", "lifecycle: {hook: prestart}"),
        (
            group,
            "depends_on: {db: {condition: service_started}, init: {condition: service_completed_successfully}}",
            "depends_on: [{group: db, condition: started}, {group: init, condition: completed}]",
        ),
    ] {
        assert_eq!(job(frame, &proposal(&error(frame, written))), job(frame, meant), "{written}");
    }
}

#[test]
fn volume_without_a_mount_is_an_error_whose_hint_mounts_it() {
    for source in ["docker: up", "path: /srv/up", "host: up", "of: wiki"] {
        let declared = format!("volumes: {{up: {{{source}}}}}\n");
        let added = proposal(&error(CONTAINER, &declared)).replace("PATH", "/app/up");
        let mounts = &job(CONTAINER, &(declared + &added)).groups["web"].tasks["web"].mounts;
        assert_eq!((mounts[0].volume.as_str(), mounts[0].to.as_str()), ("up", "/app/up"));
    }
    assert!(warnings(&job(PROCESS, "volumes: {up: {path: /srv/up}}"))[0].contains("without that data"));
}

#[test]
fn short_forms_have_the_meaning_of_compose() {
    for (short, long) in [
        ("ports: ['8080:80', 81]", "ports: {port-80: {static: 8080, to: 80}, port-81: {to: 81}}"),
        ("ports: ['53:53', '53:53/udp']", "ports: {port-53: {static: 53, to: 53, protocol: both}}"),
        (
            "ports: ['[::1]::80', '90:80']",
            "ports: {port-80: {to: 80, address: '::1'}, port-80-2: {static: 90, to: 80}}",
        ),
        ("ports: ['7-8:17-18']", "ports: {port-17: {static: 7, to: 17}, port-18: {static: 8, to: 18}}"),
        ("volumes: [/cache]", "docker: {anonymous_volumes: [/cache]}"),
        (
            "volumes: ['pg_data:/a', 'pg_data:/b:ro', '/srv/x:/c:ro,z']",
            "volumes: {pg-data: {docker: web_pg_data}, srv-x: {path: /srv/x, create: true}}\nmounts: [{volume: pg-data, to: /a}, \
             {volume: pg-data, to: /b, read_only: true}, {volume: srv-x, to: /c, read_only: true, options: [z]}]",
        ),
    ] {
        assert_eq!(job(CONTAINER, short), job(CONTAINER, long), "{short}");
    }
    for bad in
        ["ports: [http]", "ports: ['1-2:3']", "volumes: [up]", "volumes: ['~/a:/a']", "volumes: ['a:/a:wat']"]
    {
        error(CONTAINER, bad);
    }
}

#[test]
fn single_writer_of_a_shared_volume_is_warned_about_partitions() {
    let count = |volume: &str, keys: &str| {
        let text = format!(
            "volumes: {{a: {{path: /nfs, shared: true, {volume}}}}}\nmounts: [{{volume: a, to: /a}}]\n{keys}"
        );
        warnings(&job(CONTAINER, &text)).len()
    };
    assert_eq!(count("", ""), 1);
    assert_eq!(
        [count("multi_writer: true", ""), count("read_only: true", ""), count("", "singleton: true")],
        [0; 3]
    );
}

#[test]
fn short_volume_has_its_own_name_in_each_namespace() {
    for (line, namespace, expected) in [
        ("", None, "web_files"),
        ("", Some("staging"), "staging.web_files"),
        ("namespace: prod", Some("staging"), "prod.web_files"),
    ] {
        let text = format!("name: web\nimage: web\nvolumes: ['files:/files']\n{line}");
        let inputs = crate::yaml::Inputs { namespace, ..Default::default() };
        let jobs = crate::jobfile::read("job.yml", &text, &inputs).jobs.unwrap();
        assert_eq!(jobs[0].groups["web"].volumes["files"].source.name(), expected);
    }
}
