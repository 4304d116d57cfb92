//! Parses a job file that a client has sent as text.

use std::collections::BTreeMap;

use jobspec::yaml::Inputs;
use proto::error::Error;
use proto::model::{DEFAULT_NAMESPACE, Job};

use super::Caller;
use super::blocking::run_blocking;
use super::jobs::authorize_job;

#[derive(Debug, Default)]
pub struct JobFile {
    pub text: String,
    /// The name in error messages.
    pub name: Option<String>,
    /// The namespace of all jobs. If it is empty, a job may have its own, and the default is that of the caller.
    pub namespace: String,
    pub variables: BTreeMap<String, String>,
}

impl JobFile {
    /// Returns the validated jobs.
    ///
    /// # Errors
    /// `invalid` with the errors of the file, for a variable that it does not declare, or for a job of another namespace.
    /// `forbidden` if the caller may not submit one of the jobs.
    pub async fn parse(self, caller: &Caller) -> Result<Vec<Job>, Error> {
        let namespace = caller.namespace(&self.namespace)?;
        let jobs = run_blocking(caller, move || self.read(&namespace)).await?;

        jobs.iter().try_for_each(|job| authorize_job(caller, job))?;
        Ok(jobs)
    }

    fn read(&self, namespace: &str) -> Result<Vec<Job>, Error> {
        let inputs = Inputs { namespace: Some(namespace), variables: &self.variables, ..Inputs::default() };
        let parsed = jobspec::jobfile::read(self.name.as_deref().unwrap_or("job file"), &self.text, &inputs);
        let mut jobs = parsed.jobs?;

        if let Some(name) = self.variables.keys().find(|name| !parsed.variables.contains(*name)) {
            let error = Error::invalid(format!("no job declares the variable `{name}`"));
            return Err(error.hint("add it under `variables` in the file, or remove it from the request"));
        }

        for Job { key, .. } in &mut jobs {
            if key.namespace == DEFAULT_NAMESPACE {
                namespace.clone_into(&mut key.namespace);
            } else if !self.namespace.is_empty() && key.namespace != namespace {
                let message = format!(
                    "job `{}` has `namespace: {}`, but the request is for `{namespace}`",
                    key.name, key.namespace
                );
                return Err(
                    Error::invalid(message).hint("remove `namespace` from the file or from the request")
                );
            }
        }

        Ok(jobs)
    }
}
