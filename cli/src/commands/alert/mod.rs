//! `minijob alert`: who is told of what goes wrong, and what they were told.

mod add; // a channel from a few words
mod file; // who is told what
mod list; // what lasts, what is over, the channels

use std::path::PathBuf;
use std::time::Duration;

use proto::model::Job;
use proto::names::{did_you_mean, nearest};
use proto::units::{parse_duration, show_duration};
use proto::wire::v1;

use super::written;
use crate::api_client::{Client, Servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Stderr};
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  minijob alert add telegram --token-file bot.token    asks the bot who wrote to it, and sends a first message
  minijob alert add email --smtp smtp.example.com:587 --user bot --password-file mail.pass --from bot@example.com --to ops@example.com
  minijob alert                                        what is wrong, and who was told
  minijob alert test oncall                            whether messages arrive
  minijob alert ack 17                                 I know: no reminders, and nobody else is told
  minijob alert mute web 2h                            nothing about this job for a time
  minijob alert apply alerts.yml                       channels, rules, quiet hours and templates in one file";

/// What `alert` is asked.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// What to do; none: shows what is wrong and who was told
    #[command(subcommand)]
    pub what: Option<What>,
}

/// What can be done.
#[derive(Debug, clap::Subcommand)]
pub enum What {
    /// Adds a channel to those that there are, and sends a first message by it
    Add(add::Args),
    /// Says by a file who is told what, from now on
    Apply {
        /// The file, in the form of docs/alerts.md; its secrets are read now and kept sealed by the servers
        file: PathBuf,
        /// Only says whether it is right; secrets need not be there
        #[arg(long)]
        check: bool,
    },
    /// Removes a channel, also from the rules that name it
    #[command(alias = "rm")]
    Remove {
        /// The channel
        channel: String,
    },
    /// Prints that file as the servers have it
    Export,
    /// Shows what is wrong, and who was told
    List,
    /// Shows what was wrong and is over
    History,
    /// Shows the channels, and whether they take messages
    Status,
    /// Sends a message by a channel and waits until it was taken
    Test {
        /// The channel
        channel: String,
    },
    /// Says that you know: nobody is reminded, and nobody else is told
    Ack {
        /// The alerts' numbers: `#17` in a message
        #[arg(value_name = "ID", value_parser = number, required = true)]
        alerts: Vec<u64>,
    },
    /// Has nobody told of something for a time; what lasts is told when that is over
    Mute {
        /// A job, a node, or `*` for everything
        #[arg(value_name = "JOB or NODE")]
        target: String,
        /// For how long
        #[arg(value_name = "TIME", default_value = "2h", value_parser = time)]
        time: Duration,
    },
    /// Takes that back
    Unmute {
        /// A job, a node, or `*` for everything
        #[arg(value_name = "JOB or NODE")]
        target: String,
    },
}

fn number(text: &str) -> Result<u64, String> {
    let number = text.trim_start_matches('#').parse();
    number.map_err(|_| "expected the number of an alert, as `minijob alert` shows it".to_owned())
}

fn time(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).map_err(|error| error.to_string())?;
    if time.is_zero() { Err("`minijob alert unmute` ends it".to_owned()) } else { Ok(time) }
}

/// Runs the command.
///
/// # Errors
/// The server's refusal, and what is wrong with a file.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    match &args.what {
        None | Some(What::List) => list::open(global),
        Some(What::History) => list::history(global),
        Some(What::Status) => list::channels(global),
        Some(What::Add(args)) => add::main(args, global),
        Some(What::Apply { file, check }) => file::apply(file, *check, global),
        Some(What::Remove { channel }) => file::remove(channel, global),
        Some(What::Export) => file::export(global),
        Some(What::Test { channel }) => test(channel, global),
        Some(What::Ack { alerts }) => {
            alerts.iter().try_fold(Exit::DONE, |_, alert| acknowledge(*alert, global))
        }
        Some(What::Mute { target, time }) => mute(target, Some(*time), global),
        Some(What::Unmute { target }) => mute(target, None, global),
    }
}

/// Says in capitals, beside the output, that nobody would be told if something failed, and which channels of jobs are none; nothing where all is well, or nobody can say.
pub async fn warn(servers: &Servers, jobs: &[Job], stderr: Stderr) {
    let Ok(list) = file::present(servers).await else { return };
    list.view.warnings.iter().for_each(|warning| stderr.notice(warning));
    let known = || list.view.channels.iter().map(|channel| channel.name.as_str());
    for job in jobs {
        for channel in job.alerts.channels.iter().filter(|name| !known().any(|known| known == name.as_str()))
        {
            let meant = nearest(channel, known())
                .map_or_else(String::new, |word| format!("; {}", did_you_mean(word)));
            stderr.notice(&format!(
                "{}: there is no channel `{channel}` that `alerts` could go by{meant}",
                job.key
            ));
        }
    }
}

fn test(channel: &str, global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    let reply = runtime::small(async { Ok(add::send_test(&Servers::new(global)?, channel).await?) })?;
    written::show(&mut out, &written::understood(&reply)?, None, &format!("{channel}: the message was taken"))
}

fn acknowledge(alert: u64, global: &Global) -> Result<Exit, Failure> {
    let request = v1::AcknowledgeAlertRequest { request_id: written::request_id(), alert };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.acknowledge_alert(request).await }
    };
    let mut out = Out::new(global);
    let reply = runtime::small(async { Ok(Servers::new(global)?.ask(call).await?) })?;
    let answer = written::understood(&reply)?;
    let said = match answer.changed {
        true => format!("#{alert}: nobody is reminded of it any more; its end is told"),
        false => format!("#{alert}: nothing changed, somebody knew already"),
    };
    written::show(&mut out, &answer, None, &said)
}

fn mute(target: &str, time: Option<Duration>, global: &Global) -> Result<Exit, Failure> {
    let (namespace, name) = global.qualify(target);
    let request = v1::MuteAlertsRequest {
        request_id: written::request_id(),
        namespace: namespace.to_owned(),
        target: name.to_owned(),
        for_ms: time.map_or(0, proto::time::millis),
    };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.mute_alerts(request).await }
    };
    let mut out = Out::new(global);
    let reply = runtime::small(async { Ok(Servers::new(global)?.ask(call).await?) })?;
    let answer = written::understood(&reply)?;
    let said = match (time, answer.changed) {
        (Some(time), _) => format!("{target}: nobody is told of it for {}", show_duration(time)),
        (None, true) => format!("{target}: people are told of it again"),
        (None, false) => format!("{target}: nothing changed, it was not muted"),
    };
    written::show(&mut out, &answer, None, &said)
}
