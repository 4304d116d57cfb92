//! Runs the user's own `docker`, so that a build has the user's builder, cache and registry logins.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::Stdio;

use images::SavedImage;
use proto::error::{Error, io_message};
use proto::ids::random_u64;
use proto::images::docker_architecture;
use proto::model::Build;
use tokio::process::Command;

use crate::config::docker_socket::DockerSocket;
use crate::output::Stderr;

const SHOWN_LINES: usize = 20;

/// Builds an image, and saves it to a temporary file. Docker keeps it as `minijob-build/NAME`.
pub(super) async fn build(
    socket: &DockerSocket,
    build: &Build,
    platform: &str,
    name: &str,
    stderr: Stderr,
) -> Result<SavedImage, Error> {
    // Two CI jobs can build on one daemon at the same time, and each must save its own result.
    let latest = format!("minijob-build/{name}");
    let unique = format!("{latest}:{:016x}", random_u64());

    let mut command = build_command(socket, build).map_err(local_error)?;
    command.args(["--platform", platform, "--tag", &latest, "--tag", &unique, "--", &build.context]);
    if stderr.is_json() {
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
    } else {
        command.stdout(io::stderr());
    }
    run(&mut command, &format!("the build of {}", build.context)).await?;

    let saved = save(socket, &unique).await;
    // A tag that stays only takes disk space.
    socket.command().args(["rmi", &unique]).output().await.ok();

    let image = saved?;
    let expected = docker_architecture(platform);
    // The upload reports an unreadable layer, unless the cluster already has it.
    let foreign = image.foreign_architecture(expected).unwrap_or_default();

    let built_for = foreign.unwrap_or(&image.config.architecture);
    if built_for != expected {
        return Err(Error::refused(format!(
            "Docker has built {} for {built_for}, but the nodes need {platform}",
            build.context
        ))
        .hint(
            "use a base image and programs for that platform, and install Docker's buildx plugin; nothing was submitted",
        ));
    }
    Ok(image)
}

fn build_command(socket: &DockerSocket, build: &Build) -> io::Result<Command> {
    let mut command = socket.command();
    command.arg("build").args(&build.options);
    command.args(build.args.iter().map(|(name, value)| format!("--build-arg={name}={value}")));
    command.args(build.target.iter().map(|target| format!("--target={target}")));

    if let Some(text) = &build.dockerfile_inline {
        let file = tempfile::tempfile()?;
        std::os::unix::fs::FileExt::write_all_at(&file, text.as_bytes(), 0)?;
        command.arg("--file=-").stdin(file);
    } else if let Some(dockerfile) = &build.dockerfile {
        let dir = if Build::is_remote(&build.context) { "" } else { &build.context };
        command.arg("--file").arg(Path::new(dir).join(dockerfile));
    }
    Ok(command)
}

async fn save(socket: &DockerSocket, tag: &str) -> Result<SavedImage, Error> {
    let file = scratch_file().map_err(local_error)?;
    let mut command = socket.command();
    command.args(["save", tag]).stdout(file.try_clone().map_err(local_error)?).stderr(Stdio::piped());

    run(&mut command, "`docker save` to a temporary file").await?;
    SavedImage::open(file).map_err(|cause| Error::refused(format!("cannot read the built image: {cause}")))
}

/// Avoids `/tmp`, which is often in memory.
fn scratch_file() -> io::Result<File> {
    let dir = std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into());
    tempfile::tempfile_in(dir).or_else(|_| tempfile::tempfile())
}

async fn run(command: &mut Command, activity: &str) -> Result<(), Error> {
    let cannot_run = |cause: io::Error| {
        Error::refused(format!("cannot run `docker`: {}", io_message(&cause)))
            .hint("`build` needs Docker on this machine")
    };
    let output = command.spawn().map_err(cannot_run)?.wait_with_output().await.map_err(cannot_run)?;
    if output.status.success() {
        return Ok(());
    }

    let text = [output.stdout, output.stderr].concat();
    let mut lines: Vec<String> = String::from_utf8_lossy(&text).lines().map(str::to_owned).collect();
    lines.drain(..lines.len().saturating_sub(SHOWN_LINES));
    Err(Error::refused(format!("{activity} failed")).details(lines).hint("nothing was submitted"))
}

fn local_error(cause: io::Error) -> Error {
    Error::refused(format!("cannot write a temporary file: {}", io_message(&cause)))
        .hint("set TMPDIR to another directory")
}
