//! Compares a Swarm stack with the cluster before it is submitted.

use std::collections::BTreeSet;
use std::path::PathBuf;

use import::Note;
use proto::api::ingress::GetIngress;
use proto::api::secrets::ListRegistries;
use proto::error::Error;
use proto::model::{DEFAULT_REGISTRY, ImageName, Job};
use serde_json::Value;

use crate::api_client::Servers;
use crate::files::CheckedFile;

/// Publishes the stack's ports on its own nodes if no ingress node would open them, and notes missing registry logins.
pub(super) async fn adapt_to_cluster(servers: &Servers, file: &mut CheckedFile) -> Result<(), Error> {
    let Ok([job]) = file.result.as_deref() else { return Ok(()) };
    let namespace = job.key.namespace.clone();
    let mut registries = docker_config().map(|config| logged_in_registries(job, &config)).unwrap_or_default();

    if let Some(without_ingress) = file.without_ingress.take()
        && servers.send(&GetIngress { namespace: namespace.clone() }).await?.nodes.is_empty()
    {
        *file = *without_ingress;
    }

    if !registries.is_empty() {
        for login in servers.send(&ListRegistries { namespace }).await? {
            registries.remove(&login.registry);
        }
    }
    for registry in registries {
        let text = format!(
            "your `docker login` for {registry} is not sent to the nodes; if the images are private, run `minijob registry login {registry} -u USER`"
        );
        file.notes.push(Note { is_risk: true, ..Note::new(1, text) });
    }
    Ok(())
}

/// Reads the configuration of the Docker CLI. A user without a readable one has no logins.
fn docker_config() -> Option<Value> {
    let in_home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".docker"));
    let dir = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from).or_else(in_home)?;
    serde_json::from_slice(&std::fs::read(dir.join("config.json")).ok()?).ok()
}

/// Returns the registries of the job's images for which `docker stack deploy --with-registry-auth` would send a login.
fn logged_in_registries(job: &Job, config: &Value) -> BTreeSet<String> {
    let keys = ["auths", "credHelpers"].into_iter().filter_map(|key| config.get(key)?.as_object());
    let hosts =
        keys.flat_map(|logins| logins.keys()).filter_map(|key| key.rsplit("://").next()?.split('/').next());
    let logins: BTreeSet<&str> =
        hosts.map(|host| if host == "index.docker.io" { DEFAULT_REGISTRY } else { host }).collect();

    let tasks = job.groups.values().flat_map(|group| group.tasks.values());
    let images = tasks.filter_map(|task| ImageName::parse(&task.container()?.image).ok());
    let is_official = |image: &ImageName| !image.familiar().contains('/');
    images
        .filter(|image| !is_official(image) && logins.contains(image.registry.as_str()))
        .map(|image| image.registry)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_logins_for_images_that_may_be_private_are_found() {
        let config = serde_json::json!({
            "auths": {"https://index.docker.io/v1/": {}, "ghcr.io": {}},
            "credHelpers": {"registry.example:5000": "pass"},
        });

        for (image, expected) in [
            ("ghcr.io/shop/web", "ghcr.io"),
            ("shop/web", DEFAULT_REGISTRY),
            ("registry.example:5000/web", "registry.example:5000"),
            ("nginx", ""),
            ("quay.io/shop/web", ""),
        ] {
            let jobs =
                jobspec::jobfile::parse("web.yml", &format!("name: web\nimage: {image}")).expect("a job");
            assert_eq!(String::from_iter(logged_in_registries(&jobs[0], &config)), expected, "{image}");
        }
    }
}
