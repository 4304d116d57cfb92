//! The options of a conversion.

use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The environment variables of the calling process.
    pub environment: BTreeMap<String, String>,
    /// The files that replace the project's `.env`. Later files take precedence.
    pub env_files: Vec<EnvFile>,
    /// Absolute paths of override files to merge over the first file.
    pub overrides: Vec<PathBuf>,
    /// Whether to skip the default override file, which `docker compose up` merges unless `-f` is given.
    pub skip_default_override: bool,
    pub profiles: Vec<String>,
    /// Overrides the project name in the file.
    pub project: Option<String>,
    /// Reads the file as `docker stack deploy` does, as the stack of this name. It implies `spread`.
    pub stack: Option<String>,
    /// Whether the cluster has no ingress node, so that the ports of a stack must be published on its own nodes.
    pub lacks_ingress: bool,
    /// Whether the Traefik labels of containers become routes. The `deploy.labels` of a stack do so anyway.
    pub traefik_routes: bool,
    /// Whether the services may run on different nodes.
    pub spread: bool,
    /// Whether small files are copied into the job instead of being bind-mounted.
    pub embed_files: bool,
    /// The project's directory on the node, if it differs from the directory of the file.
    pub project_directory: Option<PathBuf>,
    /// Whether services with Traefik labels are published and registered for Traefik's Consul provider.
    pub traefik_consul: bool,
    /// The host to which groups with local paths are pinned. `None` if the caller chooses the node.
    pub hostname: Option<String>,
    /// Whether a service with both `build` and `image` is built. Otherwise its image is pulled.
    pub builds: bool,
}

/// A file with variables for interpolation.
#[derive(Clone, Debug)]
pub struct EnvFile {
    /// The name to show in errors.
    pub name: String,
    pub text: String,
}
