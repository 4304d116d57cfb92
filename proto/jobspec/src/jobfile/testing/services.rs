//! Proptest strategies for random services.

use std::collections::BTreeMap;
use std::net::IpAddr;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::{option, sample};
use proto::model::service::{Address, REGISTRIES, validate};
use proto::model::{Check, CheckRestart, Group, HttpProbe, Initial, OnDown, Probe, Service};

use super::{millis, name, text};

fn probe() -> impl Strategy<Value = Probe> {
    let value = text().prop_map(|text| text.replace(char::is_control, " "));
    let http =
        ("/[!$-;=?-_a-~]{0,20}", "(GET|HEAD|POST)", btree_map("[a-z][a-z-]{0,8}", value, 0..3), text());
    let http = (http, any::<bool>()).prop_map(|((path, method, headers, body), tls)| HttpProbe {
        path,
        method,
        headers,
        body,
        tls,
    });
    let script = ("[a-z/]{1,10}", vec(text(), 0..3));
    prop_oneof![
        http.prop_map(Probe::Http),
        Just(Probe::Tcp),
        "[a-z.]{0,12}".prop_map(Probe::Grpc),
        Just(Probe::Docker),
        millis(1000, 1 << 30).prop_map(Probe::Ttl),
        script.prop_map(|(program, args)| Probe::Script([program].into_iter().chain(args).collect())),
    ]
}

fn check() -> impl Strategy<Value = Check> {
    let counts = (1u32..=1000, 1u32..=1000);
    let initial = sample::select(Initial::WORDS.map(|(_, initial)| initial).to_vec());
    (probe(), millis(1000, 1 << 30), millis(10, 1 << 30), counts, initial).prop_map(
        |(probe, interval, timeout, (success, failures), initial)| Check {
            probe,
            interval,
            timeout,
            success,
            failures,
            initial,
        },
    )
}

fn address() -> impl Strategy<Value = Address> {
    let fixed = any::<IpAddr>().prop_filter("a usable address", |ip| !ip.to_canonical().is_unspecified());
    prop_oneof![Just(Address::Private), Just(Address::Public), fixed.prop_map(Address::At)]
}

fn meta() -> impl Strategy<Value = BTreeMap<String, String>> {
    btree_map("[a-l0-9][a-zA-Z0-9_-]{0,8}", "[ -~é]{0,20}", 0..3)
}

/// Adds random services to a group, and drops those that would be invalid.
pub(super) fn with_services(group: impl Strategy<Value = Group>) -> impl Strategy<Value = Group> {
    let restart = (1u32..=1000, millis(0, 1 << 30)).prop_map(|(limit, grace)| CheckRestart { limit, grace });
    let checks = option::of(vec(check(), 0..3));
    let registration = (vec(text().prop_filter("a tag", |tag| !tag.is_empty()), 0..3), meta(), address());
    let shown = (sample::subsequence(REGISTRIES.to_vec(), 0..=5), any::<bool>());
    let picks = (
        any::<sample::Index>(),
        any::<sample::Index>(),
        option::of(name()),
        checks,
        option::of(restart),
        (registration, shown),
    );
    (group, vec(picks, 0..3)).prop_map(|(mut group, picks)| {
        for (port, task, name, checks, check_restart, (registration, (registries, is_critical))) in picks {
            let (tags, meta, address) = registration;
            let register_in = registries.into_iter().map(str::to_owned).collect();
            let on_down = if is_critical { OnDown::Critical } else { OnDown::Remove };
            let port = group.ports.keys().nth(port.index(group.ports.len() + 1)).cloned();
            let task = group.tasks.keys().nth(task.index(group.tasks.len())).cloned().unwrap_or_default();
            let checks = checks.unwrap_or_else(|| group.default_checks(port.as_deref()));
            let check_restart = check_restart.filter(|_| !checks.is_empty());
            let registration = Service { tags, meta, address, register_in, on_down, ..Service::new(task) };
            group.services.push(Service { name, port, checks, check_restart, ..registration });
            if !validate(&group).is_empty() {
                group.services.pop();
            }
        }
        group
    })
}
