//! Moves images between Docker and the node's store, and gets missing ones from other nodes.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bollard::Docker;
use bollard::models::ImageInspect;
use bollard::query_parameters::{
    ExportImageOptions, ImportImageOptions, ListImagesOptions, RemoveImageOptions,
};
use futures::{StreamExt as _, TryStreamExt as _};
use images::{Link, SavedImage, Store, StoredSource};
use parking_lot::Mutex;
use proto::error::{Error, Kind};
use proto::images::{BUILT_PREFIX, Digest, ImageKey};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;

use super::{Images, Progress, inspect_image};

/// Docker reports nothing while it prepares or unpacks an archive.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(900);
const ARCHIVE_PART_BYTES: usize = 256 << 10;
/// Saving an image needs space for Docker's temporary files, the archive and the copy.
const SAVE_SPACE_FACTOR: u64 = 3;

/// The first scrub follows each start, because a power loss can damage files. The node's tasks start before it.
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(120);
const SCRUB_INTERVAL: Duration = Duration::from_hours(6);

/// The directories of the system's containerd, and of the one that Docker starts below its own directory.
const CONTAINERD_ROOTS: [&str; 2] = ["/var/lib/containerd", "containerd/daemon"];
const CONTAINERD_BLOBS: &str = "io.containerd.content.v1.content/blobs/sha256";

/// The other nodes.
#[async_trait]
pub trait Peers: std::fmt::Debug + Send + Sync {
    /// Returns once the image is in this node's store.
    async fn fetch(&self, key: &ImageKey, architecture: &str) -> Result<(), Error>;
}

#[derive(Debug)]
pub(super) struct Copies {
    store: Arc<Store>,
    peers: Mutex<Option<Arc<dyn Peers>>>,
    wanted: Mutex<BTreeMap<ImageKey, Weak<Wanted>>>,
}

/// An image that starts are waiting for.
#[derive(Debug, Default)]
pub struct Wanted {
    pub progress: watch::Sender<Progress>,
    turn: tokio::sync::Mutex<()>,
    saving: tokio::sync::Mutex<()>,
}

impl Copies {
    pub(super) fn new(store: Store) -> Self {
        Self { store: Arc::new(store), peers: Mutex::default(), wanted: Mutex::default() }
    }
}

/// Returns Docker's name for a loaded copy. Only a pull can give an image a digest.
#[must_use]
pub fn copy_tag(key: &ImageKey) -> String {
    let name = key.name().rsplit('/').next().and_then(|name| name.split(':').next()).unwrap_or_default();
    format!(
        "{BUILT_PREFIX}{}/{name}:{:.32}",
        key.namespace,
        images::digest_of(key.reference.as_bytes()).hex()
    )
}

impl Images {
    pub fn set_peers(&self, peers: Arc<dyn Peers>) {
        *self.0.copies.peers.lock() = Some(peers);
    }

