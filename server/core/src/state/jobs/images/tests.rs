use proto::api::jobs::ImageUpdate;
use proto::model::{Program, Task};
use proto::view::ImageState;

use super::*;
use crate::testing::{World, job, node_identity};

const IMAGE: &str = "r.local/web:1";

fn job_of(images: &[(&str, Pull)]) -> Job {
    let mut job = job("web", 1);
    let tasks = images.iter().enumerate().map(|(number, (image, pull))| {
        let container = Container { pull: *pull, ..Container::new(*image) };
        let program = Program::Container(Box::new(container));
        (format!("t{number}"), Box::new(Task { program, ..Task::new("") }))
    });
    job.groups.get_mut("web").expect("the group exists").tasks = tasks.collect();
    job
}

/// A job with one image, its registry, and its node. An image has the same ID and digest, unless its name
/// starts with `built`, in which case it has no digest.
struct Site {
    policy: Pull,
    is_compose: bool,
    current: Option<Job>,
    registry: Result<&'static str, &'static str>,
    node: &'static str,
    local: Option<&'static str>,
    client: Option<&'static str>,
}

impl Site {
    fn new(policy: Pull, is_compose: bool) -> Self {
        Self { policy, is_compose, current: None, registry: Ok("a"), node: "n1", local: None, client: None }
    }

    /// Submits the job. Returns the image that it gets, or why it keeps its image.
    fn run(&mut self, pull: bool) -> String {
        let mut job = job_of(&[(IMAGE, self.policy)]);
        let client_digests = self.client.iter().map(|it| (IMAGE.to_owned(), (*it).to_owned())).collect();
        let update = ImageUpdate { pull, follows_local: self.is_compose, client_digests };
        let tag = tags(self.current.as_ref(), &job, &update).remove(0);
        let id = self.local.map(str::to_owned);
        let digests = id.iter().filter(|id| !id.starts_with("built")).cloned().collect();
        let lookup = Lookup {
            registry: tag.needs_registry().then(|| self.registry.map(str::to_owned).map_err(str::to_owned)),
            local: Some(LocalTag { node: self.node.to_owned(), id, digests, ..LocalTag::default() }),
        };
        match tag.choose(&lookup) {
            Choice::Keep(None) => "unchanged".to_owned(),
            Choice::Keep(Some((ImageState::Moved, _))) => "moved".to_owned(),
            Choice::Keep(Some((_, message))) | Choice::Fail(message) => message,
            Choice::Pin(new) => {
                pin(&mut job, &[(IMAGE.to_owned(), new.clone())].into());
                self.current = Some(job);
                let by_id = new.local.filter(|local| local.is_pinned).and_then(|local| local.id);
                new.digest.or(by_id).unwrap_or_else(|| "by tag".to_owned())
            }
        }
    }
}

#[test]
fn job_file_stays_pinned_until_pull() {
    let mut site = Site::new(Pull::Missing, false);
    assert_eq!([site.run(false), site.run(false), site.run(true)], ["a", "unchanged", "unchanged"]);
    site.registry = Ok("b");
    assert_eq!(site.run(false), "moved");
    site.local = Some("b");
    assert_eq!([site.run(false), site.run(true), site.run(false)], ["moved", "b", "unchanged"]);
    site.registry = Err("down");
    assert_eq!([site.run(false), site.run(true)], ["cannot check for a newer image: down", "down"]);
}

#[test]
fn pull_always_follows_the_registry_or_fails() {
    for is_compose in [false, true] {
        let mut site = Site { local: Some("old"), ..Site::new(Pull::Always, is_compose) };
        assert_eq!([site.run(false), site.run(false)], ["a", "unchanged"]);
        (site.registry, site.local) = (Ok("b"), Some("built"));
        assert_eq!([site.run(false), site.run(false)], ["b", "unchanged"]);
        site.registry = Err("down");
        assert_eq!(site.run(false), "down");
    }
}

#[test]
fn project_follows_the_tag_on_its_node() {
    let mut site = Site { local: Some("old"), ..Site::new(Pull::Missing, true) };
    assert_eq!([site.run(false), site.run(false)], ["old", "moved"], "Compose pulls no image that it has");
    assert_eq!([site.run(true), site.run(false)], ["a", "unchanged"], "the old tag does not undo the pull");
    for image in ["b", "built1", "built2", "old"] {
        site.local = Some(image);
        assert_eq!(site.run(false), image);
        let again = if image.starts_with("built") { "unchanged" } else { "moved" };
        assert_eq!(site.run(false), again, "only the registry differs");
    }
}

#[test]
fn project_follows_an_image_that_is_never_pulled() {
    let mut site = Site { local: Some("built1"), ..Site::new(Pull::Never, true) };
    assert_eq!([site.run(false), site.run(true)], ["built1", "unchanged"]);
    site.local = Some("b");
    assert_eq!([site.run(false), site.run(false)], ["b", "unchanged"]);
}

#[test]
fn old_tag_on_another_node_or_on_the_client_is_not_deployed() {
    let mut site = Site::new(Pull::Missing, true);
    assert_eq!(site.run(false), "a");
    (site.node, site.local, site.client) = ("n2", Some("old"), Some("old"));
    assert_eq!(site.run(false), "moved");
    (site.registry, site.client) = (Ok("b"), Some("b"));
    assert_eq!([site.run(false), site.run(false)], ["b", "unchanged"]);
}

