use client_core::testing::spec;
use proto::model::{JobType, Volume, VolumeSource};

use super::super::user::{DefaultUser, UserPolicy};
use super::super::variables::tests::node;
use super::super::volumes::VolumePolicy;
use super::*;

pub fn node_settings(volumes: VolumePolicy) -> NodeSettings {
    let users = UserPolicy { allow_root: true, ..UserPolicy::new(DefaultUser::SameAsAgent) };
    NodeSettings {
        node: node(),
        users,
        volumes,
        permissions: Default::default(),
        artifacts: Default::default(),
        docker_socket: None,
    }
}

fn attempt(attempt: u32) -> AttemptId {
    AttemptId { alloc: 5, task: "web".into(), attempt }
}

fn prepared(change: impl FnOnce(&mut Task)) -> Result<StartSpec, PrepareError> {
    let dir = tempfile::tempdir().expect("create temp dir");
    let mut spec = spec(JobType::Service, &["web"]);
    change(spec.group.tasks.get_mut("web").expect("task exists"));
    prepare(&attempt(2), &spec, &node_settings(VolumePolicy::default()), dir.path(), &[])
}

#[test]
fn host_volume_is_mounted_or_fails_start_if_undeclared() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let mut spec = spec(JobType::Service, &["web"]);
    let data = Volume { read_only: true, ..Volume::new(VolumeSource::Host("pg".into())) };
    spec.group.volumes.insert("data".into(), data);
    let mount =
        Mount { volume: "data".into(), to: "/srv/data".into(), read_only: false, options: Vec::new() };
    spec.group.tasks.get_mut("web").expect("task exists").mounts.push(mount);
    let policy = VolumePolicy { named: [("pg".into(), dir.path().into())].into(), ..Default::default() };
    let start =
        prepare(&attempt(1), &spec, &node_settings(policy), dir.path(), &[]).expect("prepare succeeds");
    let bind = &start.binds[0];
    assert_eq!((bind.target.as_path(), bind.read_only), (Path::new("/srv/data"), true));
    assert_eq!(bind.source, dir.path().canonicalize().expect("entry exists"));

    let error = prepare(&attempt(1), &spec, &node_settings(VolumePolicy::default()), dir.path(), &[]);
    let reason = error.expect_err("the volume is not declared").reason();
    let ExitReason::StartFailed { step, message, job_fault, .. } = reason else { panic!("{reason:?}") };
    assert_eq!((step.as_str(), job_fault, message.contains("pg")), ("volume", true, true), "{message}");
}

#[test]
fn args_env_and_workdir_are_interpolated() {
    let start = prepared(|task| {
        task.env.insert("DB".into(), "pg-${alloc.index}".into());
        task.args = vec!["--listen=${addr.http}".into(), "$${x}".into(), "${env.DB}".into()];
        task.workdir = Some("sub".into());
    })
    .expect("prepare succeeds");
    assert_eq!(start.args, ["--listen=10.0.0.7:20001", "${x}", "pg-0"]);
    assert!(start.env.contains(&("DB".into(), "pg-0".into())), "{:?}", start.env);
    let workdir = start.workdir.expect("workdir is set");
    assert!(workdir.ends_with("tasks/web/sub"), "{workdir:?}");
    assert_eq!(start.id.attempt, 2);
}

#[test]
fn env_overrides_env_files_and_later_files_override_earlier() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let path = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(path("1.env"), "A=1\nB=1\nC=1\nHOST=db\n").expect("write file");
    std::fs::write(path("2.env"), "B='2'\nC=2\n").expect("write file");
    let start = prepared(|task| {
        let file = |name| proto::model::NodeEnvFile { path: path(name), optional: false };
        task.env_files = vec![file("1.env"), file("2.env")];
        task.env.insert("C".into(), "3".into());
        task.env.insert("URL".into(), "pg://${env.HOST}".into());
    })
    .expect("prepare succeeds");
    for (name, value) in [("A", "1"), ("B", "2"), ("C", "3"), ("URL", "pg://db")] {
        assert!(start.env.contains(&(name.into(), value.into())), "{name}: {:?}", start.env);
    }
}

#[test]
fn missing_env_file_is_job_fault_and_named() {
    let error = prepared(|task| {
        let path = "/etc/no-such-${job.name}.env".to_owned();
        task.env_files = vec![proto::model::NodeEnvFile { path, optional: false }];
    })
    .expect_err("the file is missing");
    let ExitReason::StartFailed { step, errno, message, job_fault } = error.reason() else {
        panic!("{error}")
    };
    assert_eq!((step.as_str(), errno, job_fault), ("env_files", 2, true));
    assert!(message.contains("/etc/no-such-shop.env"), "{message}");
}

#[test]
fn interpolated_path_with_parent_component_is_job_fault() {
    let start = prepared(|task| task.logs.file = Some("/var/log/${alloc.index}.log".into()));
    assert_eq!(start.expect("prepare succeeds").log_sinks.file, Some("/var/log/0.log".into()));
    let error = prepared(|task| {
        task.env.insert("WHERE".into(), "../../etc/x".into());
        task.logs.file = Some("/var/log/${env.WHERE}".into());
    })
    .expect_err("the path contains `..`");
    assert_eq!(error.to_string(), "logs.file: \"/var/log/../../etc/x\" is not normalized: it contains `..`");
    assert!(matches!(error.reason(), ExitReason::StartFailed { job_fault: true, .. }));
}

#[test]
fn embedded_file_outside_task_directory_is_job_fault() {
    let file =
        |to: &str| proto::model::TaskFile { to: to.into(), content: "x".into(), mode: 0o600, owner: None };
    prepared(|task| task.files = vec![file("local/x.conf")]).expect("prepare succeeds");
    let error =
        prepared(|task| task.files = vec![file("../x")]).expect_err("the path escapes the task directory");
    assert!(matches!(error.reason(), ExitReason::StartFailed { job_fault: true, .. }), "{error}");
}

#[test]
fn unknown_user_is_job_fault_and_named() {
    let error =
        prepared(|task| task.user = Some("no-such-user-here".into())).expect_err("the user does not exist");
    let reason = error.reason();
    let ExitReason::StartFailed { step, message, job_fault, .. } = reason else { panic!("{reason:?}") };
    assert_eq!((step.as_str(), job_fault, message.contains("no-such-user-here")), ("user", true, true));
}

#[test]
fn unknown_variable_is_job_fault_and_named() {
    let error =
        prepared(|task| task.args = vec!["${port.nope}".into()]).expect_err("the variable does not exist");
    assert_eq!(error.to_string(), "args: unknown variable `${port.nope}`");
    assert!(matches!(error.reason(), ExitReason::StartFailed { job_fault: true, .. }));
}
