//! The `--docker-socket` flag of commands that use the local Docker daemon.

use std::path::PathBuf;

use proto::model::DEFAULT_DOCKER_SOCKET;

use super::values::parse_docker_socket;

#[derive(Debug, Default, clap::Args)]
// Avoids a name clash with the argument group of the enclosing command.
#[group(skip)]
pub struct DockerSocket {
    /// Path of the Docker socket [default: DOCKER_HOST if it is a Unix socket, else /var/run/docker.sock]
    #[arg(long, env = "MINIJOB_DOCKER_SOCKET", value_name = "FILE", value_parser = parse_docker_socket, hide_env_values = true)]
    docker_socket: Option<PathBuf>,
}

impl DockerSocket {
    /// Returns a `docker` command. Without the flag, it follows the user's Docker context.
    #[must_use]
    pub fn command(&self) -> tokio::process::Command {
        let mut command = tokio::process::Command::new("docker");
        command.args(self.docker_socket.iter().map(|path| format!("--host=unix://{}", path.display())));
        command.stdin(std::process::Stdio::null()).kill_on_drop(true);
        command
    }

    /// Returns the socket path from the flag, from `DOCKER_HOST`, or the default. A `DOCKER_HOST` that is not
    /// a Unix socket is ignored.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        let given = self.docker_socket.clone();
        given
            .or_else(|| socket_from_docker_host(std::env::var("DOCKER_HOST").ok().as_deref()))
            .unwrap_or_else(|| DEFAULT_DOCKER_SOCKET.into())
    }
}

fn socket_from_docker_host(host: Option<&str>) -> Option<PathBuf> {
    host?.strip_prefix("unix://").and_then(|path| parse_docker_socket(path).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_and_docker_host_select_the_socket() {
        let given = DockerSocket { docker_socket: Some("/run/a.sock".into()) };
        assert_eq!(given.path(), PathBuf::from("/run/a.sock"));
        assert_eq!(
            socket_from_docker_host(Some("unix:///run/user/1000/docker.sock")),
            Some("/run/user/1000/docker.sock".into())
        );
        assert_eq!(socket_from_docker_host(Some("tcp://10.0.0.7:2376")), None);
        assert_eq!(socket_from_docker_host(None), None);
    }
}
