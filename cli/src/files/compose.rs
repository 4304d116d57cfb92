//! What is asked of docker-compose files: which of them, which services, on how many nodes.

use std::path::{Path, PathBuf};

use import::compose::Asked;

/// The names under which `docker compose` looks for a project, the first one that there is.
const NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// What the commands that read files take for those of docker-compose.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Options for docker-compose files")]
pub struct Compose {
    /// A file that lies over the one before, as for `docker compose`; may be repeated
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    pub over: Vec<PathBuf>,
    /// Services with this profile run, too; may be repeated
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// The name of the project [default: COMPOSE_PROJECT_NAME, the one in the file, or that of its folder]
    #[arg(long, value_name = "NAME")]
    pub project_name: Option<String>,
    /// Each service has a group of its own, and may go to another node
    #[arg(long)]
    pub spread: bool,
    /// Whether images are built before the job runs
    #[arg(skip)]
    pub builds: bool,
    /// Whether the command itself finds out on which node the job runs
    #[arg(skip)]
    pub has_node: bool,
}

impl Compose {
    /// Returns the files that are read, and those that lie over the only one: without others the first of `-f` is the one below.
    ///
    /// # Errors
    /// That there is more than one for them to lie over.
    pub(super) fn parted<'p>(
        &'p self,
        paths: &'p [PathBuf],
    ) -> Result<(&'p [PathBuf], &'p [PathBuf]), String> {
        match (paths, self.over.split_first()) {
            ([], Some((_, over))) => Ok((&self.over[..1], over)),
            ([_, _, ..], Some(_)) => Err(format!(
                "`-f` lays files over one, and these are {}: name them all with `-f`",
                paths.len()
            )),
            _ => Ok((paths, &self.over)),
        }
    }

    /// Returns what a project is read with. What lies over a file is found from where the command runs.
    pub(super) fn asked(&self, over: &[PathBuf], has_node: bool) -> Asked {
        let texts = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        Asked {
            environment: texts.collect(),
            over: over
                .iter()
                .map(|path| std::path::absolute(path).unwrap_or_else(|_| path.clone()))
                .collect(),
            only_these: !self.over.is_empty(),
            profiles: self.profile.clone(),
            project: self.project_name.clone(),
            spread: self.spread,
            has_node: has_node || self.has_node,
            builds: self.builds,
            machine: nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()),
        }
    }
}

/// Returns the project of a folder, where it has one.
pub(super) fn project(folder: &Path) -> Option<PathBuf> {
    NAMES.iter().map(|name| folder.join(name)).find(|path| path.is_file())
}

/// Returns whether a file lies over another one of its folder, and is nothing by itself.
pub(super) fn lies_over(file: &Path) -> bool {
    let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let below = name.replacen(".override.", ".", 1);
    below != name && NAMES.contains(&below.as_str()) && file.parent().and_then(project).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_file_is_below_the_others() {
        let paths = |names: &[&str]| names.iter().map(PathBuf::from).collect::<Vec<_>>();
        let compose = Compose { over: paths(&["a.yml", "b.yml"]), ..Compose::default() };
        let parted = |given: &[&str]| {
            let given = paths(given);
            compose.parted(&given).map(|(read, over)| (read.to_vec(), over.to_vec()))
        };
        assert_eq!(parted(&[]), Ok((paths(&["a.yml"]), paths(&["b.yml"]))));
        assert_eq!(parted(&["x.yml"]), Ok((paths(&["x.yml"]), paths(&["a.yml", "b.yml"]))));
        assert!(parted(&["x.yml", "y.yml"]).is_err());
    }
}