    /// Runs blocking work on the store.
    pub async fn in_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let store = self.0.copies.store.clone();
        spawn_blocking(move || work(&store)).await?
    }

    /// Periodically deletes the damaged layers, which the leader then has copied again. Never returns.
    pub async fn scrub_copies(self) {
        tokio::time::sleep(FIRST_SCRUB_DELAY).await;
        loop {
            if let Ok(layers @ 1..) = self.in_store(|store| Ok(store.scrub())).await {
                tracing::warn!(
                    layers,
                    "deleted damaged layers of images; check the disk of the data directory"
                );
            }
            tokio::time::sleep(SCRUB_INTERVAL).await;
        }
    }

    #[must_use]
    pub fn want(&self, key: &ImageKey) -> Arc<Wanted> {
        let mut all = self.0.copies.wanted.lock();
        all.retain(|_, wanted| wanted.strong_count() > 0);
        let wanted = all.get(key).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(key.clone(), Arc::downgrade(&wanted));
        wanted
    }

    pub async fn receive(&self, key: ImageKey, id: Digest, mut link: Link) -> io::Result<()> {
        let wanted = self.want(&key);
        self.in_store(move |store| {
            store.add(&key, &id, &mut link, |now| wanted.progress.send_modify(|shown| *shown = now))
        })
        .await
    }

    /// Gives Docker the image under its [`copy_tag`], from the store or else from another node. The error is `NotFound`
    /// if no node has a copy.
    pub async fn load_copy(&self, client: &Docker, key: &ImageKey, architecture: &str) -> io::Result<()> {
        // A canceled start must not leave an image that is half unpacked, or is not yet private to its namespace.
        let (images, client, key, architecture) =
            (self.clone(), client.clone(), key.clone(), architecture.to_owned());
        tokio::spawn(async move { images.load_and_record(&client, &key, &architecture).await }).await?
    }

    async fn load_and_record(&self, client: &Docker, key: &ImageKey, architecture: &str) -> io::Result<()> {
        let wanted = self.want(key);
        let _turn = wanted.turn.lock().await;
        let tag = copy_tag(key);

        if inspect_image(client, &tag).await.is_err() {
            self.free_space(client).await;
            let copy = self.obtain(key, architecture).await?;

            if let Err(error) = self.load(client, copy.clone(), &tag).await {
                if !spawn_blocking(move || copy.discard_damaged()).await? {
                    return Err(error);
                }
                self.load(client, self.obtain(key, architecture).await?, &tag).await?;
            }
        }

        // An upload of an image that the node already had must not take it from the other namespaces.
        let loaded = inspect_image(client, &tag).await.map_err(io::Error::other)?;
        let names = [loaded.repo_tags, loaded.repo_digests].map(Option::unwrap_or_default).concat();
        let is_new = names.iter().all(|name| name.starts_with(BUILT_PREFIX));
        let id = loaded.id.unwrap_or_default();
        self.0.own_tags.add(id.clone(), Some(tag), proto::time::now()).await;
        self.open_to(&id, &key.namespace, is_new).await;
        Ok(())
    }

    async fn obtain(&self, key: &ImageKey, architecture: &str) -> io::Result<Arc<StoredSource>> {
        let find = |key: ImageKey| self.in_store(move |store| Ok(store.get(&key)));
        let is_usable = |copy: &StoredSource| key.is_built() || copy.image().architecture == architecture;

        if !find(key.clone()).await?.as_ref().is_some_and(is_usable) {
            let peers = self.0.copies.peers.lock().clone();
            let peers = peers.ok_or_else(|| io::Error::other("the agent has no servers"))?;
            peers.fetch(key, architecture).await.map_err(|error| {
                let kind =
                    if error.kind == Kind::NotFound { io::ErrorKind::NotFound } else { io::ErrorKind::Other };
                io::Error::new(kind, error.message)
            })?;
        }

        let copy = find(key.clone()).await?.ok_or(io::ErrorKind::NotFound)?;
        let found = &copy.image().architecture;
        if found != architecture {
            return Err(io::Error::other(format!(
                "it was built for {found}, but this node needs {architecture}"
            )));
        }
        Ok(Arc::new(copy))
    }

    async fn load(&self, client: &Docker, copy: Arc<StoredSource>, tag: &str) -> io::Result<()> {
        // The classic image store does not read the layers that it has. The containerd store refuses such an archive.
        let known = self.known_layers(client, &copy).await?;
        if known > 0 && load_archive(client, copy.clone(), tag.to_owned(), known).await.is_ok() {
            return Ok(());
        }

        let loaded = load_archive(client, copy, tag.to_owned(), 0).await;
        if loaded.is_err() {
            // The containerd store keeps an image that it could not unpack.
            client
                .remove_image(tag, Some(RemoveImageOptions { force: true, ..Default::default() }), None)
                .await
                .ok();
        }
        loaded
    }

    /// Returns the number of lower layers that Docker has from another version of the image.
    async fn known_layers(&self, client: &Docker, copy: &StoredSource) -> io::Result<usize> {
        let mut known = 0;
        for other in self.in_store(|store| Ok(store.list())).await? {
            if other.key.name() == copy.image().key.name()
                && let Ok(loaded) = inspect_image(client, &copy_tag(&other.key)).await
            {
                let layers = loaded.root_fs.and_then(|root| root.layers).unwrap_or_default();
                let shared =
                    layers.iter().zip(copy.layers()).take_while(|(one, other)| **one == other.to_string());
                known = known.max(shared.count());
            }
        }
        Ok(known)
    }

    /// Copies an image from Docker to the store, if the namespace may run it on this node. Otherwise the error is `NotFound`.
    pub async fn save_copy(&self, client: &Docker, key: ImageKey) -> io::Result<()> {
        // Several nodes may ask for the image at once.
        let wanted = self.want(&key);
        let _turn = wanted.saving.lock().await;
        let stored_key = key.clone();
        if self.in_store(move |store| Ok(store.get(&stored_key).is_some())).await? {
            return Ok(());
        }

        let found = find_in_docker(client, &key).await?;
        if !self.is_open_to(found.id.as_deref().unwrap_or_default(), &key.namespace).await {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the namespace has not pulled the image"));
        }

        let mut saved = self.export(client, &found).await?;
        if saved.missing_layers().next().is_some() {
            self.complete_from_other_images(client, &found, &mut saved).await?;
        }

        let id = key.built_id().unwrap_or_else(|| saved.id.clone());
        self.in_store(move |store| store.add(&key, &id, &mut saved, |_| ())).await
    }

    async fn complete_from_other_images(
        &self,
        client: &Docker,
        own: &ImageInspect,
        saved: &mut SavedImage,
    ) -> io::Result<()> {
        for listed in client.list_images(None::<ListImagesOptions>).await.map_err(io::Error::other)? {
            let Ok(other) = inspect_image(client, &listed.id).await else { continue };
            let layers = other.root_fs.clone().and_then(|root| root.layers).unwrap_or_default();
            let is_useful =
                other.id != own.id && saved.missing_layers().any(|layer| layers.contains(&layer.to_string()));
            if is_useful {
                saved.take_missing_layers(self.export(client, &other).await?);
            }
        }
        Ok(())
    }

    async fn export(&self, client: &Docker, image: &ImageInspect) -> io::Result<SavedImage> {
        if let Some(saved) = read_from_containerd(client, image.clone()).await {
            return Ok(saved);
        }

        let needed = image.size.unwrap_or_default().unsigned_abs() * SAVE_SPACE_FACTOR;
        let space = self.space(client).await;
        if space.total > 0 && space.free < needed {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "Docker's disk is too full"));
        }

        let mut file =
            tokio::fs::File::from_std(self.in_store(move |store| store.scratch_file(needed)).await?);
        let mut parts = client
            .clone()
            .with_timeout(ARCHIVE_TIMEOUT)
            .export_image(image.id.as_deref().unwrap_or_default(), None::<ExportImageOptions>)
            .boxed();
        while let Some(part) = parts.next().await {
            file.write_all(&part.map_err(io::Error::other)?).await?;
        }
        file.flush().await?;

        let file = file.into_std().await;
        spawn_blocking(move || SavedImage::open(file)).await?
    }
}

