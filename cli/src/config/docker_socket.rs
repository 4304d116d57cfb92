//! The `--docker-socket` flag of commands that use the local Docker daemon.

use std::path::PathBuf;

use client::drivers::docker::DEFAULT_SOCKET;

use super::values::engine_socket;

/// Where it listens.
#[derive(Debug, Default, clap::Args)]
// Commands have groups of their own.
#[group(skip)]
pub struct DockerSocket {
    /// Where the container engine listens [default: DOCKER_HOST where that is a socket, or /var/run/docker.sock]
    #[arg(long, env = "MINIJOB_DOCKER_SOCKET", value_name = "FILE", value_parser = engine_socket, hide_env_values = true)]
    docker_socket: Option<PathBuf>,
}

impl DockerSocket {
    /// Returns what was given, else what `DOCKER_HOST` says; an engine elsewhere than on this machine is none of this machine.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        let given = self.docker_socket.clone();
        given
            .or_else(|| of_docker(std::env::var("DOCKER_HOST").ok().as_deref()))
            .unwrap_or_else(|| DEFAULT_SOCKET.into())
    }
}

fn of_docker(host: Option<&str>) -> Option<PathBuf> {
    host?.strip_prefix("unix://").and_then(|path| engine_socket(path).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_given_comes_before_what_docker_s_commands_use() {
        let given = DockerSocket { docker_socket: Some("/run/a.sock".into()) };
        assert_eq!(given.path(), PathBuf::from("/run/a.sock"));
        assert_eq!(
            of_docker(Some("unix:///run/user/1000/docker.sock")),
            Some("/run/user/1000/docker.sock".into())
        );
        assert_eq!(of_docker(Some("tcp://10.0.0.7:2376")), None);
        assert_eq!(of_docker(None), None);
    }
}
