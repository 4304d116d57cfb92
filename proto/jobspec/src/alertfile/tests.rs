use proto::model::{Alert, AlertKind, Severity};
use proto::time::Timestamp;

use super::*;

const FILE: &str = "
channels:
  oncall: {telegram: {token_file: /etc/minijob/bot.token, chats: [123456789, \"@ops\"], thread: 4, users: [7]}}
  mail:   {email: {smtp: smtp.example.com:587, user: bot, password_env: SMTP, from: bot@example.com, to: [ops@example.com]}}
  hook:   {webhook: {url: \"http://10.0.0.9/hooks/{{ job }}\", headers: {X-A: b}, secret_file: hmac, timeout: 5s}}
  am:     {alertmanager: {url: http://127.0.0.1:9093}}
  chat:   {slack: {url_file: slack.url}}
  script: {command: [/usr/local/bin/notify]}
rules:
  - {on: [node_lost, quorum_at_risk], channels: [oncall, mail], severity: critical}
  - {on: [task_failed, crash_loop], namespace: default, channels: [oncall], for: 10s, remind: [1h, 1d]}
  - {on: [started, stopped], job: dummy, channels: [hook]}
quiet_hours: {from: 23h, to: 7h, timezone: UTC, except: critical}
escalate: {after: 15m, to: [mail]}
heartbeat: {url: https://hc.example.com/ping/abc, every: 1m}
templates:
  telegram: \"*{{ label }}* {{ action }}{% if error %} {{ error }}{% endif %}\"
";

fn alert(kind: AlertKind, job: &str) -> Alert {
    let json = format!(
        "{{\"id\":1,\"subject\":\"job default/{job}\",\"kind\":\"{}\",\"severity\":\"info\",\"since\":\"2026-01-01T00:00:00Z\",\"summary\":\"\",\"namespace\":\"default\",\"job\":\"{job}\"}}",
        kind.as_str()
    );
    serde_json::from_str(&json).expect("an alert")
}

fn errors(text: &str) -> String {
    read("a.yml", text).expect_err("invalid file").to_string()
}

#[test]
fn full_file_is_parsed() {
    let file = read("alerts.yml", FILE).expect("valid");
    assert_eq!(file.channels.len(), 6);
    let secrets: Vec<&str> = file.secrets().iter().map(|secret| secret.name.as_str()).collect();
    assert_eq!(secrets, ["chat.url", "hook.secret", "mail.password", "oncall.token"]);
    let Channel::Telegram(telegram) = &file.channels["oncall"] else { panic!("a bot") };
    assert_eq!(telegram.chats, ["123456789", "@ops"]);
    assert_eq!(telegram.api_url, "https://api.telegram.org");
}

#[test]
fn all_matching_rules_apply() {
    let file = read("alerts.yml", FILE).expect("valid");
    let selected = file.select(&alert(AlertKind::CrashLoop, "web")).expect("a rule matches");
    assert_eq!(selected.channels, BTreeSet::from(["oncall".to_owned()]));
    assert_eq!((selected.severity, selected.wait), (Severity::Critical, Duration::from_secs(10)));
    assert_eq!(file.select(&alert(AlertKind::Started, "dummy")).expect("a rule matches").channels.len(), 1);
    assert_eq!(file.select(&alert(AlertKind::Started, "web")), None);
    assert_eq!(file.select(&alert(AlertKind::Unplaceable, "web")), None, "no rule matches");
    let plain = Alerting { rules: Vec::new(), ..file };
    let selected = plain
        .select(&alert(AlertKind::Unplaceable, "web"))
        .expect("without rules, the alert goes to all channels");
    assert_eq!((selected.channels.len(), selected.wait), (6, Duration::from_secs(60)));
    assert_eq!(
        plain.select(&alert(AlertKind::Started, "web")),
        None,
        "start notifications need an explicit rule"
    );
}

#[test]
fn quiet_hours_span_midnight() {
    let file = read("alerts.yml", FILE).expect("valid");
    let quiet = file.quiet_hours.expect("quiet hours are set");
    let until = |at: &str| quiet.until(at.parse().expect("a time")).map(|end: Timestamp| end.to_string());
    assert_eq!(until("2026-03-01T22:59:59Z"), None);
    assert_eq!(until("2026-03-01T23:00:00Z").as_deref(), Some("2026-03-02T07:00:00.000Z"));
    assert_eq!(until("2026-03-02T06:59:00Z").as_deref(), Some("2026-03-02T07:00:00.000Z"));
    assert_eq!(until("2026-03-02T07:00:00Z"), None);
}

#[test]
fn errors_include_hints() {
    let secret = errors("channels: {a: {telegram: {token: x, chats: [1]}}}");
    assert!(secret.contains("unknown key `token`") && secret.contains("token_file"), "{secret}");
    let empty = errors("channels: {a: {telegram: {token_file: x, chats: []}}}");
    assert!(empty.contains("`chats` is empty"), "{empty}");
    let unknown =
        errors("channels: {mail: {command: [/bin/x]}}\nrules: [{on: [node_losst], channels: [mial]}]");
    assert!(
        unknown.contains("did you mean `node_lost`?") && unknown.contains("did you mean `mail`?"),
        "{unknown}"
    );
    let both = errors("channels: {a: {command: [/bin/x], slack: {url: http://x}}}");
    assert!(both.contains("is both `slack` and `command`"), "{both}");
    assert!(errors("channels: {a: {slack: {url: x}}}").contains("a URL such as"));
    assert!(errors("templates: {telegram: \"{{ lable }}\"}").contains("unknown variable `lable`"));
    assert!(errors("quiet_hours: {from: 25h, to: 7h, timezone: Mars/Base}").contains("a time of day"));
}

#[test]
fn adding_channel_preserves_other_settings() {
    let web = serde_json::json!({"slack": {"url": "https://example.com/x"}});
    let text = with_channel(FILE, "new", web.clone()).expect("valid");
    let (before, after) = (read("a", FILE).expect("right"), read("a", &text).expect("still right"));
    assert_eq!(after.channels.len(), before.channels.len() + 1);
    assert_eq!(after.rules.len(), before.rules.len() + 1, "a rule is added for the new channel");
    assert_eq!(
        (after.rules[..before.rules.len()].to_vec(), after.quiet_hours, after.templates),
        (before.rules, before.quiet_hours, before.templates)
    );
    let first = with_channel("", "new", web).expect("valid");
    assert_eq!(first, "channels:\n  new: {\"slack\":{\"url\":\"https://example.com/x\"}}\n");
}

#[test]
fn removing_channel_drops_rules_that_only_used_it() {
    let text = without_channel(FILE, "oncall").expect("valid").expect("the channel exists");
    let file = read("a", &text).expect("still right");
    assert_eq!((file.channels.len(), file.rules.len()), (5, 2), "{text}");
    assert_eq!(without_channel(FILE, "none").expect("valid"), None);
    let text = without_channel(&text, "mail").expect("valid").expect("the channel exists");
    assert_eq!(read("a", &text).expect("still right").escalate, None);
}