async fn find_in_docker(client: &Docker, key: &ImageKey) -> io::Result<ImageInspect> {
    let original = key.local_id().unwrap_or_else(|| key.reference.clone());
    for name in [copy_tag(key), original] {
        if let Ok(found) = inspect_image(client, &name).await {
            return Ok(found);
        }
    }
    Err(io::Error::new(io::ErrorKind::NotFound, "Docker does not have the image"))
}

/// Returns `None` with the classic image store, or if containerd's files are elsewhere.
async fn read_from_containerd(client: &Docker, image: ImageInspect) -> Option<SavedImage> {
    let docker_root = std::path::PathBuf::from(client.info().await.ok()?.docker_root_dir?);
    let (id, layers) = (Digest::try_from(image.id?).ok()?, image.root_fs?.layers?);

    let read =
        move |root| SavedImage::from_blobs(&docker_root.join(root).join(CONTAINERD_BLOBS), &id, &layers);
    spawn_blocking(move || CONTAINERD_ROOTS.into_iter().find_map(read)).await.ok()?
}

async fn load_archive(
    client: &Docker,
    copy: Arc<StoredSource>,
    tag: String,
    skipped: usize,
) -> io::Result<()> {
    let (sender, parts) = mpsc::channel(2);
    let writer = io::BufWriter::with_capacity(ARCHIVE_PART_BYTES, ChannelWriter(sender));
    // After an error, the archive lacks its manifest, which Docker reports.
    spawn_blocking(move || copy.write_archive(&tag, skipped, writer));

    let client = client.clone().with_timeout(ARCHIVE_TIMEOUT);
    let options = ImportImageOptions { quiet: true, ..Default::default() };
    let events = client.import_image(options, bollard::body_stream(ReceiverStream::new(parts)), None);
    let events: Vec<_> =
        tokio::time::timeout(ARCHIVE_TIMEOUT, events.try_collect()).await?.map_err(|error| {
            io::Error::other(format!("Docker cannot load it: {}", super::ImageError::from(error)))
        })?;

    // The containerd store reports a failure to unpack as ordinary output.
    if let Some(failure) =
        events.into_iter().filter_map(|event| event.stream).find(|line| line.starts_with("Error"))
    {
        return Err(io::Error::other(format!("Docker cannot load it: {}", failure.trim())));
    }
    Ok(())
}

struct ChannelWriter(mpsc::Sender<bytes::Bytes>);

impl io::Write for ChannelWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(bytes.to_vec().into()).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
