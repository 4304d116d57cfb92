use super::super::testing;
use super::*;
use crate::config;

fn load_text(text: &str, args: &[&str]) -> Result<Config, Error> {
    testing::server(text, args)
}

#[test]
fn an_empty_file_is_all_defaults() {
    let config = load_text("", &[]).expect("valid");
    assert!(config.entries().iter().all(|entry| entry.origin == config::Origin::Default), "{config:?}");
    assert_eq!(config.listen.value.to_string(), "127.0.0.1:4650");
}

#[test]
fn printed_config_round_trips() {
    let text = "name: s1\ndata_dir: /data\nlisten: 10.0.0.1:4650\nadvertise: h:1\n\
                raft: {heartbeat: 100ms, election_timeout: 500ms..1s}\njoin: [a, b:1]\nbootstrap_expect: 3\nkey_file: /k\ntls_cert: /c\ntls_key: /d\nsnapshots: {to: /b, every: 5m, keep: 7}\nlog_level: debug\nlog_json: true\n";
    let config = load_text(text, &[]).expect("valid");
    let again = load_text(&config::render(&config.entries()), &[]).expect("valid");
    assert!(config::changes(&config.entries(), &again.entries()).is_empty(), "{again:?}");
}

#[test]
fn unknown_key_is_reported_with_position_and_suggestion() {
    let error =
        load_text("name: s1\nlistne: 10.0.0.1:4650\nraft: {heartbeet: 1s}\n", &[]).expect_err("wrong");
    let details = error.details.join("\n");
    assert!(
        details.contains(":2:1: unknown key `listne`") && details.contains("did you mean `listen`?"),
        "{details}"
    );
    assert!(
        details.contains("| listne: 10.0.0.1:4650") && details.contains("did you mean `heartbeat`?"),
        "{details}"
    );
}

#[test]
fn empty_and_default_values_are_accepted() {
    load_text("bootstrap_expect: 1\njoin: []\nkey_file:\n", &[])
        .expect("empty and default values are accepted");
}

#[test]
fn unitless_durations_and_inconsistent_timeouts_are_rejected() {
    let error = load_text("raft: {heartbeat: 4}\n", &[]).expect_err("no unit");
    assert!(error.details[0].contains("did you mean `4s`?"), "{error:?}");
    assert!(load_text("raft: {heartbeat: 1s}\n", &[]).is_err());
}

#[test]
fn multiple_servers_or_public_address_require_a_key() {
    let check = |text: &str| load_text(text, &[]).expect("valid").check_network();
    assert_eq!(check("listen: 127.0.0.1:1"), Ok(()));
    for text in
        ["listen: 10.0.0.1:4650", "listen: 0.0.0.0:4650", "join: [a]", "{join: [a], bootstrap_expect: 3}"]
    {
        let error = check(text).expect_err(text);
        assert!(error.hint.contains("`minijob operator key FILE`"), "{text}: {error:?}");
    }
    assert_eq!(check("{listen: 10.0.0.1:4650, key_file: /k, join: [a, b, c], bootstrap_expect: 3}"), Ok(()));
    let wildcard = check("{listen: 0.0.0.0:4650, key_file: /k, join: [a]}").expect_err("no address");
    assert!(wildcard.hint.contains("--advertise"), "{wildcard:?}");
    let no_join = check("{key_file: /k, bootstrap_expect: 3}").expect_err("no servers to join");
    assert!(no_join.hint.contains("--join a,b,c"), "{no_join:?}");
    assert!(
        load_text("bootstrap_expect: 0", &[]).is_err() && load_text("bootstrap_expect: many", &[]).is_err()
    );
}

#[test]
fn operator_certificate_is_never_ignored() {
    for (text, expected) in [
        ("{key_file: /k, tls_cert: /c}", "only one of"),
        ("{key_file: /k, tls_key: /d}", "only one of"),
        ("{tls_cert: /c, tls_key: /d}", "requires a cluster key"),
        ("{key_file: /k, tls_cert: /missing/c, tls_key: /d}", "cannot use /missing/c: No such file"),
    ] {
        let error = load_text(text, &[]).expect("valid").operator_certificate().expect_err(text);
        assert!(error.message.contains(expected), "{error:?}");
    }
}

#[test]
fn a_flag_wins_over_the_file() {
    let config = load_text("listen: 10.0.0.1:4650\n", &["--listen", "127.0.0.1:1"]).expect("valid");
    assert_eq!((config.listen.value.port(), config.listen.origin.to_string().as_str()), (1, "--listen"));
}
