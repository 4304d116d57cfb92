//! Addresses last until a purge, and never go to another job while a client may have cached them.

use core::net::Ipv4Addr;
use std::collections::BTreeSet;

use proto::catalog::GroupKey;
use proto::model::{JobType, NodeIdentity};

use super::restore::{backup_of, empty, rejection, restore};
use super::*;
use crate::scheduler::dry_run;
use crate::state::networking::addresses::capacity;
use crate::state::{Gc, Setting, SettingChange, SettingValue};
use crate::testing::{batch, system};

fn key(name: &str) -> JobKey {
    JobKey::new("default", name)
}

/// Returns the address of a job's only group, followed by those of its slots.
fn addresses(world: &World, name: &str) -> Vec<Ipv4Addr> {
    world.check();
    let found = world.state.addresses.of_group(&GroupKey { job: key(name), group: name.into() });
    found.map(|(address, slots)| [&[address], slots].concat()).unwrap_or_default()
}

fn last_octets(world: &World, name: &str) -> Vec<u8> {
    addresses(world, name).iter().map(|address| address.octets()[3]).collect()
}

fn set_range(world: &mut World, range: &str) -> Outcome {
    let value = SettingValue::Network(range.parse().unwrap());
    world.apply(Kind::SetSettings(vec![SettingChange { setting: Setting::ServiceRange, value }])).outcome
}

fn scale(world: &mut World, name: &str, count: u32) -> Outcome {
    world.apply(Kind::ScaleJob { key: key(name), group: String::new(), count }).outcome
}

fn purge(world: &mut World, name: &str) {
    world.apply(Kind::StopJob { key: key(name), purge: true });
}

fn register(world: &mut World, address: &str, attribute: (&str, &str)) {
    let attributes = [(attribute.0.to_owned(), attribute.1.to_owned())].into();
    let identity = NodeIdentity { address: address.into(), attributes, ..node_identity(0) };
    world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
}

#[test]
fn addresses_outlast_scaling_removal_and_stop_until_the_purge() {
    let mut world = World::new(0);
    for job in [job("web", 2), system("log", JobType::System), batch("sum", 3)] {
        world.put(job);
    }
    assert_eq!(addresses(&world, "web")[0], Ipv4Addr::new(198, 18, 0, 1));
    assert_eq!((last_octets(&world, "log"), last_octets(&world, "sum")), (vec![4], vec![]));
    scale(&mut world, "web", 3);
    scale(&mut world, "web", 1);
    world.put(proto::model::Job { key: key("web"), ..job("other", 1) });
    world.apply(Kind::StopJob { key: key("web"), purge: false });
    assert_eq!(last_octets(&world, "web"), [1, 2, 3, 5]);
    assert_eq!(world.state.addresses.groups_of(&key("web")).count(), 2);
    purge(&mut world, "web");
    assert_eq!(world.state.addresses.count(), 1);
    world.put(job("next", 1));
    assert_eq!(last_octets(&world, "next"), [8, 9], "freed addresses are not reused yet");
}

#[test]
fn whole_range_is_assigned_except_network_and_broadcast_addresses() {
    for (range, size) in [("10.0.0.16/28", 14), ("10.0.0.0/24", 254), ("10.0.2.0/23", 508)] {
        let mut world = World::new(0);
        set_range(&mut world, range);
        assert_eq!(capacity(range.parse().unwrap()), size);
        world.put(job("web", size as u32 - 1));
        assert_eq!(addresses(&world, "web").len(), size);
        assert!(last_octets(&world, "web").iter().all(|last| ![0, 255].contains(last)));
    }
}

#[test]
fn exhausted_range_refuses_a_submission_a_scale_and_a_plan() {
    let mut world = World::new(0);
    set_range(&mut world, "10.0.0.0/28");
    world.put(job("old", 1));
    world.put(job("web", 10));
    let before = world.state.addresses.clone();
    let (_, message) = rejection(world.put(job("db", 1)));
    assert!(message.contains("10.0.0.0/28 is exhausted: job `db` needs 2 more"), "{message}");
    assert_eq!(dry_run(&world.state, job("db", 1), world.state.now).unwrap_err().message, message);
    rejection(scale(&mut world, "web", 12));
    assert_eq!((&world.state.addresses, world.state.jobs.len()), (&before, 2));
    assert_eq!(world.state.jobs.get(&key("web")).unwrap().count("web"), 10);
    purge(&mut world, "old");
    world.put(job("db", 1));
    assert_eq!(last_octets(&world, "db"), [14, 1]);
}

