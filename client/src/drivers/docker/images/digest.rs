//! Resolves an image tag to a digest without pulling the image.

use bollard::Docker;
use bollard::auth::DockerCredentials;
use bollard::models::ImageInspect;
use proto::model::ImageName;

use super::{ImageError, Images, PullRequest, credentials};

/// Returns the registry digest of a local image. Returns `None` if the image was built or loaded locally, or
/// pulled under another name.
pub fn registry_digest(found: &ImageInspect, name: &ImageName) -> Option<String> {
    let mut digests = found.repo_digests.iter().flatten().filter_map(|digest| digest.split_once('@'));
    digests.find(|(repository, _)| *repository == name.familiar()).map(|(_, digest)| digest.to_owned())
}

impl Images {
    /// Queries the registry for the current `sha256:...` digest of an image.
    ///
    /// # Errors
    /// If the registry cannot be queried, or if the image was built or loaded locally. A registry image with
    /// the same name would be a different image.
    pub async fn digest(&self, client: &Docker, request: &PullRequest) -> Result<String, ImageError> {
        let name = &request.name;
        if let Ok(found) = client.inspect_image(&name.to_string()).await
            && registry_digest(&found, name).is_none()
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
        response
            .descriptor
            .digest
            .ok_or_else(|| ImageError::Rejected("the registry returned no digest".into()))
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
