use proto::catalog::ServiceEntry;
use proto::encoding::decode;
use proto::ids::{ClusterEpoch, JobKey, JobVersion};
use proto::model::{
    AllocOrigin, AllocState, AllocStatus, CheckResult, CheckStatus, Container, Endpoint, Group, Job, JobType,
    NamedNetwork, Order, Port, Program, Service,
};

use proto::catalog::NodeEntry;

use super::*;
use crate::state::{DeploymentAction, Kind, Revocation};
use crate::testing::{CLUSTER_EPOCH, World, batch, job, node_identity, system};

/// Returns a job with one service on a dynamic port.
fn service(name: &str, count: u32, change: impl Fn(&mut Group)) -> Job {
    let mut job = job(name, count);
    for group in job.groups.values_mut() {
        group.ports.insert("http".into(), Port::DYNAMIC);
        let tags = vec!["live".into()];
        group.services.push(Service {
            name: Some("www".into()),
            port: Some("http".into()),
            tags,
            ..Service::new(name)
        });
        group.update.order = Some(Order::StartFirst);
        change(group);
    }
    job
}

/// Reports the port and the check result of an allocation.
fn report(world: &mut World, id: AllocId, status: CheckStatus) {
    let alloc = world.alloc(id).clone();
    let mut tasks = alloc.tasks.to_vec();
    tasks[0].health = Some(CheckResult { status, since: world.state.now, message: String::new() });
    let status = AllocStatus::new(id, alloc.reported.1 + 1, AllocState::Running, tasks);
    world.report_on(alloc.node, AllocStatus { ports: [("http".into(), 20_001)].into(), ..status });
}

/// Returns the updates since the last call, after checking that the builder agrees with a new one.
fn updates(builder: &mut Builder, world: &World) -> Vec<Update> {
    let (before, mut fresh) = (builder.rows().clone(), Builder::default());
    builder.advance(&world.state);
    fresh.advance(&world.state);
    assert_eq!((builder.rows(), builder.bytes), (fresh.rows(), fresh.bytes));
    builder.rows().updates_since(&before).iter().map(|row| decode(row).unwrap()).collect()
}

fn entry(world: &World, id: AllocId) -> CopyEntry {
    copy_entry(&world.state, world.alloc(id)).expect("the allocation is a copy")
}

fn key(name: &str) -> GroupKey {
    GroupKey { job: JobKey::new("default", name), group: name.into() }
}

#[test]
fn copy_is_listed_from_its_placement_until_it_ends_and_its_group_until_the_purge() {
    let (mut world, mut builder) = (World::new(1), Builder::default());
    assert!(matches!(updates(&mut builder, &world)[..], [Update::Reset(_), Update::Node(_, Some(_))]));
    world.put(service("web", 1, |_| {}));
    world.put(batch("sum", 1));
    world.settle_healthy();
    let id = world.live("web")[0];
    let [
        Update::Node(_, Some(node)),
        Update::Group(_, Some(sum)),
        Update::Group(_, Some(web)),
        Update::Copy(_, _, Some(copy)),
    ] = &updates(&mut builder, &world)[..]
    else {
        panic!("expected the node, two groups and one copy")
    };
    assert_eq!((sum.address, web.addresses().count(), copy.is_eligible), (None, 2, true));
    assert_eq!(node.jobs, [key("sum").job, key("web").job].into());

    report(&mut world, id, CheckStatus::Passing);
    let www = ServiceEntry {
        name: "www".into(),
        address: None,
        port: 20_001,
        tags: vec!["live".into()],
        meta: [].into(),
    };
    let serving = CopyEntry { services: vec![www], ..copy.clone() };
    assert_eq!(updates(&mut builder, &world), [Update::Copy(key("web"), id, Some(serving))]);
    world.apply(Kind::StopJob { key: key("web").job, purge: true });
    world.settle();
    let stopping = CopyEntry { is_eligible: false, ..copy.clone() };
    assert_eq!(updates(&mut builder, &world), [Update::Copy(key("web"), id, Some(stopping))]);
    world.report(0, AllocStatus::new(id, 99, AllocState::Stopped, Vec::new()));
    assert_eq!(
        updates(&mut builder, &world),
        [
            Update::Node(world.node(0), Some(NodeEntry { jobs: [key("sum").job].into(), ..node.clone() })),
            Update::Group(key("web"), None),
            Update::Copy(key("web"), id, None)
        ]
    );
}

#[test]
fn node_has_the_job_of_a_one_off_task_while_that_runs() {
    let (world, mut builder) = (World::new(1), Builder::default());
    updates(&mut builder, &world);

    for one_offs in [OneOffs::from([(world.node(0), key("web").job)]), OneOffs::new()] {
        let before = builder.rows().clone();
        builder.set_one_offs(one_offs.clone());
        let Update::Node(_, Some(node)) = decode(&builder.rows().updates_since(&before)[0]).unwrap() else {
            panic!()
        };
        assert_eq!(node.jobs.len(), one_offs.len());
    }
}

