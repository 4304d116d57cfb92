//! The alerts of `supervise`: their configuration, and the connection from the supervisor to the alerting loops.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use client::standalone::{Observer, Report};
use import::monexec::Notifications;
use jobspec::alertfile::{Alerting, SecretSource};
use pki::tls::ExternalTls;
use proto::error::Error;
use proto::model::{Job, MonitoredKind, MonitoredResource, MonitoredState};
use proto::time::now;
use server::alerts::secrets::{self, Secrets};
use server::alerts::standalone::{Memory, Standalone};

use super::show::print_notice;
use crate::commands::alert::file::{read, read_secrets};
use crate::files::{Loaded, format_note, template_env};
use crate::output::{Stderr, count};

/// The default wait for the last notifications.
const DEFAULT_WAIT: Duration = Duration::from_secs(5);
/// `docker stop` sends SIGKILL this long after the stop signal.
const DOCKER_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The default wait ends this long after a stop signal, but lasts at least `MIN_WAIT`.
const STOP_DEADLINE: Duration = Duration::from_secs(8);
const MIN_WAIT: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, clap::Args)]
#[group(id = "alert-options")]
pub struct Args {
    /// Send notifications as this alert file specifies
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub alerts: Option<PathBuf>,
    /// How long to wait at exit for the last notifications [default: 5s, or less to fit into `docker stop`]
    #[arg(long, value_name = "DURATION", value_parser = proto::units::parse_duration)]
    pub alerts_timeout: Option<Duration>,
}

/// The channels and rules, and the values of their secrets.
pub(super) type Config = (Alerting, Secrets);

impl Args {
    /// Reads the alert file, or else converts the sections of the monexec files. Prints the settings that cannot work.
    pub(super) fn load(&self, loaded: &Loaded, stderr: Stderr) -> Result<Config, Error> {
        let notice = |text: &str| print_notice(stderr, text);
        let (file, values) = match &self.alerts {
            None => from_monexec(loaded, notice)?,
            Some(path) => {
                let has_sections = |sections: &Notifications| sections.channels().next().is_some();
                let replaced = loaded.notifications.iter().filter(|it| it.1.as_ref().is_ok_and(has_sections));
                for (name, _) in replaced {
                    notice(&format!("{name}: --alerts replaces its `telegram`, `email` and `http` sections"));
                }
                let (_, file) = read(path, Some(template_env))?;
                if let Some(secret) =
                    file.secrets().iter().find(|it| matches!(it.from, SecretSource::Cluster(_)))
                {
                    let message =
                        format!("`{}` refers to a cluster secret, but `supervise` has none", secret.name);
                    let hint = "replace `_secret` with `_file` or `_env`";
                    return Err(Error::invalid(message).hint(hint));
                }
                if file.channels.is_empty() {
                    notice(&format!("{} has no channels, so no notifications are sent", path.display()));
                }
                let values = read_secrets(&file, path)?;
                (file, values)
            }
        };
        values.iter().try_for_each(|(name, value)| secrets::check(name, value))?;
        for (name, _) in
            file.channels.iter().filter(|it| it.1.needs_system_cas() && !ExternalTls::has_system_cas())
        {
            notice(&format!(
                "warning: channel {name} cannot use TLS, because this host has no CA certificates; install the \
                 package ca-certificates"
            ));
        }
        if self.alerts_timeout.is_some() && self.alerts.is_none() && file.channels.is_empty() {
            let message = "`--alerts-timeout` has no effect, because no alert channel is defined";
            return Err(Error::invalid(message).hint("define channels with `--alerts FILE`"));
        }
        for job in
            loaded.jobs.iter().filter(|job| file.channels.is_empty() && !job.alerts.channels.is_empty())
        {
            notice(&format!("{}: `alerts` is ignored; define its channels with --alerts FILE", job.key.name));
        }
        Ok((file, values))
    }
}

