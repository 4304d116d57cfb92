//! Command-line options for Compose files: override files, variables, profiles, project name and bind mounts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use import::compose::{EnvFile, Options};

use super::disk;

/// The file names that `docker compose` looks for, in order of precedence.
const NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

// The Compose flags of all commands that read job files.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Options for docker-compose files")]
pub struct ComposeArgs {
    /// Merge this file over the previous ones, as in `docker compose -f`; can be repeated
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Read variables from this file instead of .env, as in `docker compose --env-file`; can be repeated. For
    /// `-- COMMAND`, set the command's environment
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Also run the services in this profile; can be repeated
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// Project name [default: COMPOSE_PROJECT_NAME, else the name in the file, else the directory name]
    #[arg(long, value_name = "NAME")]
    pub project_name: Option<String>,
    /// The project's directory on the node, for relative bind mounts [default: the directory of the file]
    #[arg(long, value_name = "DIR")]
    pub project_directory: Option<PathBuf>,
    /// Copy small files into the job instead of bind-mounting them, so that the job can run on any node
    #[arg(long)]
    pub embed_files: bool,
    /// Let the services run on different nodes, where they share no volumes or Docker networks
    #[arg(long)]
    pub spread: bool,
    /// Read the file as `docker stack deploy` does, and give the stack this name
    #[arg(long, value_name = "NAME", conflicts_with_all = ["project_name", "spread"])]
    pub stack: Option<String>,
    /// Turn the Traefik labels of containers into routes of minijob's ingress
    #[arg(long, conflicts_with = "traefik_consul")]
    pub traefik_routes: bool,
    /// Publish the ports that Traefik labels name, and register them for Traefik's Consul provider
    #[arg(long)]
    pub traefik_consul: bool,
    /// Whether images are built before the job runs.
    #[arg(skip)]
    pub builds: bool,
    /// Whether the command chooses the job's node itself.
    #[arg(skip)]
    pub has_node: bool,
}

impl ComposeArgs {
    /// Returns the files to read and the override files to merge over them. Without positional paths, the
    /// first `-f` file is the base file.
    ///
    /// # Errors
    /// Returns a message if `-f` is combined with more than one positional path.
    pub(super) fn split_overrides<'p>(
        &'p self,
        paths: &'p [PathBuf],
    ) -> Result<(&'p [PathBuf], &'p [PathBuf]), String> {
        match (paths, self.files.split_first()) {
            ([], Some((_, overrides))) => Ok((&self.files[..1], overrides)),
            ([_, _, ..], Some(_)) => Err(format!(
                "`-f` needs a single base file, but {} were given: pass each file with `-f`",
                paths.len()
            )),
            _ => Ok((paths, &self.files)),
        }
    }

    /// Builds the converter's options. Override files are resolved relative to the working directory.
    ///
    /// # Errors
    /// Returns the name of an environment file that cannot be read, and the reason.
    pub(super) fn to_options(
        &self,
        overrides: &[PathBuf],
        has_node: bool,
    ) -> Result<Options, (String, String)> {
        let environment: BTreeMap<String, String> = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect();
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        Ok(Options {
            env_files: self.read_env_files(&environment)?,
            environment,
            overrides: overrides.iter().map(|path| absolute(path)).collect(),
            skip_default_override: !self.files.is_empty(),
            profiles: self.profile.clone(),
            project: self.project_name.clone(),
            stack: self.stack.clone(),
            lacks_ingress: false,
            traefik_routes: self.traefik_routes,
            spread: self.spread,
            embed_files: self.embed_files,
            project_directory: self.project_directory.as_deref().map(absolute),
            traefik_consul: self.traefik_consul,
            builds: self.builds,
            hostname: (!has_node && !self.has_node).then(crate::host::host_name),
        })
    }

    /// Reads the files that replace `.env`. They may be pipes, as in `--env-file <(sops -d prod.env)`.
    fn read_env_files(
        &self,
        environment: &BTreeMap<String, String>,
    ) -> Result<Vec<EnvFile>, (String, String)> {
        let listed = environment.get("COMPOSE_ENV_FILES").filter(|_| self.env_file.is_empty());
        let listed = listed.iter().flat_map(|names| names.split(',')).filter(|name| !name.is_empty());
        let read = |path: &Path| {
            let name = path.display().to_string();
            match disk::read_text(path) {
                Ok(text) => Ok(EnvFile { name, text }),
                Err(reason) => Err((name, reason)),
            }
        };
        self.env_file.iter().map(PathBuf::as_path).chain(listed.map(Path::new)).map(read).collect()
    }
}

/// Returns the Compose file of a directory, if there is one.
pub(super) fn find_project_file(dir: &Path) -> Option<PathBuf> {
    NAMES.iter().map(|name| dir.join(name)).find(|path| path.is_file())
}

/// Returns whether a file is the override file of a Compose project in the same directory.
pub(super) fn is_override_file(file: &Path) -> bool {
    let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let base = name.replacen(".override.", ".", 1);
    base != name && NAMES.contains(&base.as_str()) && file.parent().and_then(find_project_file).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_file_is_the_base_file() {
        let paths = |names: &[&str]| names.iter().map(PathBuf::from).collect::<Vec<_>>();
        let compose = ComposeArgs { files: paths(&["a.yml", "b.yml"]), ..ComposeArgs::default() };
        let split = |given: &[&str]| {
            let given = paths(given);
            compose.split_overrides(&given).map(|(read, overrides)| (read.to_vec(), overrides.to_vec()))
        };
        assert_eq!(split(&[]), Ok((paths(&["a.yml"]), paths(&["b.yml"]))));
        assert_eq!(split(&["x.yml"]), Ok((paths(&["x.yml"]), paths(&["a.yml", "b.yml"]))));
        assert!(split(&["x.yml", "y.yml"]).is_err());
    }
}