#[test]
fn copy_on_a_lost_node_stays_until_it_is_replaced() {
    let (mut world, mut builder) = (World::new(1), Builder::default());
    world.put(job("web", 1));
    world.settle_healthy();
    updates(&mut builder, &world);
    world.lose(world.node(0));
    let lost = updates(&mut builder, &world);
    assert!(matches!(&lost[..], [Update::Node(_, Some(node))] if !node.is_up), "{lost:?}");
    world.register(1, Vec::new());
    (0..3).for_each(|_| world.settle_healthy());
    let replaced = updates(&mut builder, &world);
    assert!(
        matches!(&replaced[..], [_, Update::Copy(_, _, None), Update::Copy(_, _, Some(_))]),
        "{replaced:?}"
    );
    world.apply(Kind::PurgeNode { node: world.node(0) });
    assert_eq!(updates(&mut builder, &world), [Update::Node(world.node(0), None)]);
}

#[test]
fn revoked_node_is_omitted_and_the_others_have_their_newest_key() {
    let (mut world, mut builder) = (World::new(1), Builder::default());
    let node = world.node(0);
    updates(&mut builder, &world);
    let revoked = Revocation { role: "agent".into(), name: "n".into(), until: world.state.now };
    world.apply(Kind::RevokeMember { id: node.0, revoked: Some(revoked) });
    assert_eq!(updates(&mut builder, &world), [Update::Node(node, None)]);
    world.apply(Kind::RevokeMember { id: node.0, revoked: None });
    assert!(matches!(&updates(&mut builder, &world)[..], [Update::Node(_, Some(it))] if it.key.is_none()));
    world.state.credentials.enrolled_agents.entry(node).or_default().key = Some([7; 32]);
    assert!(
        matches!(&updates(&mut builder, &world)[..], [Update::Node(_, Some(it))] if it.key == Some([7; 32]))
    );
}

#[test]
fn canary_gets_connections_unless_it_is_blue_green_or_has_canary_tags() {
    for (canary, tag, is_eligible) in [(1, None, true), (2, None, false), (1, Some("new"), false)] {
        let mut world = World::new(2);
        world.put(service("web", 2, |_| {}));
        (0..3).for_each(|_| world.settle_healthy());
        world.put(service("web", 2, |group| {
            group.update.canary = canary;
            group.services[0].canary_tags.extend(tag.map(str::to_owned));
            group.tasks.values_mut().for_each(|task| task.args.push("v2".into()));
        }));
        (0..3).for_each(|_| world.settle_healthy());
        let id =
            world.live("web").into_iter().find(|id| world.alloc(*id).is_canary()).expect("a canary runs");
        report(&mut world, id, CheckStatus::Passing);
        assert_eq!(entry(&world, id).is_eligible, is_eligible);
        assert_eq!(entry(&world, id).services[0].tags, [tag.unwrap_or("live")]);
        world.apply(Kind::ScaleJob { key: key("web").job, group: "web".into(), count: 3 });
        (0..3).for_each(|_| world.settle_healthy());
        assert_eq!(entry(&world, id).is_eligible, is_eligible, "after scaling");
        let action = DeploymentAction::Promote;
        world.apply(Kind::ChangeDeployment { key: key("web").job, version: None, action });
        assert!(entry(&world, id).is_eligible);
        assert_eq!(entry(&world, id).services[0].tags, ["live"]);
    }
}

#[test]
fn containers_have_names_only_on_a_network_with_siblings() {
    let names = |tasks: &[&str]| {
        let mut world = World::new(0);
        world.put(service("web", 1, |group| {
            let mut task = group.tasks["web"].clone();
            let container = Container { aliases: vec!["Alias".into()], ..Container::new("image") };
            task.program = Program::Container(container.into());
            group.tasks = tasks.iter().map(|name| ((*name).to_owned(), task.clone())).collect();
        }));
        Vec::from_iter(entries::group_entry(&world.state, &key("web")).unwrap().container_names)
    };
    assert_eq!(names(&["web"]), [""; 0]);
    assert_eq!(names(&["web", "db"]), ["alias", "db", "web"]);
}

#[test]
fn system_group_on_a_cluster_network_has_names_and_slot_addresses() {
    let entry = |cluster| {
        let mut world = World::new(0);
        for mut identity in [0, 1].map(node_identity) {
            identity.attributes.insert("driver.docker".into(), "true".into());
            world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
        }
        let mut job = system("web", JobType::System);
        let group = job.groups.get_mut("web").unwrap();
        let endpoint = Endpoint { aliases: vec!["WWW".into()], ..Endpoint::default() };
        let container = Container { networks: [("net".into(), endpoint)].into(), ..Container::new("image") };
        group.tasks.get_mut("web").unwrap().program = Program::Container(container.into());
        group
            .networks
            .insert("net".into(), NamedNetwork { name: "proxy".into(), cluster, ..Default::default() });
        world.put(job);
        world.settle();
        entries::group_entry(&world.state, &key("web")).unwrap()
    };
    assert_eq!(Vec::from_iter(&entry(true).cluster_networks["proxy"]), ["web", "www"]);
    assert!(entry(false).cluster_networks.is_empty());
    assert_eq!([entry(true).slots.len(), entry(false).slots.len()], [2, 0]);
}

