//! Shows and changes the cluster settings.

use std::collections::BTreeMap;

use proto::api::cluster::{GetSetting, ListSettings, NewValue, SetSettings};
use proto::error::Error;
use proto::ids::Revision;
use proto::names::{did_you_mean, nearest};
use proto::time::millis;
use proto::units::parse_duration;
use proto::view::{SettingList, SettingView, WriteResult};
use server_core::state::{Kind, Setting, SettingChange, SettingRange, SettingValue, Settings, Strategy};

use super::{Call, Handler};

const DEFAULT: &str = "default";
const LIST_HINT: &str = "run `minijob operator settings` to list all settings";

impl Handler for ListSettings {
    async fn handle(self, Call { cluster, .. }: Call<'_>) -> Result<SettingList, Error> {
        let state = cluster.snapshot();
        Ok(all(&state.settings, state.revision))
    }
}

impl Handler for GetSetting {
    async fn handle(self, Call { cluster, .. }: Call<'_>) -> Result<SettingView, Error> {
        Ok(view(find_setting(&self.name)?, &cluster.snapshot().settings))
    }
}

/// Changes settings, given as human-readable values by name. `default` resets a setting. Other
/// settings are not written, so concurrent changes to them are preserved.
///
/// # Errors
/// `invalid` with the allowed values.
impl Handler for SetSettings {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        call.write(Kind::SetSettings(parse_changes(self.settings)?)).await
    }
}

pub(crate) fn all(settings: &Settings, revision: Revision) -> SettingList {
    let items = Setting::ALL.into_iter().map(|setting| view(setting, settings)).collect();
    SettingList { items, next: None, revision, warnings: Vec::new() }
}

fn view(setting: Setting, settings: &Settings) -> SettingView {
    let value = setting.get(settings);
    SettingView {
        name: setting.name().to_owned(),
        value: value.to_string(),
        value_ms: if let SettingValue::Time(time) = value { Some(millis(time)) } else { None },
        default: setting.get(&Settings::default()).to_string(),
        allowed: setting.rule(),
        about: setting.description().to_owned(),
    }
}

fn find_setting(name: &str) -> Result<Setting, Error> {
    Setting::from_name(name).ok_or_else(|| {
        let shown: String = name.chars().take(100).collect();
        let error = Error::not_found(format!("unknown setting `{}`", shown.escape_debug()));
        let near = nearest(name, Setting::ALL.into_iter().map(Setting::name));
        error.hint(near.map_or_else(|| LIST_HINT.to_owned(), did_you_mean))
    })
}

fn parse_changes(settings: BTreeMap<String, NewValue>) -> Result<Vec<SettingChange>, Error> {
    if settings.is_empty() {
        return Err(Error::invalid("no setting was specified").hint(LIST_HINT));
    }
    let mut changes = Vec::new();
    for (name, value) in settings {
        let setting = find_setting(&name)?;
        changes.push(SettingChange { setting, value: parse_value(setting, &String::from(value))? });
    }
    Ok(changes)
}

/// Parses a human-readable value. Its range is checked later, when the command is applied to the state.
fn parse_value(setting: Setting, text: &str) -> Result<SettingValue, Error> {
    if text == DEFAULT {
        return Ok(setting.get(&Settings::default()));
    }
    let shown: String = text.chars().take(100).flat_map(char::escape_debug).collect();
    let problem = |text_is: &str| format!("`{shown}` is {text_is}");
    let parsed = match setting.allowed() {
        SettingRange::Time(..) => parse_duration(text).map(SettingValue::Time).map_err(|bad| bad.to_string()),
        SettingRange::Count(..) => text.parse().map(SettingValue::Count).map_err(|_| problem("not a number")),
        SettingRange::Switch => {
            text.parse().map(SettingValue::Switch).map_err(|_| problem("neither true nor false"))
        }
        SettingRange::Strategy => {
            let strategy = Strategy::ALL.into_iter().find(|it| it.name() == text);
            strategy.map(SettingValue::Strategy).ok_or_else(|| problem("unknown"))
        }
        SettingRange::Url => SettingValue::parse_url(text).map_err(str::to_owned),
        SettingRange::Network => {
            let network = text.parse().map(SettingValue::Network);
            network.map_err(|_| problem("not an IPv4 network such as 10.77.0.0/16"))
        }
    };
    parsed.map_err(|reason| {
        let message = format!("{}: {reason}", setting.name());
        Error::invalid(message).hint(format!("expected {}, or `{DEFAULT}`", setting.rule()))
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proto::error::Kind as ErrorKind;

    use super::*;

    fn pairs(all: &[(&str, &str)]) -> BTreeMap<String, NewValue> {
        all.iter().map(|(name, value)| ((*name).to_owned(), NewValue::Text((*value).to_owned()))).collect()
    }

    fn refusal(all: &[(&str, &str)]) -> (ErrorKind, String, String) {
        let error = parse_changes(pairs(all)).expect_err("refused");
        (error.kind, error.message, error.hint)
    }

    #[test]
    fn parses_values_and_default() {
        let result = [
            ("node_timeout", "1500ms"),
            ("job_history_limit", "3"),
            ("preemption", "true"),
            ("heartbeat", "default"),
        ];
        let read = parse_changes(pairs(&result)).expect("read");
        let values: Vec<SettingValue> = read.iter().map(|change| change.value.clone()).collect();
        let expected = [
            SettingValue::Time(Settings::default().heartbeat),
            SettingValue::Count(3),
            SettingValue::Time(Duration::from_millis(1500)),
            SettingValue::Switch(true),
        ];
        assert_eq!(values, expected);
    }

    #[test]
    fn invalid_input_error_states_expected_values() {
        let (kind, message, hint) = refusal(&[("node_timeot", "1s")]);
        assert_eq!((kind, message.as_str()), (ErrorKind::NotFound, "unknown setting `node_timeot`"));
        assert_eq!(hint, "did you mean `node_timeout`?");
        assert_eq!(refusal(&[("colour", "1s")]).2, LIST_HINT);
        let (kind, message, hint) = refusal(&[("node_timeout", "10")]);
        assert_eq!(kind, ErrorKind::Invalid);
        assert!(message.starts_with("node_timeout: `10` has no unit"), "{message}");
        assert_eq!(hint, "expected 1s to 10m, and at least 3 heartbeats, or `default`");
        assert_eq!(refusal(&[("job_history_limit", "-1")]).1, "job_history_limit: `-1` is not a number");
        assert_eq!(refusal(&[("preemption", "yes")]).1, "preemption: `yes` is neither true nor false");
        assert_eq!(refusal(&[("placement", "binpack")]).2, "expected spread or pack, or `default`");
        assert!(refusal(&[("public_url", "http://a/ui")]).1.contains("cannot have a path"));
        assert!(refusal(&[("service_range", "fd00::/64")]).1.contains("is not an IPv4 network"));
        assert_eq!(refusal(&[]).2, LIST_HINT);
    }
}