#[test]
fn range_must_be_private_large_enough_and_apart_from_the_nodes() {
    let mut world = World::new(0);
    register(&mut world, "10.1.0.5", (NodeIdentity::ROUTES, "172.17.0.0/16,192.168.1.0/24"));
    world.put(job("web", 20));
    for (range, reason) in [
        ("8.8.0.0/16", "expected a network"),
        ("10.2.0.1/16", "expected a network"),
        ("10.1.0.0/16", "overlaps the address 10.1.0.5 of node n0"),
        ("172.17.4.0/24", "overlaps the route 172.17.0.0/16"),
        ("192.168.0.0/16", "overlaps the route 192.168.1.0/24"),
        ("10.2.0.0/28", "it has 14 addresses, and 21 are in use"),
    ] {
        let (_, message) = rejection(set_range(&mut world, range));
        assert!(message.contains(reason), "{message}");
    }
    assert_eq!(world.state.settings, Settings::default());
}

#[test]
fn running_allocations_prevent_new_addresses_unless_the_range_overlaps_a_node() {
    let mut world = World::new(0);
    register(&mut world, "10.1.0.5", (NodeIdentity::NAMES_PORT, "4652"));
    world.put(job("web", 1));
    world.settle();
    let before = addresses(&world, "web");
    let (_, message) = rejection(set_range(&mut world, "10.2.0.0/16"));
    assert!(message.contains("2 addresses would change"), "{message}");
    set_range(&mut world, "198.18.0.0/15");
    world.apply(Kind::PutSettings(Settings::default()));
    assert_eq!((addresses(&world, "web"), world.state.settings.service_range.prefix_len()), (before, 15));
    register(&mut world, "198.19.0.5", (NodeIdentity::NAMES_PORT, "4652"));
    assert_eq!(world.live("web").len(), 1);
    set_range(&mut world, "10.2.0.0/16");
    assert_eq!(addresses(&world, "web"), [Ipv4Addr::new(10, 2, 0, 1), Ipv4Addr::new(10, 2, 0, 2)]);
}

#[test]
fn restore_keeps_the_addresses_that_running_clients_have() {
    let mut world = World::new(0);
    for name in ["web", "purged"] {
        world.put(job(name, 1));
    }
    let backup = backup_of(&world.state);
    purge(&mut world, "web");
    purge(&mut world, "purged");
    for name in ["web", "newer", "forgotten"] {
        world.put(job(name, 1));
    }
    restore(&mut world, &backup, 9);
    assert!(world.state.jobs.get(&key("newer")).is_none());
    world.put(job("newer", 1));
    let all = |world: &World| ["purged", "web", "newer", "forgotten"].map(|it| last_octets(world, it));
    world.apply(Kind::Gc(Gc::default()));
    assert_eq!(all(&world), [vec![3, 4], vec![5, 6], vec![7, 8], vec![9, 10]]);
    world.advance(25 * 3600 * 1000);
    world.apply(Kind::Gc(Gc::default()));
    assert_eq!(all(&world), [vec![3, 4], vec![5, 6], vec![7, 8], vec![]]);
}

#[test]
fn new_servers_skip_the_addresses_that_were_assigned_after_the_backup() {
    let mut lost = World::new(0);
    lost.put(job("web", 1));
    let backup = backup_of(&lost.state);
    lost.put(job("newer", 5000));
    let cached: BTreeSet<_> = addresses(&lost, "newer").into_iter().collect();
    for epoch in [1, 1 << 16, u64::MAX] {
        let mut world = empty();
        restore(&mut world, &backup, epoch);
        world.put(job("other", 5000));
        assert_eq!(addresses(&world, "web"), addresses(&lost, "web"));
        assert!(addresses(&world, "other").iter().all(|address| !cached.contains(address)));
    }
}

#[test]
fn duplicate_address_fails_the_check_and_the_snapshot() {
    let mut world = World::new(0);
    world.put(job("web", 0));
    world.put(job("db", 0));
    let taken = addresses(&world, "web").into();
    world.state.addresses.groups.insert(GroupKey { job: key("db"), group: "db".into() }, taken);
    assert!(world.state.check()[0].0.contains("assigned twice"));
    let mut bytes = Vec::new();
    write_snapshot(&world.state, &mut bytes).unwrap();
    assert!(read_snapshot(&mut bytes.as_slice()).is_err());
}