#[test]
fn job_file_runs_a_local_build_by_its_tag() {
    let mut site = Site { registry: Err("none"), local: Some("built1"), ..Site::new(Pull::Missing, false) };
    assert_eq!([site.run(false), site.run(false)], ["by tag", "unchanged"]);
    site.local = Some("built2");
    assert_eq!([site.run(false), site.run(true), site.run(true)], ["moved", "by tag", "unchanged"]);
}

#[test]
fn unresolved_tag_is_not_pinned_later() {
    let mut site = Site { registry: Err("down"), ..Site::new(Pull::Missing, false) };
    assert_eq!(site.run(false), "by tag");
    site.registry = Ok("a");
    assert_eq!(site.run(false), "unchanged");
}

#[test]
fn only_tags_are_pinned_and_docker_hub_is_asked_only_when_needed() {
    let by_digest = format!("web@sha256:{}", "0a".repeat(32));
    let images = [
        ("web:1", Pull::Missing),
        (&by_digest, Pull::Missing),
        ("new:1", Pull::Always),
        ("own:1", Pull::Never),
    ];
    let (job, update) = (job_of(&images), ImageUpdate::default());
    let asked = |current| {
        let tags = tags(current, &job, &update).into_iter().filter(Tag::needs_registry);
        tags.map(|tag| tag.image).collect::<Vec<_>>()
    };
    assert_eq!(asked(None), ["new:1", "web:1"]);
    let mut pinned = job.clone();
    pin(&mut pinned, &[("web:1".to_owned(), Pin { digest: Some("a".into()), local: None })].into());
    assert_eq!(asked(Some(&pinned)), ["new:1"]);
    let mut again = job.clone();
    carry_over(Some(&pinned), &mut again);
    assert_eq!(again, pinned);
}

#[test]
fn resolvers_need_docker_and_job_hosts_come_first() {
    let mut world = World::new(1);
    for number in 1..4 {
        let mut identity = node_identity(number);
        identity.attributes.insert(Group::DOCKER_CONSTRAINT.into(), "27.0".into());
        world.apply(crate::state::Kind::RegisterNode { identity, reported: vec![], seen: None });
    }
    let job = job_of(&[("web:1", Pull::Missing)]);
    assert_eq!(resolver_nodes(&world.state, &job, 2), [world.node(1), world.node(2)]);
    let mut pinned = job.clone();
    pinned.groups.values_mut().for_each(|it| it.placement.constraints.push("node.name == 'n3'".into()));
    assert_eq!(resolver_nodes(&world.state, &pinned, 2), [world.node(3)]);
    world.put(job_of(&[("web:1", Pull::Missing)]));
    world.settle();
    let hosting = world.alloc(world.live("web")[0]).node;
    assert_eq!(resolver_nodes(&world.state, &job, 9)[0], hosting);
    world.lose(world.node(1));
    assert!(!resolver_nodes(&world.state, &job, 9).contains(&world.node(1)));
}

#[test]
fn pull_always_applies_to_every_spelling_of_a_tag() {
    let job = job_of(&[("web", Pull::Missing), ("web:1", Pull::Missing), ("web:latest", Pull::Always)]);
    let tags = tags(Some(&job), &job, &ImageUpdate::default());
    assert_eq!(tags.iter().map(Tag::is_always_pulled).collect::<Vec<_>>(), [true, false, true]);
}

#[test]
fn only_a_later_build_on_another_node_replaces_the_pinned_one() {
    let build = |node: &str, at| LocalTag {
        node: node.into(),
        id: Some(format!("built{at}")),
        tagged_at: Some(proto::time::Timestamp(at)),
        ..LocalTag::default()
    };
    let LocalTag { node, id, tagged_at, .. } = build("n1", 5);
    let mut job = job_of(&[(IMAGE, Pull::Missing)]);
    let local = Some(LocalImage { node, id, tagged_at, is_pinned: false });
    pin(&mut job, &[(IMAGE.to_owned(), Pin { digest: None, local })].into());

    let newest = |follows_local, found| {
        let tag = tags(Some(&job), &job, &ImageUpdate { follows_local, ..ImageUpdate::default() }).remove(0);
        tag.newest_build(found, &["n2".into()]).map(|build| build.node).unwrap_or_default()
    };
    assert_eq!(newest(false, vec![build("n1", 5), build("n2", 6), build("n3", 7)]), "n3");
    assert_eq!(newest(true, vec![build("n1", 5), build("n2", 6), build("n3", 7)]), "n2");
    assert_eq!(newest(true, vec![build("n2", 4)]), "", "the builder is down");
}

#[test]
fn pull_deploys_a_build_of_another_node_although_a_task_already_runs_it() {
    let mut site = Site { registry: Err("none"), local: Some("built1"), ..Site::new(Pull::Missing, false) };
    site.run(false);

    let job = site.current.expect("a pinned job");
    let tag = tags(Some(&job), &job, &ImageUpdate { pull: true, ..ImageUpdate::default() }).remove(0);
    let newer =
        LocalTag { node: "n2".into(), id: Some("built2".into()), is_running: true, ..LocalTag::default() };
    let choice = tag.choose(&Lookup { registry: Some(Err("none".into())), local: Some(newer) });

    let Choice::Pin(pin) = choice else { panic!("{choice:?}") };
    assert_eq!(tag.build_of(&pin), Some(("built2", "n2")));
}
