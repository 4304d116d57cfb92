//! `minijob operator settings`: shows and changes cluster-wide settings.

use std::collections::BTreeMap;

use proto::api::cluster::{GetSetting, ListSettings, NewValue, SetSettings};
use proto::error::Error;
use proto::view::SettingView;

use crate::api_client;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Tone, cells, wrap_after};

const EXAMPLES: &str = "\
Examples:
  minijob operator settings
  minijob operator settings get node_timeout
  minijob operator settings set heartbeat=300ms node_timeout=1s
  minijob operator settings set node_timeout=default

Settings that you do not name are unchanged. Agents pick up a new heartbeat or
node_timeout with their next heartbeat.";

const RANGE_NOTE: &str = "addresses within the new range are kept, and all others are replaced; \
restart the jobs that have cached a replaced address";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Without a subcommand, all settings are listed.
    #[command(subcommand)]
    pub command: Option<SettingsCommand>,
}

#[derive(Debug, clap::Subcommand)]
pub enum SettingsCommand {
    /// Show one setting
    Get {
        /// Setting name
        name: String,
    },
    /// Change one or more settings atomically
    Set {
        /// Settings to change; the value `default` resets a setting
        #[arg(value_name = "NAME=VALUE", required = true, value_parser = parse_assignment)]
        settings: Vec<(String, String)>,
    },
}

/// Parses an assignment such as `node_timeout=10s`.
fn parse_assignment(text: &str) -> Result<(String, String), String> {
    let trimmed = text.split_once('=').map(|(name, value)| (name.trim(), value.trim()));
    match trimmed {
        Some((name, value)) if !name.is_empty() && !value.is_empty() => {
            Ok((name.to_owned(), value.to_owned()))
        }
        _ => Err("expected NAME=VALUE, such as `node_timeout=10s`".to_owned()),
    }
}

pub(super) fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    match &args.command {
        None => list(global),
        Some(SettingsCommand::Get { name }) => get(name, global),
        Some(SettingsCommand::Set { settings }) => set(settings, global),
    }
}

fn list(global: &Global) -> Result<Exit, Failure> {
    api_client::fetch(global, &ListSettings {})?.print(global, |out, settings| {
        let row = |it: &SettingView| cells![Cell::strong(&it.name), value_cell(it), &it.default, &it.about];
        out.table(&["SETTING", "VALUE", "DEFAULT", "DESCRIPTION"], settings.items.iter().map(row))
    })
}

fn get(name: &str, global: &Global) -> Result<Exit, Failure> {
    api_client::fetch(global, &GetSetting { name: name.to_owned() })?.print(global, |out, setting| {
        let value = value_cell(setting).painted(out.paint);
        out.line(&format!("{}  {value}", out.paint.text(Tone::Strong, &setting.name)))?;
        for (key, text) in
            [("default", &setting.default), ("allowed", &setting.allowed), ("description", &setting.about)]
        {
            let line = wrap_after(&format!("{key:<12}"), text, out.width);
            let (label, rest) = line.split_at(12);
            out.line(&format!("{}{rest}", out.paint.text(Tone::Dim, label)))?;
        }
        Ok(())
    })
}

/// Returns a setting's value, highlighted if it differs from the default.
fn value_cell(setting: &SettingView) -> Cell {
    let tone = if setting.value == setting.default { Tone::Plain } else { Tone::Warn };
    Cell::toned(tone, &setting.value)
}

fn set(settings: &[(String, String)], global: &Global) -> Result<Exit, Failure> {
    let mut values = BTreeMap::new();
    for (name, value) in settings {
        if values.insert(name.clone(), NewValue::Text(value.clone())).is_some() {
            let error = Error::invalid(format!("{name} is specified twice"));
            return Err(error.hint("give each setting one value").into());
        }
    }
    let result = api_client::send(global, &SetSettings { settings: values })?;
    let mut lines: Vec<String> =
        settings.iter().map(|(name, value)| change_message(name, value, result.changed)).collect();
    if result.changed && settings.iter().any(|(name, _)| name == "service_range") {
        lines.push(RANGE_NOTE.to_owned());
    }
    Out::new(global).report(&result, &lines.join("\n"))
}

fn change_message(name: &str, value: &str, changed: bool) -> String {
    match (changed, value) {
        (true, "default") => format!("{name}: reset to the default"),
        (true, value) => format!("{name}: set to {value}"),
        (false, "default") => format!("{name}: nothing changed, already at the default"),
        (false, value) => format!("{name}: nothing changed, already {value}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignment_needs_name_and_value() {
        assert_eq!(parse_assignment("node_timeout=10s"), Ok(("node_timeout".into(), "10s".into())));
        assert_eq!(parse_assignment("node_timeout = 10s"), Ok(("node_timeout".into(), "10s".into())));
        for bad in ["node_timeout", "=10s", "node_timeout=", ""] {
            assert!(
                parse_assignment(bad).is_err_and(|reason| reason.contains("`node_timeout=10s`")),
                "{bad}"
            );
        }
    }
}
