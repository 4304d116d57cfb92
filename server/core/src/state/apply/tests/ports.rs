use super::*;

fn with_ports(name: &str, count: u32, ports: &[(&str, Port)]) -> proto::model::Job {
    let mut job = job(name, count);
    let ports = ports.iter().map(|(name, port)| ((*name).to_owned(), *port));
    job.groups.get_mut(name).expect("group").ports = ports.collect();
    job
}

fn report_ports(world: &mut World, id: AllocId, seq: u64, ports: &[(&str, u16)]) {
    let ports = ports.iter().map(|(name, port)| ((*name).to_owned(), *port)).collect();
    world.report(0, AllocStatus { ports, ..AllocStatus::new(id, seq, AllocState::Running, Vec::new()) });
    world.check();
}

fn wait_message(world: &World, name: &str) -> String {
    let record = world.state.jobs.get(&JobKey::new("default", name)).expect("job");
    record.groups[name].wait.clone().expect("the group waits").message
}

#[test]
fn static_port_allows_one_allocation_and_dynamic_ports_allow_many() {
    let mut world = World::new(1);
    world.put(with_ports("fixed", 2, &[("http", Port::fixed(8080))]));
    world.put(with_ports("free", 3, &[("a", Port::DYNAMIC), ("b", Port::DYNAMIC)]));
    world.settle();
    assert_eq!((world.live("fixed").len(), world.live("free").len()), (1, 3));
    assert_eq!(wait_message(&world, "fixed"), "the only node has port 8080 in use by fixed.0 on n0");
    assert!(world.live("free").iter().all(|id| world.alloc(*id).ports.is_empty()), "the agent chooses them");
    world.check();
}

#[test]
fn only_dynamic_ports_are_taken_from_a_report() {
    let mut world = World::new(1);
    world.put(with_ports("web", 1, &[("admin", Port::fixed(81)), ("http", Port::DYNAMIC)]));
    world.settle();
    let id = world.live("web")[0];
    let expected = [("admin".to_owned(), 81), ("http".to_owned(), 25_000)];
    report_ports(&mut world, id, 1, &[("admin", 82), ("http", 25_000), ("unknown", 25_001)]);
    assert_eq!(*world.alloc(id).ports, expected);
    report_ports(&mut world, id, 2, &[]);
    assert_eq!(*world.alloc(id).ports, expected, "a report without ports keeps them");
}

#[test]
fn static_port_waits_until_an_equal_dynamic_port_is_replaced() {
    let mut world = World::new(1);
    world.put(with_ports("web", 1, &[("http", Port::DYNAMIC)]));
    world.settle();
    let id = world.live("web")[0];
    report_ports(&mut world, id, 1, &[("http", 25_000)]);
    world.put(with_ports("fixed", 1, &[("http", Port::fixed(25_000))]));
    world.settle();
    assert_eq!(wait_message(&world, "fixed"), "the only node has port 25000 in use by web.0 on n0");
    report_ports(&mut world, id, 2, &[("http", 26_000)]);
    world.settle();
    assert_eq!(world.live("fixed").len(), 1);
    // The agent chose this port before it learned of the static one.
    report_ports(&mut world, id, 3, &[("http", 25_000)]);
    report_ports(&mut world, id, 4, &[("http", 26_000)]);
    assert!(world.state.nodes.get(&world.node(0)).expect("node").ports.contains(25_000));
}

fn docker_node() -> World {
    let (mut world, mut identity) = (World::new(0), crate::testing::node_identity(0));
    identity.attributes.insert(proto::model::Group::DOCKER_CONSTRAINT.into(), "27.0".into());
    world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
    world
}

fn publishing(name: &str, port: Port) -> proto::model::Job {
    let mut job = with_ports(name, 1, &[("main", port)]);
    let task = proto::model::Task::from_container(proto::model::Container::new("nginx"));
    job.groups.get_mut(name).expect("group").tasks.values_mut().for_each(|it| **it = task.clone());
    job
}

#[test]
fn containers_share_a_port_number_across_protocols_and_addresses() {
    let tcp = Port::fixed(443);
    let udp = Port { protocol: proto::model::Protocol::Udp, ..tcp };
    let at = |address: &str| Port { address: address.parse().ok(), ..tcp };
    for (first, second, fits) in [
        (publishing("a", tcp), udp, true),
        (publishing("a", at("127.0.0.1")), at("10.0.0.1"), true),
        (publishing("a", at("127.0.0.1")), tcp, false),
        (publishing("a", at("0.0.0.0")), at("10.0.0.1"), false),
        (publishing("a", udp), Port::exclusive(443), false),
        (with_ports("a", 1, &[("main", tcp)]), udp, false),
    ] {
        let mut world = docker_node();
        world.put(first);
        world.settle();
        world.put(publishing("b", second));
        world.settle();
        assert_eq!((world.live("a").len(), world.live("b").len()), (1, usize::from(fits)), "{second:?}");
        world.check();
    }
}

#[test]
fn replacement_on_hold_reserves_an_additional_protocol() {
    let udp = Port { protocol: proto::model::Protocol::Udp, ..Port::fixed(443) };
    let mut world = docker_node();
    world.put(publishing("a", Port::fixed(443)));
    world.settle_healthy();
    world.put(publishing("a", Port::exclusive(443)));
    world.settle();
    world.put(publishing("b", udp));
    world.settle();
    assert_eq!((world.live("a").len(), world.live("b").len()), (2, 0));
    world.check();
}
