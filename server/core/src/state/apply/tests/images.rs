//! Which images a job runs, from version to version.

use proto::ids::{JobKey, JobVersion, RequestId};
use proto::model::{Container, Job, Program, Task};

use crate::state::images::{Digests, known, record};
use crate::state::{Command, Kind, Outcome, read_snapshot, write_snapshot};
use crate::testing::{World, job};

fn key() -> JobKey {
    JobKey::new("default", "web")
}

/// A job whose task runs an image.
fn of(image: &str) -> Job {
    let mut job = job("web", 1);
    let task = Task { program: Program::Container(Box::new(Container::new(image))), ..Task::new("") };
    job.groups.get_mut("web").expect("it").tasks.insert("web".into(), Box::new(task));
    job
}

fn digests(image: &str, digest: &str) -> Digests {
    [(image.to_owned(), digest.to_owned())].into()
}

/// The same job as servers propose it once they know the image.
fn kept(image: &str, digest: &str) -> Job {
    let mut job = of(image);
    record(&mut job, &digests(image, digest));
    job
}

#[track_caller]
fn ask(world: &mut World, kind: Kind) -> (bool, u64) {
    match world.apply(kind).outcome {
        Outcome::Written { changed, version, .. } => (changed, version.0),
        other => panic!("{other:?}"),
    }
}

fn put(job: Job) -> Kind {
    Kind::PutJob { job: Box::new(job), expected: None, message: String::new() }
}

fn renew(digest: &str) -> Kind {
    Kind::RenewImages { key: key(), at_once: false, digests: digests("web:1", digest) }
}

fn present(world: &World) -> Digests {
    known(&world.state.jobs.get(&key()).expect("the job").current().job)
}

#[test]
fn the_same_file_again_changes_nothing_and_another_image_is_another_version() {
    let mut world = World::new(1);
    assert_eq!(ask(&mut world, put(kept("web:1", "one"))), (true, 1));
    assert_eq!(ask(&mut world, put(of("web:1"))), (false, 1), "it is known already");
    assert_eq!(present(&world), digests("web:1", "one"));
    assert_eq!(ask(&mut world, put(of("web:2"))), (true, 2));
    assert!(present(&world).is_empty(), "what one tag meant says nothing of another");
}

#[test]
fn a_newer_image_is_a_version_that_a_person_can_go_back_from() {
    let mut world = World::new(1);
    world.put(kept("web:1", "one"));
    assert_eq!(ask(&mut world, renew("one")), (false, 1), "it is the newest");
    assert_eq!(ask(&mut world, renew("two")), (true, 2));
    let work = world.state.jobs.get(&key()).expect("the job").current().work["web"];
    assert_eq!(work, JobVersion(2), "what runs is replaced");
    assert_eq!(present(&world), digests("web:1", "two"));
    // Who had looked before that and submits only now takes nothing back.
    assert_eq!(ask(&mut world, put(kept("web:1", "one"))), (false, 2));
    assert_eq!(ask(&mut world, Kind::RevertJob { key: key(), to: JobVersion(1) }), (true, 3));
    assert_eq!(present(&world), digests("web:1", "one"));
}

#[test]
fn who_asks_again_is_answered_also_when_the_registry_says_another_thing() {
    let mut world = World::new(1);
    let mut ask = |kind: Kind| {
        let request = RequestId(7);
        world.state.apply(Command { request, ..Command::own(world.state.now, kind) }).outcome
    };
    let first = ask(put(kept("web:1", "one")));
    assert_eq!(ask(put(kept("web:1", "two"))), first);
    assert_eq!(ask(put(of("web:1"))), first);
    assert!(matches!(ask(put(of("web:2"))), Outcome::Refused(_)), "another request");
}

#[test]
fn a_snapshot_has_them() {
    let mut world = World::new(1);
    world.put(kept("web:1", "sha256:0a"));
    let mut bytes = Vec::new();
    write_snapshot(&world.state, &mut bytes).expect("memory takes it");
    let state = read_snapshot(&mut bytes.as_slice()).expect("readable");
    assert_eq!(known(&state.jobs.get(&key()).expect("the job").current().job), present(&world));
}
