//! What other supervisors told people, as a file for `minijob alert apply`.

use std::path::Path;

use import::monexec::{Messages, messages};
use jobspec::yaml::Given;
use proto::error::{Error, Kind};

use super::disk::{self, Disk};
use super::{base_of, shown};
use crate::output::count;

/// Reads who is told by a file of monexec; `job` is what its services are called here.
///
/// # Errors
/// [`Kind::Invalid`] with all that is wrong with the file.
pub fn messages_of(path: &Path, job: &str) -> Result<Messages, Error> {
    let name = shown(path);
    let wrong = |why: String| Error::new(Kind::Invalid, format!("{name}: {why}"));
    let text = disk::text(path).map_err(wrong)?;
    let base = base_of(path);
    let given = Given { base: base.as_deref(), files: Some(&Disk), ..Given::default() };
    messages(&name, &text, &given, job).map_err(|faults| {
        let details = faults.0.iter().map(ToString::to_string).collect();
        wrong(count(faults.0.len(), "error")).details(details)
    })
}