#[test]
fn unknown_allocation_is_a_copy_only_after_a_restore_and_until_its_slot_has_another() {
    let (mut world, mut builder, id) = (World::new(2), Builder::default(), AllocId(500));
    world.put(job("web", 1));
    let register = |world: &mut World| {
        let GroupKey { job, group } = key("web");
        let origin =
            AllocOrigin { job, group, index: 0, version: JobVersion(2), fence: None, volumes: vec![] };
        let status = AllocStatus::new(id, 1, AllocState::Running, Vec::new());
        world.register(0, vec![(CLUSTER_EPOCH, AllocStatus { origin: Some(Box::new(origin)), ..status })]);
        world.register(1, Vec::new());
    };
    let mut eligibility = |world: &World| {
        updates(&mut builder, world).into_iter().find_map(|update| match update {
            Update::Copy(_, other, entry) if other == id => Some(entry.is_some_and(|it| it.is_eligible)),
            _ => None,
        })
    };
    register(&mut world);
    assert_eq!(eligibility(&world), None);
    let (cluster_epoch, server) = (ClusterEpoch(9), proto::ids::ServerId(1));
    world.apply(Kind::Recover { cluster_epoch, survivor: "s1".into() });
    world.apply(Kind::EstablishLeadership { server, boot_nonce: 2, cluster_epoch });
    register(&mut world);
    assert_eq!(eligibility(&world), Some(true));
    world.settle_healthy();
    assert_eq!(eligibility(&world), Some(false));
}

#[test]
fn node_gains_no_access_by_reporting_an_invented_allocation() {
    let mut world = World::new(1);
    let jobs_after_report = |world: &mut World, name| {
        let GroupKey { job, group } = key(name);
        let origin =
            AllocOrigin { job, group, index: 0, version: JobVersion(1), fence: None, volumes: vec![] };
        let status = AllocStatus::new(AllocId(500), 1, AllocState::Running, Vec::new());
        world.register(0, vec![(CLUSTER_EPOCH, AllocStatus { origin: Some(Box::new(origin)), ..status })]);

        entries::node_entry(&world.state, world.node(0), &OneOffs::new()).unwrap().jobs.len()
    };
    assert_eq!(jobs_after_report(&mut world, "web"), 0);

    let (cluster_epoch, server) = (ClusterEpoch(9), proto::ids::ServerId(1));
    world.apply(Kind::Recover { cluster_epoch, survivor: "s1".into() });
    world.apply(Kind::EstablishLeadership { server, boot_nonce: 2, cluster_epoch });
    assert_eq!(["web", "web", "db", "db"].map(|name| jobs_after_report(&mut world, name)), [1, 1, 0, 0]);
}

#[test]
fn large_services_are_omitted_from_a_large_catalog() {
    let mut builder = Builder::default();
    let large = |bytes| {
        let service = ServiceEntry {
            name: "x".repeat(bytes),
            address: None,
            port: 0,
            tags: Vec::new(),
            meta: [].into(),
        };
        Some(CopyEntry { node: NodeId(1), slot: 0, is_eligible: true, fault: None, services: vec![service] })
    };
    (0..40).for_each(|id| builder.put_copy(key("web"), AllocId(id), large(1 << 20)));
    assert_eq!((builder.bytes >> 20, builder.rows.common.len()), (32, 40));
    let before = builder.bytes;
    builder.put_copy(key("web"), AllocId(40), large(500));
    assert!(builder.bytes > before + 500);
}

#[test]
fn cost_of_a_health_change_is_the_same_for_10_and_1000_groups() {
    let cost = |groups: usize| {
        let (mut world, mut builder) = (World::new(100), Builder::default());
        (0..groups).for_each(|number| drop(world.put(service(&format!("job-{number}"), 3, |_| {}))));
        world.settle_healthy();
        let id = world.live("job-7")[0];
        report(&mut world, id, CheckStatus::Passing);
        assert_eq!(builder.advance(&world.state), 100 + groups * 4);
        let (old, sent) = (world.state.clone(), builder.rows().clone());
        report(&mut world, id, CheckStatus::Failing);
        assert!(entry(&world, id).services.is_empty());
        assert!(world.state.allocs.changed_since(&old.allocs).count() <= 64, "only one page is compared");
        let jobs = world.state.jobs.changed_since(&old.jobs).count();
        (jobs, builder.advance(&world.state), builder.rows().updates_since(&sent).len())
    };
    assert_eq!([cost(10), cost(1000)], [(1, 1, 1); 2]);
}
