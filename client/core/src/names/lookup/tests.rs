//! Tests of the scope of `service`, and of lost services.

use core::net::Ipv4Addr;

use proto::catalog::{Change, CopyEntry, NodeEntry, ServiceEntry};
use proto::ids::{AllocId, NodeId};

use super::*;

fn key(namespace: &str, job: &str, group: &str) -> GroupKey {
    GroupKey { job: JobKey::new(namespace, job), group: group.into() }
}

fn query(name: &str) -> ServiceQuery {
    ServiceQuery { name: name.into(), ..ServiceQuery::default() }
}

/// Returns a group with one copy for each port. The copy on port 1 is not eligible, and that on port 2 is on a lost node.
fn group(service: &str, ports: &[u16]) -> GroupEntry {
    let copy = |port: &u16| {
        let (tags, meta) = (vec![format!("t{port}")], BTreeMap::new());
        let services = vec![ServiceEntry { name: service.into(), address: None, port: *port, tags, meta }];
        let node = NodeId((*port == 2).into());
        (AllocId((*port).into()), CopyEntry { node, slot: 0, is_eligible: *port != 1, fault: None, services })
    };
    GroupEntry {
        address: Some(Ipv4Addr::LOCALHOST),
        service_names: ports.first().map(|_| service.to_owned()).into_iter().collect(),
        copies: ports.iter().map(copy).collect(),
        ..GroupEntry::default()
    }
}

fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    for id in 0..2 {
        let node = NodeEntry {
            name: "n".into(),
            address: "[fd00::1]".into(),
            is_up: id == 0,
            ..NodeEntry::default()
        };
        catalog.apply(Change::Node(NodeId(id), Some(node)));
    }
    for (key, entry) in [
        (key("default", "db", "db"), group("db", &[1, 2, 11, 10])),
        (
            key("prod", "db", "db"),
            GroupEntry { allow_from: ["staging".into()].into(), ..group("prod-db", &[20]) },
        ),
        (key("staging", "db", "db"), group("staging-db", &[30])),
        (key("staging", "shop", "cache"), group("", &[])),
        (key("staging", "shop", "api"), group("staging-shop-api", &[31])),
    ] {
        catalog.apply(Change::Group(key, Some(entry)));
    }
    catalog
}

/// Returns the ports that a task of the job `shop` gets. `others` are further instances that Consul returns.
fn ports(namespace: &str, query: &ServiceQuery, others: &[Instance]) -> Result<Vec<u16>, String> {
    let call = Call { catalog: &catalog(), caller: &key(namespace, "shop", "web"), query };
    let selected = call.select([&call.catalog_instances(), others].concat())?;
    Ok(selected.iter().map(|instance| instance.port).collect())
}

#[test]
fn call_returns_the_usable_copies_of_its_own_namespace() {
    assert_eq!(ports("default", &query("db"), &[]), Ok(vec![10, 11]));
    assert_eq!(ports("default", &ServiceQuery { tag: Some("t11".into()), ..query("db") }, &[]), Ok(vec![11]));
    assert_eq!(ports("staging", &query("db"), &[]), Ok(vec![30]));
    assert_eq!(ports("staging", &query("staging-db"), &[]), Ok(vec![30]));
    assert_eq!(ports("staging", &query("prod-db"), &[]), Ok(vec![]));
    assert_eq!(ports("test", &query("db"), &[]), Ok(vec![]));
}

#[test]
fn another_namespace_must_be_named_and_must_allow_the_caller() {
    let prod = ServiceQuery { namespace: Some("prod".into()), ..query("db") };
    assert_eq!(ports("staging", &prod, &[]), Ok(vec![20]));
    let error = "group `db` of job `prod/db` does not list the namespace `test` in `allow_from`";
    assert_eq!(ports("test", &prod, &[]), Err(error.into()));
}

#[test]
fn consul_instances_are_limited_to_the_namespace_unless_another_tool_registered_them() {
    let call = Call { catalog: &catalog(), caller: &key("default", "shop", "web"), query: &query("db") };
    let mut in_consul = call.catalog_instances();
    assert_eq!(in_consul[0].address, "fd00::1");
    in_consul.push(Instance { port: 99, ..Instance::default() });
    assert_eq!(ports("test", &query("db"), &in_consul), Ok(vec![99]));
    assert_eq!(ports("staging", &query("db"), &in_consul), Ok(vec![30]), "the namespace has its own");
}

#[test]
fn name_of_a_group_is_an_error_that_shows_the_alternatives() {
    let error = |name| ports("staging", &query(name), &[]).expect_err("there is no such service");
    assert!(
        error("cache").ends_with("connect to `cache.shop.staging.internal`, or add `services` to the group")
    );
    assert!(error("api").ends_with("or call `service(\"shop-api\")`"));
    assert_eq!(ports("staging", &ServiceQuery { is_optional: true, ..query("cache") }, &[]), Ok(vec![]));
}

#[test]
fn lost_service_keeps_its_instances_until_the_grace_period_ends() {
    let db = Lookup::Service(query("db"));
    let [web, optional] =
        [query("web"), ServiceQuery { is_optional: true, ..query("db") }].map(Lookup::Service);
    let results = |counts: [usize; 3]| -> LookupResults {
        let found = counts.map(|count| LookupResult::Service(vec![Instance::default(); count]));
        [db.clone(), optional.clone(), web.clone()].into_iter().zip(found).collect()
    };
    let mut losses = Losses::default();
    let mut render = |counts, now| {
        let mut current = results(counts);
        losses.update(&lost(&current), now);
        bridge(&mut current, results([2, 2, 2]), &losses.expired(now));
        (current, losses.next_expiry(now))
    };
    let end = BootTime(0).plus(LOSS_GRACE);
    assert_eq!(render([0, 0, 1], BootTime(0)), (results([2, 0, 1]), Some(end)));
    assert_eq!(render([0, 0, 3], BootTime(9000)), (results([2, 0, 3]), Some(end)));
    assert_eq!(render([0, 0, 3], end), (results([0, 0, 3]), None));
    assert_eq!(render([1, 1, 3], end), (results([1, 1, 3]), None));
    assert_eq!(render([0, 0, 3], end), (results([2, 0, 3]), Some(end.plus(LOSS_GRACE))));
}
