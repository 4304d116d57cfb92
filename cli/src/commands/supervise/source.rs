//! Loads the jobs of `supervise`, at startup and on SIGHUP.

use std::path::PathBuf;

use client_core::standalone::slots::{port_conflicts, slots};
use proto::error::Error;
use proto::ids::JobVersion;
use proto::model::Job;

use super::consul;
use crate::files::{self, Loaded};

/// The source of the jobs: files or a command.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) files: Vec<PathBuf>,
    pub(super) reading: files::ReadOptions,
    pub(super) namespace: Option<String>,
    /// The job from `-- COMMAND`. It is never reloaded.
    pub(super) command: Option<Job>,
    pub(super) alerting: super::alerts::Args,
    pub(super) consul: consul::Args,
    /// The Consul settings that `supervise` started with.
    pub(super) consul_settings: Option<consul::Settings>,
}

impl Source {
    /// Like [`Self::read`], but also fails if the files need other Consul settings than at the start.
    pub(super) fn read_again(&self) -> Result<Loaded, Error> {
        let loaded = self.read()?;
        if self.consul.settings(&loaded)? == self.consul_settings {
            return Ok(loaded);
        }
        let message = "the Consul settings have changed, which requires a restart of `supervise`";
        Err(Error::invalid(message))
    }

    /// Loads the jobs and checks that they can run together on one host.
    pub(super) fn read(&self) -> Result<Loaded, Error> {
        let mut loaded = match &self.command {
            Some(job) => Loaded::from_job(job.clone()),
            None => files::load(&self.files, &self.reading, self.namespace.as_deref())
                .map_err(|error| files::with_command_hint(error, &self.files, "supervise"))
                .map_err(|error| files::with_default_hint(error, "nothing was started"))?,
        };
        if self.consul.consul.is_some() {
            loaded.register_monexec_services();
        }
        for job in &loaded.jobs {
            if job.has_runs() {
                let key = if job.schedule.is_some() { "schedule" } else { "parameters" };
                let message = format!("job {} has `{key}`, but `supervise` cannot start runs", job.key.name);
                let hint = "submit it with `minijob run`; `minijob up` sets up a cluster of one host";
                return Err(Error::invalid(message).hint(hint));
            }
            let mut tasks = job.groups.values().flat_map(|group| group.tasks.values());
            if tasks.clone().filter_map(|task| task.container()).any(|container| container.build.is_some()) {
                let message = format!("job {} has `build`, but `supervise` builds no images", job.key.name);
                return Err(Error::invalid(message)
                    .hint("run `docker build --tag NAME`, and set `image: NAME` instead"));
            }
            if let Some(name) = tasks.find_map(|task| jobspec::template::task_secret_names(task).pop_first())
            {
                let message =
                    format!("job {} uses the secret `{name}`, but `supervise` has no secrets", job.key.name);
                let hint = "use `env_files` with `on_node: true`, or run the job in a cluster";
                return Err(Error::invalid(message).hint(hint));
            }
        }
        let clashes = port_conflicts(&slots(&loaded.jobs, JobVersion(1)));
        if clashes.is_empty() {
            return Ok(loaded);
        }
        let error = Error::invalid("these jobs cannot run together on one host");
        Err(error.details(clashes).hint("give one of them another port, or a dynamic one with `{}`"))
    }
}
