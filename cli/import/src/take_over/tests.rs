use proto::ids::JobKey;
use proto::model::{
    Condition, Container, Dependency, Group, JobType, Mount, NamedNetwork, Task, Volume, VolumeSource,
    anonymous_volume_name,
};

use super::*;

/// Returns a job in which `web` depends on `api`, which depends on `db`, which has a volume and a network.
fn job() -> Job {
    let group = |name: &str, after: Option<&str>| {
        let mut container = Container::new("x");
        container.labels.insert("com.docker.compose.service".into(), name.into());
        let mut group = Group::new(JobType::Service, [(name.to_owned(), Task::from_container(container))]);
        let on =
            |group: &str| Dependency { job: None, group: Some(group.into()), condition: Condition::Started };
        group.depends_on.extend(after.map(on));
        (name.to_owned(), group)
    };
    let (name, mut db) = group("db", None);
    db.volumes.insert("data".into(), Volume::new(VolumeSource::Docker("shop_data".into())));
    db.networks.insert("back".into(), NamedNetwork { name: "shop_back".into(), ..NamedNetwork::default() });
    let mount = Mount { volume: "data".into(), to: "/data/".into(), read_only: false, options: Vec::new() };
    db.tasks.get_mut("db").expect("the group has the task").mounts.push(mount);
    let groups = [group("web", Some("api")), group("api", Some("db")), (name, db)];
    Job::new(JobKey::new("default", "shop"), JobType::Service, groups)
}

fn old(service: &str, running: bool, restart: &str) -> ProjectContainer {
    let state =
        ContainerState { name: format!("shop-{service}-1"), running, restart: restart.into(), retries: 0 };
    ProjectContainer { id: service.into(), service: service.into(), number: 1, state, ..Default::default() }
}

fn db(mounts: &[(&str, &str)], networks: &[&str]) -> ProjectContainer {
    let source = |name: &str| match name.starts_with('/') {
        true => MountSource::Path(name.into()),
        false => MountSource::Volume(name.into()),
    };
    let mounts = mounts.iter().map(|(path, name)| ((*path).to_owned(), source(name))).collect();
    ProjectContainer {
        mounts,
        networks: networks.iter().map(|it| (*it).to_owned()).collect(),
        ..old("db", true, "")
    }
}

#[test]
fn dependents_stop_before_their_dependencies() {
    let all = [old("db", true, ""), old("web", true, ""), old("API", true, ""), old("gone", false, "")];
    let steps = stop_order(&all, &job());
    let names: Vec<Vec<&str>> =
        steps.iter().map(|step| step.iter().map(|old| old.service.as_str()).collect()).collect();
    assert_eq!(names, [vec!["web"], vec!["API"], vec!["db", "gone"]]);
}

#[test]
fn first_attempt_determines_the_saved_restart_policy() {
    let first =
        states_to_save(&SavedStates::new(), &[old("db", true, "always"), old("web", false, "always")]);
    // The first attempt changed both policies, stopped `db`, and was killed. An operator then started `web`.
    let again = [old("db", false, "unless-stopped"), old("web", true, "unless-stopped")];
    let second = states_to_save(&first, &again);
    assert_eq!(second.keys().collect::<Vec<_>>(), ["web"]);
    let saved = merge_states(vec![first, second]);
    assert_eq!(saved, ["db", "web"].map(|name| (name.to_owned(), old(name, true, "always").state)).into());
    assert!(states_to_save(&saved, &again).is_empty());
}

#[test]
fn lost_service_data_or_network_blocks_the_takeover() {
    let complete = db(&[("/data", "shop_data"), ("/cache", &"a".repeat(64))], &["shop_back"]);
    assert_eq!(blockers(&[complete, old("ended", false, "")], &job()), Vec::<String>::new());
    let cases = [
        (db(&[("/log", "logs")], &[]), "`db` has the volume logs at /log, where the job mounts nothing"),
        (
            db(&[("/data", "/srv/db")], &[]),
            "the host path /srv/db at /data, where the job mounts the volume shop_data",
        ),
        (db(&[], &["proxy"]), "`db` is on the network proxy, which the job does not join"),
        (old("worker", true, ""), "no service `worker`"),
        (ProjectContainer { is_one_off: true, ..old("db", true, "") }, "the one-off container shop-db-1"),
        (
            ProjectContainer { number: 2, ..old("web", true, "") },
            "more running replicas than the 1 in the file",
        ),
    ];
    for (container, expected) in cases {
        let messages = blockers(&[old("web", true, ""), container], &job());
        assert!(messages.len() == 1 && messages[0].contains(expected), "{expected}: {messages:?}");
    }
}

#[test]
fn anonymous_volume_is_adopted_and_verified() {
    let (job, volume) = (job(), "a".repeat(64));
    let before = [db(&[("/data", "shop_data"), ("/cache", &volume)], &["shop_back"])];
    let name = anonymous_volume_name(&job.key, "db", Some(0), "db", "/cache");
    assert_eq!(adoptions(&before, &job), [(name.clone(), volume.clone())].into());
    assert_eq!(differences(&before, &before, &job), Vec::<String>::new());
    let after = [db(&[("/data", "shop_data"), ("/cache", &name)], &[])];
    let lost = format!("`db` no longer has the volume {volume} at /cache");
    assert_eq!(differences(&before, &after, &job), ["`db` is no longer on the network shop_back", &lost]);
}
