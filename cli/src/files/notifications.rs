//! Converts the notification settings of a monexec file to a file for `minijob alert apply`.

use std::path::Path;

use import::monexec::{ConvertedAlerts, convert_alerts};
use jobspec::yaml::Inputs;
use proto::error::{Error, Kind};

use super::disk::{self, Disk};
use super::{base_dir, display_name};
use crate::output::count;

/// Reads the notification settings of a monexec file. `job` is the name of the job that runs its services.
///
/// # Errors
/// [`Kind::Invalid`] if the file is unreadable or invalid. The details list every error.
pub fn load_notifications(path: &Path, job: &str) -> Result<ConvertedAlerts, Error> {
    let name = display_name(path);
    let invalid = |reason: String| Error::new(Kind::Invalid, format!("{name}: {reason}"));
    let text = disk::read_text(path).map_err(invalid)?;
    let base = base_dir(path);
    let given = Inputs { base: base.as_deref(), files: Some(&Disk), ..Inputs::default() };
    convert_alerts(&name, &text, &given, job).map_err(|errors| {
        let details = errors.0.iter().map(ToString::to_string).collect();
        invalid(count(errors.0.len(), "error")).details(details)
    })
}
