//! Image digests across job versions.

use proto::ids::{JobKey, JobVersion, RequestId};
use proto::model::{Container, Job, Program, Task};

use crate::state::images::{Pin, Pins, Restart, pin, pins};
use crate::state::{Command, Kind, Outcome, read_snapshot, write_snapshot};
use crate::testing::{World, job};

fn key() -> JobKey {
    JobKey::new("default", "web")
}

/// Returns a job whose task runs `image`.
fn image_job(image: &str) -> Job {
    let mut job = job("web", 1);
    let task = Task { program: Program::Container(Box::new(Container::new(image))), ..Task::new("") };
    job.groups.get_mut("web").expect("the group exists").tasks.insert("web".into(), Box::new(task));
    job
}

fn digests(image: &str, digest: &str) -> Pins {
    [(image.to_owned(), Pin { digest: Some(digest.to_owned()), local: None })].into()
}

/// Returns the job as the servers propose it after resolving the digest.
fn pinned_job(image: &str, digest: &str) -> Job {
    let mut job = image_job(image);
    pin(&mut job, &digests(image, digest));
    job
}

#[track_caller]
fn apply_write(world: &mut World, kind: Kind) -> (bool, u64) {
    match world.apply(kind).outcome {
        Outcome::Written { changed, version, .. } => (changed, version.0),
        other => panic!("{other:?}"),
    }
}

fn put(job: Job) -> Kind {
    Kind::PutJob { job: Box::new(job), expected: None, message: String::new(), found: Vec::new() }
}

fn renew(digest: &str) -> Kind {
    Kind::RenewImages { key: key(), at_once: false, pins: digests("web:1", digest), restart: None }
}

fn current_digests(world: &World) -> Pins {
    pins(&world.state.jobs.get(&key()).expect("the job").current().job)
}

#[test]
fn resubmit_keeps_digest_and_new_image_creates_version() {
    let mut world = World::new(1);
    assert_eq!(apply_write(&mut world, put(pinned_job("web:1", "one"))), (true, 1));
    assert_eq!(apply_write(&mut world, put(image_job("web:1"))), (false, 1), "the digest is already pinned");
    assert_eq!(current_digests(&world), digests("web:1", "one"));
    assert_eq!(apply_write(&mut world, put(image_job("web:2"))), (true, 2));
    assert_eq!(current_digests(&world)["web:2"], Pin::default(), "a new tag does not inherit the old digest");
}

#[test]
fn image_update_creates_a_revertible_version() {
    let mut world = World::new(1);
    world.put(pinned_job("web:1", "one"));
    assert_eq!(apply_write(&mut world, renew("one")), (false, 1), "the digest is unchanged");
    assert_eq!(apply_write(&mut world, renew("two")), (true, 2));
    let spec_version = world.state.jobs.get(&key()).expect("the job").current().spec_version["web"];
    assert_eq!(spec_version, JobVersion(2), "the allocations are replaced");
    assert_eq!(current_digests(&world), digests("web:1", "two"));
    // A submission that chose to keep the image before the update does not undo it.
    assert_eq!(apply_write(&mut world, put(image_job("web:1"))), (false, 2));
    assert_eq!(apply_write(&mut world, Kind::RevertJob { key: key(), to: Some(JobVersion(1)) }), (true, 3));
    assert_eq!(current_digests(&world), digests("web:1", "one"));
}

#[test]
fn submission_and_restart_can_move_the_pin() {
    let mut world = World::new(1);
    world.put(pinned_job("web:1", "one"));
    assert_eq!(apply_write(&mut world, put(pinned_job("web:1", "two"))), (true, 2));
    let restart = |digest| {
        let restart = Some(Restart { group: None });
        Kind::RenewImages { key: key(), at_once: false, pins: digests("web:1", digest), restart }
    };
    assert_eq!(apply_write(&mut world, restart("two")), (true, 3), "a restart needs no new image");
    assert_eq!(apply_write(&mut world, restart("three")), (true, 4));
    assert_eq!(current_digests(&world), digests("web:1", "three"));
}

#[test]
fn retry_is_deduplicated_despite_a_different_digest() {
    let mut world = World::new(1);
    let mut submit = |kind: Kind| {
        let request = RequestId(7);
        world.state.apply(Command { request, ..Command::internal(world.state.now, kind) }).outcome
    };
    let first = submit(put(pinned_job("web:1", "one")));
    assert_eq!(submit(put(pinned_job("web:1", "two"))), first);
    assert_eq!(submit(put(image_job("web:1"))), first);
    assert!(matches!(submit(put(image_job("web:2"))), Outcome::Rejected(_)), "another request");
}

#[test]
fn snapshot_preserves_digests() {
    let mut world = World::new(1);
    world.put(pinned_job("web:1", "sha256:0a"));
    let mut bytes = Vec::new();
    write_snapshot(&world.state, &mut bytes).expect("writing to memory succeeds");
    let state = read_snapshot(&mut bytes.as_slice()).expect("readable");
    assert_eq!(pins(&state.jobs.get(&key()).expect("the job").current().job), current_digests(&world));
}
