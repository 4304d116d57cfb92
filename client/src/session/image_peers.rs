//! Asks the leader for another node's copy of an image.

use std::time::Duration;

use async_trait::async_trait;
use proto::error::{Error, Kind};
use proto::ids::NodeId;
use proto::images::ImageKey;
use proto::wire::v1::FetchImageRequest;
use tokio::sync::watch;

use super::connection::LinkStatus;
use super::dial::Dialer;
use crate::drivers::docker::images::Peers;

/// The retries outlast an election.
const RETRIES: usize = 3;
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct ImagePeers {
    pub node: NodeId,
    pub dialer: Dialer,
    pub link: watch::Receiver<LinkStatus>,
}

#[async_trait]
impl Peers for ImagePeers {
    async fn fetch(&self, key: &ImageKey, architecture: &str) -> Result<(), Error> {
        let ImageKey { namespace, reference } = key.clone();
        let request = FetchImageRequest {
            node: self.node.0,
            namespace,
            reference,
            architecture: architecture.to_owned(),
        };

        for _ in 0..RETRIES {
            match self.send(request.clone()).await {
                Err(error) if !matches!(error.kind, Kind::NotFound | Kind::Refused) => {
                    tokio::time::sleep(RETRY_DELAY).await
                }
                result => return result,
            }
        }
        self.send(request).await
    }
}

impl ImagePeers {
    async fn send(&self, request: FetchImageRequest) -> Result<(), Error> {
        let leader = self.link.borrow().server.clone();
        let leader = leader.ok_or_else(|| Error::unavailable("the agent is not connected to the leader"))?;
        self.dialer
            .dial(&leader)
            .await?
            .fetch_image(self.dialer.request(request))
            .await
            .map_err(|status| Error::from(&status))?;
        Ok(())
    }
}
