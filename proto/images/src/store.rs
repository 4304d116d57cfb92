//! A node's copies of images. They are outside of Docker, so that `docker image prune` cannot delete the last one.
//!
//! Each namespace has a directory with its blobs, and with a JSON file for each image. Namespaces share no blob, so
//! knowing a digest gives no access to the layer.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flate2::read::MultiGzDecoder;
use parking_lot::RwLock;
use proto::images::{Digest, ImageKey, StoredImage};
use proto::view::ImagePull;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::blob::{self, ImageConfig, Source};

/// The store leaves a tenth of the disk free, up to this many bytes, because volumes may be on the same disk.
const MAX_RESERVE: u64 = 5 << 30;

#[derive(Debug)]
pub struct Store {
    dir: PathBuf,
    /// Held for reading while an image is added, because no entry names its blobs yet.
    removal: RwLock<()>,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    image: StoredImage,
    layers: Vec<Digest>,
}

/// A complete image in the store.
pub struct StoredSource {
    dir: PathBuf,
    entry: Entry,
}

impl Store {
    #[must_use]
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, removal: RwLock::default() }
    }

    /// Durably stores the image whose configuration has the digest `id`. Only missing blobs are read from `source`,
    /// so a repetition continues after the last complete layer.
    ///
    /// # Errors
    /// `StorageFull`, `InvalidData` if a blob does not match its digest, or the error of the source.
    pub fn add(
        &self,
        key: &ImageKey,
        id: &Digest,
        source: &mut impl Source,
        on_progress: impl Fn(ImagePull),
    ) -> io::Result<()> {
        let _guard = self.removal.read();
        let dir = self.dir_of(key);
        create_dir(&dir)?;

        add_blob(&dir, id, source, |_| ())?;
        let config: ImageConfig = serde_json::from_slice(&read_config(&dir, id)?)?;
        let layers = config.layers().to_vec();

        let mut progress = ImagePull { layers: layers.len() as u32, ..ImagePull::default() };
        for layer in &layers {
            add_blob(&dir, layer, source, |bytes| {
                progress.bytes += bytes;
                progress.bytes_done = progress.bytes;
                on_progress(progress);
            })?;
            progress.layers_done += 1;
            on_progress(progress);
        }

        let image = StoredImage { key: key.clone(), id: id.clone(), architecture: config.architecture };
        proto::fs::write_atomic(&self.entry_path(key), &serde_json::to_vec(&Entry { image, layers })?, 0o600)
    }

    #[must_use]
    pub fn get(&self, key: &ImageKey) -> Option<StoredSource> {
        StoredSource::read(&self.entry_path(key))
    }

    /// Returns the images whose blobs all exist.
    #[must_use]
    pub fn list(&self) -> Vec<StoredImage> {
        self.images().map(|source| source.entry.image).collect()
    }

    /// Reads every blob once, and deletes the damaged ones, so that their images no longer count as copies.
    /// Returns the number of deleted blobs.
    pub fn scrub(&self) -> usize {
        let mut seen = BTreeSet::new();
        let mut deleted = 0;
        for source in self.images() {
            let unseen = source.entry.blobs().filter(|blob| seen.insert(source.dir.join(blob.hex())));
            deleted += unseen.filter(|blob| source.discard_if_damaged(blob)).count();
        }
        deleted
    }

    fn images(&self) -> impl Iterator<Item = StoredSource> + use<> {
        children(&self.dir).flat_map(|dir| children(&dir)).filter_map(|path| StoredSource::read(&path))
    }

    /// Removes images, and all blobs that no image needs. Files younger than `min_age` stay, because their upload may
    /// be repeated, or their job may be about to be submitted.
    pub fn remove(&self, keys: &[ImageKey], min_age: Duration) -> io::Result<()> {
        let Some(_guard) = self.removal.try_write() else { return Ok(()) };
        let is_old = |path: &PathBuf| {
            let modified = path.metadata().and_then(|metadata| metadata.modified());
            modified.is_ok_and(|at| at.elapsed().unwrap_or_default() >= min_age)
        };
        keys.iter().map(|key| self.entry_path(key)).filter(is_old).try_for_each(fs::remove_file)?;

        for dir in children(&self.dir) {
            let files: Vec<PathBuf> =
                fs::read_dir(&dir)?.map(|file| Ok(file?.path())).collect::<io::Result<_>>()?;
            let mut needed = BTreeSet::new();
            for path in files.iter().filter(|path| is_entry(path)) {
                // An entry that cannot be read right now must not lose its blobs, so that is an error.
                let Ok(entry) = serde_json::from_slice::<Entry>(&fs::read(path)?) else { continue };
                let blobs: Vec<PathBuf> = entry.blobs().map(|blob| dir.join(blob.hex())).collect();
                if blobs.iter().all(|blob| files.contains(blob)) {
                    needed.extend(blobs.into_iter().chain([path.clone()]));
                }
            }

            files
                .into_iter()
                .filter(|path| !needed.contains(path))
                .filter(is_old)
                .try_for_each(fs::remove_file)?;
            // This fails unless the directory is empty.
            fs::remove_dir(&dir).ok();
        }
        Ok(())
    }

    /// Creates a temporary file, if the store's disk has space for `bytes`.
    pub fn scratch_file(&self, bytes: u64) -> io::Result<File> {
        create_dir(&self.dir)?;
        let file = tempfile::tempfile_in(&self.dir)?;
        check_space(&file, bytes)?;
        Ok(file)
    }

    fn dir_of(&self, key: &ImageKey) -> PathBuf {
        self.dir.join(key.namespace.replace(['/', '.'], "_"))
    }

    fn entry_path(&self, key: &ImageKey) -> PathBuf {
        self.dir_of(key).join(blob::digest_of(key.reference.as_bytes()).hex()).with_extension("json")
    }
}