fn from_monexec(loaded: &Loaded, notice: impl Fn(&str)) -> Result<Config, Error> {
    let mut files = Vec::new();
    for (name, sections) in &loaded.notifications {
        let sections = sections.as_ref().map_err(Clone::clone)?;
        sections.notes.iter().for_each(|note| notice(&format_note(name, note)));
        files.push(sections);
    }
    let (all, file) = Notifications::for_supervisor(&files, template_env)?;
    for channel in all.channels().filter(|channel| all.tasks.iter().all(|(other, _)| other != channel)) {
        notice(&format!("channel {channel} sends nothing, because its section lists no `services`"));
    }
    let has_task = |job: &Job, name: &str| job.groups.values().any(|group| group.tasks.contains_key(name));
    for (channel, task) in all.tasks.iter().filter(|it| !loaded.jobs.iter().any(|job| has_task(job, &it.1))) {
        notice(&format!("channel {channel} cannot report `{task}`, because no service has that label"));
    }
    Ok((file, all.secrets))
}

/// Returns how long to wait for the last notifications, given the time since the stop signal.
fn default_wait(since_stop: Option<Duration>) -> Duration {
    // A process that outlives Docker's default timeout has been given a longer one.
    let since_stop = since_stop.filter(|time| *time < DOCKER_STOP_TIMEOUT);
    since_stop.map_or(DEFAULT_WAIT, |time| STOP_DEADLINE.saturating_sub(time).clamp(MIN_WAIT, DEFAULT_WAIT))
}

/// The alerting loops. They run only if a channel is configured at the start.
pub(super) struct Alerts {
    running: Option<Standalone>,
    /// The time of the first stop signal.
    pub(super) stopped_at: Arc<OnceLock<Instant>>,
}

impl Alerts {
    pub(super) async fn start((file, secrets): Config) -> Self {
        let running = match file.channels.is_empty() {
            true => None,
            false => Some(Standalone::start(&crate::host::host_name(), file, secrets).await),
        };
        Self { running, stopped_at: Arc::default() }
    }

    pub(super) fn memory(&self) -> Option<Arc<Memory>> {
        self.running.as_ref().map(|running| running.memory.clone())
    }

    pub(super) fn observer(&self) -> Observer {
        let Some(memory) = self.memory() else { return Arc::new(|_| {}) };
        Arc::new(move |report| {
            memory.update(|state, changes| match report {
                Report::Jobs(jobs) => state.record_jobs(jobs, changes),
                Report::Conditions(conditions) => state.record_conditions(conditions, changes),
                Report::Alloc(spec, status) => {
                    state.record_alloc((spec.job_key(), &spec.group_name, spec.index), status, changes);
                }
            });
        })
    }

    /// Delivers the last notifications, for at most `limit`. `failure` is an error that ends the supervisor itself.
    pub(super) async fn finish(self, failure: Option<&Error>, limit: Option<Duration>, stderr: Stderr) {
        if let Some(failure) = failure {
            let name = "supervise".to_owned();
            let message = failure.message.clone();
            let down =
                MonitoredResource::new(MonitoredKind::Agent, name, MonitoredState::Down, message, now());
            self.observer()(Report::Conditions(&[down]));
        }
        let Some(running) = self.running else { return };
        let limit = limit.unwrap_or_else(|| default_wait(self.stopped_at.get().map(Instant::elapsed)));
        for (channel, left) in running.finish(limit).await {
            let left = count(left, "notification");
            let text = format!("warning: could not deliver {left} to channel {channel} before the exit");
            print_notice(stderr, &text);
        }
    }
}

pub(super) fn reconfigure(memory: Option<&Memory>, (file, secrets): Config, stderr: Stderr) {
    match memory {
        Some(memory) => memory.configure(file, secrets),
        None if file.channels.is_empty() => {}
        None => print_notice(stderr, "warning: the first alert channel takes effect only after a restart"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_wait_fits_into_docker_stop() {
        for (since_stop, wait) in
            [(None, 5000), (Some(1), 5000), (Some(5), 3000), (Some(8), 500), (Some(30), 5000)]
        {
            assert_eq!(default_wait(since_stop.map(Duration::from_secs)).as_millis(), wait, "{since_stop:?}");
        }
    }
}
