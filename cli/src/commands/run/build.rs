//! `run --build`: images are made before the job is submitted that needs them.

use import::compose::Facts;
use import::docker::Local;
use import::image_build::Build;
use proto::error::{Error, Kind};
use proto::model::{ImageName, Job, Pull};

use super::engine::Args;
use super::here;
use crate::api_client::Servers;
use crate::output::{Line, Progress, Tone};

/// Builds what projects say how to build, and gives their jobs these images. Without a registry they are on this machine alone, and so are the jobs then.
///
/// # Errors
/// The first image that cannot be had; nothing is submitted then.
pub(super) async fn build(
    args: &Args,
    local: &Local,
    (jobs, projects): (&mut [Job], &[Facts]),
    servers: &Servers,
    progress: &mut Progress,
) -> Result<(), Error> {
    let builds: Vec<&Build> = projects.iter().flat_map(|project| &project.builds).collect();
    let needs = |job: &Job, build: &Build| job.clone().containers_mut().any(|one| one.image == build.image);
    if args.push.is_none() {
        for job in jobs.iter_mut() {
            if let Some(build) = builds.iter().find(|build| needs(job, build)) {
                let why = format!("where {} is", build.image);
                let node = here::pin(servers, job, &why).await?;
                let text = format!(
                    "{}: stays on {node}, which alone has {}; `--push REGISTRY` lets it run anywhere",
                    job.key, build.image
                );
                progress.text(&text);
            }
        }
    }
    for build in builds {
        let image = made(build, args.push.as_deref(), local, progress).await?;
        for container in jobs.iter_mut().flat_map(Job::containers_mut).filter(|one| one.image == build.image)
        {
            container.image.clone_from(&image);
            if args.push.is_none() {
                // No registry has it: who asks one would be told something misleading.
                container.pull = Pull::Never;
            }
        }
    }
    Ok(())
}

/// Makes one image, and returns the name under which the job's nodes have it.
async fn made(
    build: &Build,
    registry: Option<&str>,
    local: &Local,
    progress: &mut Progress,
) -> Result<String, Error> {
    let name = ImageName::parse(&build.image)
        .map_err(|why| Error::new(Kind::Invalid, format!("`{}` is {why}", build.image)))?;
    // A registry that cannot be one is said before minutes go into building.
    full_name(&name, "0", registry)?;
    progress.text(&format!("{}: building {}", build.service, build.context.display()));
    let live = |text: &str| [Line::new(Tone::Plain, format!("{}: {text}", build.service))];
    let id = local.build(build, |line| progress.live(&build.service, &live(line))).await;
    progress.live(&build.service, &[]);
    let id = id?;
    let full = full_name(&name, &id, registry)?;
    // What docker-compose calls it, too: it finds it there.
    local.tag(&id, &name).await?;
    local.tag(&id, &full).await?;
    let shown = format!("{}:{}", full.familiar(), full.tag.as_deref().unwrap_or_default());
    if registry.is_some() {
        let pushed = local.push(&full, |how_far| progress.live(&build.service, &live(&how_far))).await;
        progress.live(&build.service, &[]);
        pushed?;
    }
    let what = if registry.is_some() { "built and pushed" } else { "built" };
    progress.text(&format!("{}: {what} {shown}", build.service));
    Ok(shown)
}

/// Returns the name of an image that was built. Its tag says what is in it: another content is another version of the job, the same restarts nothing,
/// and an earlier version finds its own again.
fn full_name(name: &ImageName, id: &str, registry: Option<&str>) -> Result<ImageName, Error> {
    let content: String = id.trim_start_matches("sha256:").chars().take(12).collect();
    let tag = match name.tag.as_deref() {
        None | Some("latest") => content,
        Some(tag) => format!("{tag}-{content}"),
    };
    let own = name.familiar();
    let repository = match registry.map(|registry| registry.trim_end_matches('/')) {
        None => own,
        Some(registry) if own.starts_with(&format!("{registry}/")) => own,
        Some(registry) => format!("{registry}/{}", name.repository.trim_start_matches("library/")),
    };
    ImageName::parse(&format!("{repository}:{tag}")).map_err(|why| {
        let error =
            Error::new(Kind::Invalid, format!("the image would be `{repository}:{tag}`, which is {why}"));
        error.hint("`--push` wants a registry as it stands in names of images: `registry.local:5000`")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tag_says_what_is_in_an_image() {
        let id = "sha256:0123456789abcdef0123";
        let full = |name: &str, registry| {
            let name = ImageName::parse(name).expect("a name");
            full_name(&name, id, registry).map(|name| name.to_string()).map_err(|error| error.message)
        };
        let pushed = Some("r.local:5000/");
        assert_eq!(full("shop-web", None).as_deref(), Ok("docker.io/library/shop-web:0123456789ab"));
        assert_eq!(full("shop-web", pushed).as_deref(), Ok("r.local:5000/shop-web:0123456789ab"));
        assert_eq!(
            full("r.local:5000/a/web:1.4", pushed).as_deref(),
            Ok("r.local:5000/a/web:1.4-0123456789ab")
        );
        assert_eq!(full("other.org/a/web", pushed).as_deref(), Ok("r.local:5000/a/web:0123456789ab"));
        assert!(full("web", Some("https://r.local")).is_err());
    }
}