impl Entry {
    fn blobs(&self) -> impl Iterator<Item = &Digest> {
        self.layers.iter().chain([&self.image.id])
    }
}

impl StoredSource {
    fn read(path: &Path) -> Option<Self> {
        let dir = path.parent().filter(|_| is_entry(path))?.to_owned();
        let entry: Entry = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
        let is_complete = entry.blobs().all(|blob| dir.join(blob.hex()).exists());
        is_complete.then_some(Self { dir, entry })
    }

    #[must_use]
    pub const fn image(&self) -> &StoredImage {
        &self.entry.image
    }

    #[must_use]
    pub fn layers(&self) -> &[Digest] {
        &self.entry.layers
    }

    /// Writes the input for `docker load`, without the first `skipped` layers. `tag` is the only name in it.
    pub fn write_archive(&self, tag: &str, skipped: usize, to: impl Write) -> io::Result<()> {
        let layers: Vec<&str> = self.entry.layers.iter().map(Digest::hex).collect();
        let manifest = serde_json::json!([{"Config": "config.json", "RepoTags": [tag], "Layers": layers}]);
        let config = read_config(&self.dir, &self.entry.image.id)?;

        let mut archive = tar::Builder::new(to);
        let mut append = |name: &str, bytes: u64, content: &mut dyn Read| {
            let mut header = tar::Header::new_gnu();
            header.set_mode(0o600);
            header.set_size(bytes);
            archive.append_data(&mut header, name, content)
        };
        for name in BTreeSet::from_iter(layers.iter().skip(skipped)) {
            let mut file = File::open(self.dir.join(name))?;
            append(name, file.metadata()?.len(), &mut file)?;
        }

        // These come last, so that Docker cannot accept a truncated archive.
        for (name, content) in [("config.json", config), ("manifest.json", manifest.to_string().into_bytes())]
        {
            append(name, content.len() as u64, &mut &content[..])?;
        }
        archive.into_inner()?.flush()
    }

    /// Deletes the damaged blobs, so that they are copied again. Returns whether there were any.
    pub fn discard_damaged(&self) -> bool {
        self.entry.blobs().filter(|blob| self.discard_if_damaged(blob)).count() > 0
    }

    fn discard_if_damaged(&self, digest: &Digest) -> bool {
        let path = self.dir.join(digest.hex());
        let is_intact = File::open(&path).and_then(|file| blob::copy_verified(file, io::sink(), digest));
        let is_damaged = match is_intact {
            Ok(is_intact) => !is_intact,
            // A bad sector or a wrong checksum. Other errors say nothing about the file.
            Err(error) => Errno::from_io_error(&error) == Some(Errno::IO),
        };
        is_damaged && fs::remove_file(path).is_ok()
    }
}

impl Source for StoredSource {
    fn open(&mut self, digest: &Digest) -> io::Result<Box<dyn Read + '_>> {
        if !self.entry.blobs().any(|blob| blob == digest) {
            return Err(blob::unknown(digest));
        }
        Ok(Box::new(File::open(self.dir.join(digest.hex()))?))
    }

    fn reject(&mut self, digest: &Digest) {
        self.discard_if_damaged(digest);
    }
}

fn add_blob(
    dir: &Path,
    digest: &Digest,
    source: &mut impl Source,
    on_write: impl FnMut(u64),
) -> io::Result<()> {
    let path = dir.join(digest.hex());
    if path.exists() {
        return Ok(());
    }

    let partial = tempfile::NamedTempFile::new_in(dir)?;
    let writer = BlobWriter { file: partial.as_file(), on_write };
    if !blob::copy_verified(source.open(digest)?, writer, digest)? {
        source.reject(digest);
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the data of {digest} does not match that digest"),
        ));
    }

    partial.as_file().sync_all()?;
    partial.persist(path)?;
    Ok(())
}

struct BlobWriter<'f, F> {
    file: &'f File,
    on_write: F,
}

impl<F: FnMut(u64)> Write for BlobWriter<'_, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        check_space(self.file, bytes.len() as u64)?;
        self.file.write(bytes).inspect(|count| (self.on_write)(*count as u64))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn check_space(file: &File, bytes: u64) -> io::Result<()> {
    let disk = rustix::fs::fstatvfs(file)?;
    let reserve = (disk.f_blocks * disk.f_frsize / 10).min(MAX_RESERVE);
    if disk.f_bavail * disk.f_frsize < reserve.saturating_add(bytes) {
        let message = format!(
            "the disk of the agent's data directory is too full; {} MB must stay free",
            reserve.div_ceil(1_000_000)
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }
    Ok(())
}

fn read_config(dir: &Path, id: &Digest) -> io::Result<Vec<u8>> {
    blob::read_json(MultiGzDecoder::new(File::open(dir.join(id.hex()))?))
}

fn is_entry(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "json")
}

fn create_dir(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}
