//! Resolves an image tag to a digest without pulling the image.

use bollard::Docker;
use bollard::auth::DockerCredentials;
use bollard::models::ImageInspect;
use proto::model::ImageName;

use super::{ImageError, Images, Wanted, credentials};

/// Returns what its registry calls an image that an engine has; none: it was made here or loaded, or has another name there.
pub fn of_registry(found: &ImageInspect, name: &ImageName) -> Option<String> {
    let mut digests = found.repo_digests.iter().flatten().filter_map(|digest| digest.split_once('@'));
    digests.find(|(repository, _)| *repository == name.familiar()).map(|(_, digest)| digest.to_owned())
}

impl Images {
    /// Asks the registry of an image what it calls exactly this one now, `sha256:...`.
    ///
    /// # Errors
    /// Why nobody can say. Of an image that was made here or loaded no registry is asked: what it has by that name is another one.
    pub async fn digest(&self, client: &Docker, wanted: &Wanted) -> Result<String, ImageError> {
        let name = &wanted.name;
        if let Ok(found) = client.inspect_image(&name.to_string()).await
            && of_registry(&found, name).is_none()
        {
            return Err(ImageError::Final("it was made here, not pulled".into()));
        }
        let (who, trouble) = self.who(wanted).await;
        let answer = client.inspect_registry_image(&name.to_string(), who).await;
        let answer = answer.map_err(|error| match (ImageError::from(error), trouble) {
            (ImageError::Final(words), Some(trouble)) => ImageError::Final(format!("{words} ({trouble})")),
            (refusal, _) => refusal,
        })?;
        answer.descriptor.digest.ok_or_else(|| ImageError::Final("its registry has no digest of it".into()))
    }

    /// Returns who asks the registry of an image, and what went wrong on the way to that.
    pub(super) async fn who(&self, wanted: &Wanted) -> (Option<DockerCredentials>, Option<String>) {
        let registry = &wanted.name.registry;
        match &wanted.auth {
            Some(auth) => (Some(credentials::of_job(auth, registry)), None),
            None => credentials::find(registry, self.0.config.auth_file.as_deref()).await,
        }
    }
}
