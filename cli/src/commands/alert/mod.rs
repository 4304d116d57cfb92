//! `minijob alert`: manages alerts and notification channels.

mod add;
pub(super) mod file;
mod list;

use std::path::PathBuf;
use std::time::Duration;

use proto::api::alerts::{AcknowledgeAlert, ListAlerts, MuteAlerts, TestChannel};
use proto::model::Job;
use proto::names::{did_you_mean, nearest};
use proto::units::{parse_duration, show_duration};

use crate::api_client::{self, Servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Stderr};

const EXAMPLES: &str = "\
Examples:
  minijob alert                   List firing alerts
  minijob alert test oncall       Send a test notification
  minijob alert ack 17            Stop reminders and escalation for alert 17
  minijob alert mute web 2h       Mute a job's notifications for two hours
  minijob alert apply alerts.yml  Set channels, rules and templates from a file

To add a channel:
  minijob alert add telegram --token-file bot.token
  minijob alert add email --smtp smtp.example.com:587 --user bot \\
    --password-file mail.pass --from bot@example.com --to ops@example.com";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Without a subcommand, firing alerts are listed.
    #[command(subcommand)]
    pub command: Option<AlertCommand>,
}

#[derive(Debug, clap::Subcommand)]
pub enum AlertCommand {
    /// Add a notification channel and send a test message
    Add(add::Args),
    /// Send a heartbeat to an external monitor, which alerts you if the whole cluster is down
    Heartbeat {
        /// URL that the leader requests every minute, such as a check of healthchecks.io
        url: String,
    },
    /// Replace the alert configuration with a file
    Apply {
        /// Alert configuration file (see docs/reference/alert-file.md); its secrets are read now and stored encrypted on
        /// the servers
        file: PathBuf,
        /// Only validate the file, without reading its secrets
        #[arg(long)]
        check: bool,
    },
    /// Remove a channel, including from the rules that use it
    #[command(alias = "rm")]
    Remove {
        /// Channel name
        channel: String,
    },
    /// Print the current alert configuration
    Export,
    /// List firing alerts
    List,
    /// List resolved alerts
    History,
    /// Show the delivery status of each channel
    Status,
    /// Send a test notification and wait for delivery
    Test {
        /// Channel name
        channel: String,
    },
    /// Acknowledge alerts to stop reminders and escalation
    Ack {
        /// Alert IDs, such as 17 or #17
        #[arg(value_name = "ID", value_parser = parse_alert_id, required = true)]
        alerts: Vec<u64>,
    },
    /// Mute notifications for a job or a node
    ///
    /// Alerts that are still firing when the mute expires are sent then.
    Mute {
        /// Job, node, or `*` for all
        #[arg(value_name = "JOB or NODE")]
        target: String,
        /// How long to mute
        #[arg(value_name = "TIME", default_value = "2h", value_parser = parse_mute_duration)]
        time: Duration,
    },
    /// Unmute notifications for a job or a node
    Unmute {
        /// Job, node, or `*` for all
        #[arg(value_name = "JOB or NODE")]
        target: String,
    },
}

fn parse_alert_id(text: &str) -> Result<u64, String> {
    let number = text.trim_start_matches('#').parse();
    number.map_err(|_| "expected an alert ID as shown by `minijob alert`".to_owned())
}

fn parse_mute_duration(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).map_err(|error| error.to_string())?;
    if time.is_zero() {
        Err("the duration must not be zero; use `minijob alert unmute` to end a mute".to_owned())
    } else {
        Ok(time)
    }
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    match &args.command {
        None | Some(AlertCommand::List) => list::firing(global),
        Some(AlertCommand::History) => list::history(global),
        Some(AlertCommand::Status) => list::channels(global),
        Some(AlertCommand::Add(args)) => add::main(args, global),
        Some(AlertCommand::Heartbeat { url }) => add::heartbeat(url, global),
        Some(AlertCommand::Apply { file, check }) => file::apply(file, *check, global),
        Some(AlertCommand::Remove { channel }) => file::remove(channel, global),
        Some(AlertCommand::Export) => file::export(global),
        Some(AlertCommand::Test { channel }) => test(channel, global),
        Some(AlertCommand::Ack { alerts }) => {
            alerts.iter().try_fold(Exit::SUCCESS, |_, alert| acknowledge(*alert, global))
        }
        Some(AlertCommand::Mute { target, time }) => mute(target, Some(*time), global),
        Some(AlertCommand::Unmute { target }) => mute(target, None, global),
    }
}

/// Prints the server's alerting warnings, such as a missing channel, and any unknown channels that the jobs
/// refer to. Prints nothing if the alert configuration cannot be fetched.
pub async fn print_warnings(servers: &Servers, jobs: &[Job], stderr: Stderr) {
    let Ok(list) = servers.fetch(&ListAlerts {}).await else { return };
    list.view.warnings.iter().for_each(|warning| stderr.notice(warning));
    let known = || list.view.channels.iter().map(|channel| channel.name.as_str());
    for job in jobs {
        for channel in job.alerts.channels.iter().filter(|name| !known().any(|known| known == name.as_str()))
        {
            let suggestion = nearest(channel, known())
                .map_or_else(String::new, |word| format!("; {}", did_you_mean(word)));
            stderr.notice(&format!("{}: unknown channel `{channel}` in `alerts`{suggestion}", job.key));
        }
    }
}

fn test(channel: &str, global: &Global) -> Result<Exit, Failure> {
    let result = api_client::send(global, &TestChannel { name: channel.to_owned() })?;
    Out::new(global).report(&result, &format!("{channel}: test notification delivered"))
}

fn acknowledge(alert: u64, global: &Global) -> Result<Exit, Failure> {
    let result = api_client::send(global, &AcknowledgeAlert { id: alert })?;
    let summary = match result.changed {
        true => format!(
            "#{alert}: acknowledged; reminders are stopped, and you will be notified when it is resolved"
        ),
        false => format!("#{alert}: nothing changed, already acknowledged"),
    };
    Out::new(global).report(&result, &summary)
}

fn mute(target: &str, time: Option<Duration>, global: &Global) -> Result<Exit, Failure> {
    // Only a job has a namespace, so none is sent unless the user has selected one.
    let (namespace, name) =
        target.split_once('/').unwrap_or((global.namespace().unwrap_or_default(), target));
    let duration = time.filter(|time| !time.is_zero()).map(show_duration);
    let request = MuteAlerts { target: name.to_owned(), namespace: namespace.to_owned(), duration };
    let result = api_client::send(global, &request)?;
    let summary = match (time, result.changed) {
        (Some(time), _) => format!("{target}: muted for {}", show_duration(time)),
        (None, true) => format!("{target}: unmuted"),
        (None, false) => format!("{target}: nothing changed, it was not muted"),
    };
    Out::new(global).report(&result, &summary)
}
