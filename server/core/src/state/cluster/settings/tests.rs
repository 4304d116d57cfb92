use proto::error::Kind as ErrorKind;
use proto::units::parse_duration;

use super::*;

fn time(text: &str) -> SettingValue {
    SettingValue::Time(parse_duration(text).expect("a duration"))
}

fn url(text: &str) -> SettingValue {
    SettingValue::Url(text.to_owned())
}

fn change(setting: Setting, value: SettingValue) -> SettingChange {
    SettingChange { setting, value }
}

fn rejection(settings: &Settings, changes: &[SettingChange]) -> (String, String) {
    let rejection = settings.with_changes(changes).expect_err("refused");
    assert_eq!(rejection.kind, ErrorKind::Invalid);
    (rejection.message, rejection.hint)
}

#[test]
fn names_are_unique_and_defaults_are_valid() {
    for setting in Setting::ALL {
        assert_eq!(Setting::from_name(setting.name()), Some(setting));
        let defaults = Settings::default();
        let same = defaults.with_changes(&[change(setting, setting.get(&defaults))]);
        assert_eq!(same, Ok(defaults), "{}", setting.name());
    }
    assert_eq!(Setting::from_name("heartbeats"), None);
}

#[test]
fn range_limits_are_inclusive_and_named_in_errors() {
    let defaults = Settings::default();
    for setting in Setting::ALL {
        let one = Duration::from_millis(1);
        let (ends, beyond) = match setting.allowed() {
            SettingRange::Time(min, max) => {
                ([min, max].map(SettingValue::Time), [min - one, max + one].map(SettingValue::Time))
            }
            SettingRange::Count(min, max) => {
                ([min, max].map(SettingValue::Count), [min - 1, max + 1].map(SettingValue::Count))
            }
            SettingRange::Switch => {
                ([true, false].map(SettingValue::Switch), [0, 1].map(SettingValue::Count))
            }
            SettingRange::Strategy => {
                (Strategy::ALL.map(SettingValue::Strategy), [0, 1].map(SettingValue::Count))
            }
            SettingRange::Url => (["", "https://a.example"].map(url), ["a.example", "http://a/"].map(url)),
            SettingRange::Network => {
                let network = |text: &str| SettingValue::Network(text.parse().unwrap());
                (
                    ["10.16.0.0/12", "192.168.7.16/28"].map(network),
                    ["10.0.0.0/11", "10.0.0.0/29"].map(network),
                )
            }
        };
        for value in ends {
            // Adjust the related setting, so that only the range is tested.
            let with = match setting {
                Setting::Heartbeat => vec![change(Setting::NodeTimeout, time("10m"))],
                Setting::NodeTimeout => vec![change(Setting::Heartbeat, time("100ms"))],
                _ => vec![],
            };
            let all: Vec<_> = with.into_iter().chain([change(setting, value.clone())]).collect();
            let after =
                defaults.with_changes(&all).unwrap_or_else(|rejection| panic!("{value}: {rejection:?}"));
            assert_eq!(setting.get(&after), value);
        }
        for value in beyond {
            let (message, _) = rejection(&defaults, &[change(setting, value.clone())]);
            assert!(message.starts_with(&format!("{} cannot be {value}", setting.name())), "{message}");
            assert!(message.contains(&setting.allowed().to_string()), "{message}");
        }
    }
}

#[test]
fn node_timeout_must_cover_three_heartbeats() {
    let defaults = Settings::default();
    let (message, hint) = rejection(&defaults, &[change(Setting::NodeTimeout, time("1s"))]);
    assert_eq!(
        message,
        "node_timeout (1s) is too short for heartbeat (1s): it must cover at least 3 heartbeats"
    );
    assert_eq!(hint, "set both, for example: heartbeat=333ms node_timeout=1s");
    let (_, hint) = rejection(&defaults, &[change(Setting::Heartbeat, time("2s"))]);
    assert_eq!(hint, "set both, for example: heartbeat=2s node_timeout=6s");
    let both = [change(Setting::Heartbeat, time("333ms")), change(Setting::NodeTimeout, time("1s"))];
    assert!(defaults.with_changes(&both).is_ok());
}

#[test]
fn existing_heartbeat_conflict_does_not_block_other_changes() {
    let tight = Settings { node_timeout: Duration::from_secs(2), ..Settings::default() };
    let after = tight.with_changes(&[change(Setting::JobHistoryLimit, SettingValue::Count(3))]);
    assert_eq!(after, Ok(Settings { job_history_limit: 3, ..tight.clone() }));
    rejection(&tight, &[change(Setting::Heartbeat, time("900ms"))]);
}

#[test]
fn defaults_and_ranges_are_formatted_for_users() {
    let shown: Vec<String> =
        Setting::ALL.iter().map(|setting| setting.get(&Settings::default()).to_string()).collect();
    assert_eq!(
        shown,
        [
            "1s",
            "4s",
            "200",
            "100",
            "1d",
            "10",
            "spread",
            "false",
            "34",
            "1m",
            "10m",
            "30m",
            "3d",
            "none",
            "198.18.0.0/16"
        ]
    );
    let rules: Vec<String> = Setting::ALL.iter().map(|setting| setting.rule()).collect();
    assert_eq!(
        rules,
        [
            "100ms to 1m",
            "1s to 10m, and at least 3 heartbeats",
            "1 to 1000",
            "1 to 5000",
            "1m to 30d",
            "1 to 100",
            "spread or pack",
            "true or false",
            "1 to 100",
            "1s to 1d",
            "1s to 30d",
            "1s to 365d",
            "1m to 365d",
            "http://HOST[:PORT] or https://HOST[:PORT]",
            crate::state::networking::addresses::RANGE_RULE
        ]
    );
}

#[test]
fn public_url_is_stored_in_the_form_of_an_origin() {
    for (text, stored, host) in [
        ("HTTPS://Jobs.Example:443/", "https://jobs.example", Some("jobs.example")),
        ("http://10.0.0.1:443", "http://10.0.0.1:443", Some("10.0.0.1")),
        ("http://[0::1]", "http://[::1]", Some("::1")),
        ("https://[::1]:4650", "https://[::1]:4650", Some("::1")),
        ("none", "", None),
    ] {
        assert_eq!(SettingValue::parse_url(text), Ok(url(stored)));
        assert_eq!(Settings { public_url: stored.to_owned(), ..Settings::default() }.public_host(), host);
    }
    for (text, reason) in [
        ("jobs.example", "must start with"),
        ("javascript://a", "must start with"),
        ("https://a/ui", "a path"),
        ("https://a?b", "a query"),
        ("https://ann:secret@a", "a password"),
        ("https://:1", "host"),
        ("https://a\"><b", "host"),
        ("https://a:65536", "port"),
    ] {
        assert!(SettingValue::parse_url(text).is_err_and(|error| error.contains(reason)), "{text}");
    }
}
