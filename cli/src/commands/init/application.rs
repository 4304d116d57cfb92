//! Writes a job file for the Dockerfile in the current directory.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use jobspec::yaml::Inputs;
use proto::error::{Error, io_message};
use proto::names::suggest_name;

use crate::config::entry::scalar;

const DEFAULT_PORT: u16 = 8080;
const IGNORE_FILE: &str = ".dockerignore";

/// Returns the new files and the next steps.
pub(super) fn write(route: Option<&str>) -> Result<(Vec<PathBuf>, Vec<String>), Error> {
    let dockerfile = fs::read_to_string("Dockerfile").map_err(|cause| {
        Error::invalid(format!("cannot read Dockerfile: {}", io_message(&cause))).hint(
            "run the command in your application's directory, or name a recipe from `minijob init --help`",
        )
    })?;
    let dir = std::env::current_dir().unwrap_or_default();
    let of_route = route.and_then(|route| {
        route.split(['.', '/']).find(|label| !["www", "*", "", "http:", "https:"].contains(label))
    });
    let name = suggest_name(of_route.or(dir.file_name().and_then(|name| name.to_str())).unwrap_or("app"));

    let file = format!("{name}.yml");
    let port = exposed_port(&dockerfile);
    let text = job_file(&name, route, port, arguments(&dockerfile, "VOLUME").next().is_some());
    let inputs = Inputs { base: Some(&dir), ..Inputs::default() };
    if let Err(errors) = jobspec::jobfile::read(&file, &text, &inputs).jobs {
        let first = &errors.0[0];
        return Err(Error::invalid(format!("--route: {}", first.message)).hint(first.hint.clone()));
    }

    let mut paths = vec![create(&file, &text)?];
    if !Path::new(IGNORE_FILE).exists() {
        // `COPY . .` would put secrets into the image, and each commit would change it.
        paths.push(create(IGNORE_FILE, &format!(".git\n.env\n{file}\n"))?);
    }

    let mut steps = Vec::new();
    if route.is_some() && port.is_none() {
        steps.push(format!("# The Dockerfile exposes no port by its number, so check the port in {file}."));
    }
    if Path::new(".env").exists() {
        steps.push(format!("minijob secret import .env    # and list the names under `secrets` in {file}"));
    }
    steps.push(format!("minijob run {file}"));
    Ok((paths, steps))
}

fn job_file(name: &str, route: Option<&str>, exposed: Option<u16>, has_volume: bool) -> String {
    let mut text = format!("name: {name}\nbuild: .\n");
    // Each copy would have data of its own.
    if route.is_some() && !has_volume {
        text += "count: 2\n";
    }

    if let Some(port) = exposed.or(route.map(|_| DEFAULT_PORT)) {
        text += &format!("ports: {{http: {{to: {port}}}}}\nenv: {{PORT: \"{port}\"}}\n");
        text.extend(route.map(|route| format!("routes: [{}]\n", scalar(route))));
        // Many applications answer `/` with an error, or refuse a request without their domain name.
        text += "services: [{checks: [{tcp: true}]}]    # better: {http: /health}, if the application has such a page\n";
    }
    text + "# secrets: [DB_PASSWORD]               # from `minijob secret import .env`\n"
}

/// Returns the first port of the last `EXPOSE`, which usually belongs to the last stage. SSH and TLS are skipped.
fn exposed_port(dockerfile: &str) -> Option<u16> {
    let plain_http = |word: &str| {
        word.trim_end_matches("/tcp").parse().ok().filter(|port| ![22, 443, 8443].contains(port))
    };
    arguments(dockerfile, "EXPOSE").filter_map(|mut words| words.find_map(plain_http)).last()
}

/// Returns the arguments of each use of an instruction.
fn arguments<'d>(
    dockerfile: &'d str,
    instruction: &str,
) -> impl Iterator<Item = std::str::SplitWhitespace<'d>> {
    let lines = dockerfile.lines().map(str::split_whitespace);
    lines.filter_map(move |mut words| words.next()?.eq_ignore_ascii_case(instruction).then_some(words))
}

fn create(name: &str, text: &str) -> Result<PathBuf, Error> {
    let written = File::create_new(name).and_then(|mut file| file.write_all(text.as_bytes()));
    written
        .map(|()| name.into())
        .map_err(|cause| Error::refused(format!("cannot create {name}: {}", io_message(&cause))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_has_the_port_of_the_last_stage_and_one_copy_with_a_volume() {
        let port = exposed_port("FROM a\nEXPOSE 3000\nFROM b\n  expose 22 8000/tcp 9090\nEXPOSE 53/udp\n");
        assert_eq!(port, Some(8000));

        for (route, has_volume, count) in
            [(Some("a.example.com"), false, 2), (Some("a.example.com"), true, 1), (None, false, 1)]
        {
            let inputs = Inputs { base: Some(Path::new("/srv")), ..Inputs::default() };
            let jobs = jobspec::jobfile::read("a.yml", &job_file("a", route, port, has_volume), &inputs)
                .jobs
                .unwrap();
            assert_eq!(jobs[0].groups["a"].count, count);
        }
    }
}
