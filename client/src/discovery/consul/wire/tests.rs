use client_core::registry::{Asks, Says};
use serde_json::{Value, json};

use super::*;

const NODE_ID: NodeId = NodeId(7);

fn entry() -> Entry {
    let meta = BTreeMap::from([(NODE.to_owned(), NODE_ID.to_string())]);
    let facts = Facts {
        name: "web".into(),
        tags: vec!["v2".into()],
        meta,
        address: "10.0.0.7".into(),
        port: 8080,
        checks: vec!["GET /".into(), "tcp".into()],
    };
    Entry {
        id: format!("{}1-web-http", prefix(NODE_ID)),
        facts,
        says: vec![Says::Passing, Says::Passing],
        asks: Asks::Agent,
        only_in: Vec::new(),
    }
}

/// Answers as Consul would that has only what it was told.
fn listed(told: &[String]) -> (Value, Value) {
    let (mut services, mut checks) = (json!({}), json!({}));
    for text in told {
        let service: Value = serde_json::from_str(text).unwrap();
        let id = service["ID"].as_str().unwrap();
        services[id] = json!({"ID": id, "Service": service["Name"], "Tags": service["Tags"], "Meta": service["Meta"],
            "Address": service["Address"], "Port": service["Port"], "Weights": {"Passing": 1}});
        for check in service["Checks"].as_array().unwrap() {
            checks[check["CheckID"].as_str().unwrap()] =
                json!({"Name": check["Name"], "Status": check["Status"], "Output": "", "ServiceID": id});
        }
    }
    (services, checks)
}

fn read(services: &Value, checks: &Value) -> BTreeMap<String, Shown> {
    let services = super::services(services.to_string().as_bytes()).unwrap();
    shown(NODE_ID, None, services, checks.to_string().as_bytes()).unwrap()
}

#[test]
fn what_consul_lists_is_what_it_was_told() {
    let entry = entry();
    let told = [own_service(NODE_ID), service(NODE_ID, &entry, &[true, false])];
    let (services, checks) = listed(&told);
    let expected = Shown { facts: entry.facts.clone(), passes: vec![Some(true), Some(false)], is_ours: true };
    assert_eq!(
        read(&services, &checks),
        BTreeMap::from([(entry.id, expected)]),
        "our own sign of life is no service"
    );
}

#[test]
fn a_service_without_the_check_that_ends_it_is_not_as_it_should_be() {
    let entry = entry();
    let (services, mut checks) = listed(&[service(NODE_ID, &entry, &[true, true])]);
    checks.as_object_mut().unwrap().remove(&alias_id(&entry.id)).unwrap();
    assert_ne!(read(&services, &checks)[&entry.id].facts, entry.facts);
}

#[test]
fn what_is_not_ours_is_not_seen() {
    let entry = entry();
    let others = [
        service(NODE_ID, &Entry { id: "web".into(), ..entry.clone() }, &[true, true]),
        service(
            NodeId(8),
            &Entry { facts: Facts { meta: BTreeMap::new(), ..entry.facts.clone() }, ..entry },
            &[true, true],
        ),
    ];
    let (services, checks) = listed(&others);
    assert_eq!(read(&services, &checks), BTreeMap::new());
}

#[test]
fn what_registrator_has_put_in_is_seen_by_who_takes_its_place() {
    let facts =
        |name: &str| Facts { name: name.into(), address: "10.0.0.7".into(), port: 80, ..Facts::default() };
    let adopted = |id: &str| {
        let check = registrator::Check {
            probe: Probe::Tcp("10.0.0.7:80".into()),
            interval: Some("10s".into()),
            timeout: None,
            status: None,
            gone_after: None,
        };
        let entry = Entry {
            id: id.into(),
            facts: facts("web"),
            says: Vec::new(),
            asks: Asks::Registry(Some(Box::new(check))),
            only_in: Vec::new(),
        };
        let Asks::Registry(check) = &entry.asks else { unreachable!() };
        super::adopted(&entry, check.as_deref())
    };
    let told = [adopted("vm7:web:80"), adopted("web"), adopted("vm8:web:80"), own_service(NODE_ID)];
    assert!(told[0].contains(r#""TCP":"10.0.0.7:80""#), "{}", told[0]);
    let mut services = json!({});
    for text in &told {
        let service: Value = serde_json::from_str(text).unwrap();
        services[service["ID"].as_str().unwrap()] = json!({"Service": service["Name"], "Tags": service["Tags"],
            "Meta": service["Meta"], "Address": service["Address"], "Port": service["Port"]});
    }
    let services = super::services(services.to_string().as_bytes()).unwrap();
    let shown = shown(NODE_ID, Some("vm7"), services, b"{}").unwrap();
    let ours = |id: &str| Shown { facts: facts("web"), passes: vec![], is_ours: id == "vm7:web:80" };
    let expected = ["vm7:web:80", "vm8:web:80", "web"].map(|id| (id.to_owned(), ours(id)));
    assert_eq!(shown, BTreeMap::from(expected));
}
