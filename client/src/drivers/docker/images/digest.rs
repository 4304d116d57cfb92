//! Resolves an image tag to a digest without pulling the image.

use bollard::Docker;
use bollard::auth::DockerCredentials;
use bollard::models::ImageInspect;
use proto::model::ImageName;

use super::{ImageError, Images, PullRequest, credentials, inspect_image};

/// Returns the registry digests of a local image. There is none if the image was built or loaded locally, or
/// pulled under another name.
pub fn registry_digests(found: &ImageInspect, name: &ImageName) -> Vec<String> {
    let digests = found.repo_digests.iter().flatten().filter_map(|digest| digest.split_once('@'));
    digests.filter(|(repository, _)| *repository == name.familiar()).map(|(_, it)| it.to_owned()).collect()
}

impl Images {
    /// Queries the registry for the current `sha256:...` digest of an image.
    ///
    /// # Errors
    /// If the registry cannot be queried, or if an image with a bare name such as `app` was built or loaded
    /// locally. Docker Hub's image of that name would be unrelated.
    pub async fn digest(&self, client: &Docker, request: &PullRequest) -> Result<String, ImageError> {
        let name = &request.name;
        if !name.familiar().contains('/')
            && let Ok(found) = inspect_image(client, &name.to_string()).await
            && registry_digests(&found, name).is_empty()
        {
            return Err(ImageError::Rejected("the image was built locally, not pulled".into()));
        }
        let (auth, auth_error) = self.credentials_for(request).await;
        let response = client.inspect_registry_image(&name.to_string(), auth).await;
        let response = response.map_err(|error| match (ImageError::from(error), auth_error) {
            (ImageError::Rejected(text), Some(auth_error)) => {
                ImageError::Rejected(format!("{text} ({auth_error})"))
            }
            (rejection, _) => rejection,
        })?;
        let digest = response.descriptor.digest;
        digest.ok_or_else(|| ImageError::Rejected("the registry returned no digest".into()))
    }

    /// Returns the credentials for an image's registry, and any error encountered while looking for them.
    pub(super) async fn credentials_for(
        &self,
        request: &PullRequest,
    ) -> (Option<DockerCredentials>, Option<String>) {
        let registry = &request.name.registry;
        match &request.auth {
            Some(auth) => (Some(credentials::from_job(auth, registry)), None),
            None => credentials::find(registry, self.0.config.auth_file.as_deref()).await,
        }
    }
}
