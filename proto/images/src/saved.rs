//! Reads an image from the output of `docker save`, or from the blobs of containerd.
//!
//! The archive's layout depends on Docker's version and image store, but it always has a `manifest.json`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flate2::Compression;
use flate2::read::{GzEncoder, MultiGzDecoder};
use proto::images::Digest;
use serde::Deserialize;

use crate::blob::{self, ImageConfig, Source};

const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
const ZSTD_MAGIC: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];

/// An image in open files.
#[derive(Debug)]
pub struct SavedImage {
    pub id: Digest,
    pub config: ImageConfig,
    blobs: BTreeMap<Digest, (Arc<File>, Extent)>,
}

/// The position of a file in the archive.
#[derive(Clone, Copy, Debug)]
struct Extent {
    offset: u64,
    bytes: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Manifest {
    config: PathBuf,
    layers: Option<Vec<PathBuf>>,
}

/// An OCI index or manifest.
#[derive(Default, Deserialize)]
#[serde(default)]
struct OciDocument {
    manifests: Vec<Descriptor>,
    config: Option<Descriptor>,
    layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: Digest,
}

impl SavedImage {
    /// Reads an image from a directory of OCI blobs. `root` is its index or manifest, and `layers` select its
    /// platform. Unlike `docker save`, this also yields the rest of an image that has [missing layers](Self::missing_layers).
    #[must_use]
    pub fn from_blobs(dir: &Path, root: &Digest, layers: &[String]) -> Option<Self> {
        let open = |digest: &Digest| {
            let file = File::open(dir.join(digest.hex())).ok()?;
            let whole = Extent { offset: 0, bytes: file.metadata().ok()?.len() };
            Some((Arc::new(file), whole))
        };
        let read = |digest: &Digest| blob::read_json(open(digest)?.0).ok();
        let document = |digest: &Digest| serde_json::from_slice::<OciDocument>(&read(digest)?).ok();

        let index = document(root)?;
        let candidates = index.manifests.iter().map(|manifest| &manifest.digest).chain([root]);
        candidates.filter_map(document).find_map(|manifest| {
            let id = manifest.config?.digest;
            let config: ImageConfig = serde_json::from_slice(&read(&id)?).ok()?;
            let is_wanted = config.layers().iter().map(Digest::to_string).eq(layers.iter().cloned());

            let files = config
                .layers()
                .iter()
                .zip(manifest.layers.iter().map(|layer| &layer.digest))
                .chain([(&id, &id)]);
            let blobs = files.filter_map(|(content, file)| Some((content.clone(), open(file)?))).collect();
            is_wanted.then_some(Self { id, config, blobs })
        })
    }

    /// # Errors
    /// If the file is not an archive of exactly one image. Layers may be missing.
    pub fn open(file: File) -> io::Result<Self> {
        let files = index(&file)?;
        let incomplete = || io::Error::other("the output of `docker save` is incomplete");
        let find = |path: &PathBuf| files.get(path).copied().ok_or_else(incomplete);

        let manifest = blob::read_json(find(&"manifest.json".into())?.read(&file)?)?;
        let [manifest]: [Manifest; 1] = serde_json::from_slice(&manifest)?;
        let config = blob::read_json(find(&manifest.config)?.read(&file)?)?;
        let id = blob::digest_of(&config);
        let config: ImageConfig = serde_json::from_slice(&config)?;

        // The repetition of a layer may be a symbolic link, which the index omits.
        let layers = config.layers().iter().zip(manifest.layers.unwrap_or_default());
        let layers = layers.filter_map(|(digest, path)| Some((digest.clone(), *files.get(&path)?)));
        let extents = layers.chain([(id.clone(), find(&manifest.config)?)]);

        let file = Arc::new(file);
        let blobs = extents.map(|(digest, extent)| (digest, (file.clone(), extent))).collect();
        Ok(Self { id, config, blobs })
    }

    /// Returns the layers that the archive lacks. The containerd store does not download a layer that it has already
    /// unpacked for another image, and cannot save it if that image has compressed it differently.
    pub fn missing_layers(&self) -> impl Iterator<Item = &Digest> {
        self.config.layers().iter().filter(|layer| !self.blobs.contains_key(layer))
    }

    pub fn take_missing_layers(&mut self, mut other: Self) {
        let found: Vec<_> =
            self.missing_layers().filter_map(|layer| other.blobs.remove_entry(layer)).collect();
        self.blobs.extend(found);
    }

    /// The containerd store keeps a layer as its registry has compressed it.
    fn stored(&self, digest: &Digest) -> io::Result<BufReader<io::Take<&File>>> {
        let missing = || io::Error::other(format!("Docker cannot export the layer {digest:.19}"));
        let (file, extent) = self.blobs.get(digest).ok_or_else(missing)?;
        Ok(BufReader::new(extent.read(file)?))
    }

    pub(crate) fn uncompressed(&self, digest: &Digest) -> io::Result<Box<dyn Read + '_>> {
        let mut content = self.stored(digest)?;
        Ok(match content.fill_buf()? {
            start if start.starts_with(GZIP_MAGIC) => Box::new(MultiGzDecoder::new(content)),
            start if start.starts_with(ZSTD_MAGIC) => {
                Box::new(ruzstd::decoding::StreamingDecoder::new(content).map_err(io::Error::other)?)
            }
            _ => Box::new(content),
        })
    }
}

impl Source for SavedImage {
    fn open(&mut self, digest: &Digest) -> io::Result<Box<dyn Read + '_>> {
        let mut content = self.stored(digest)?;
        if content.fill_buf()?.starts_with(GZIP_MAGIC) {
            return Ok(Box::new(content));
        }
        Ok(Box::new(GzEncoder::new(self.uncompressed(digest)?, Compression::fast())))
    }
}

impl Extent {
    fn read(self, mut file: &File) -> io::Result<io::Take<&File>> {
        file.seek(SeekFrom::Start(self.offset))?;
        Ok(file.take(self.bytes))
    }
}

fn index(mut file: &File) -> io::Result<BTreeMap<PathBuf, Extent>> {
    file.rewind()?;

    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(file).entries_with_seek()? {
        let entry = entry?;
        if entry.header().entry_type().is_file() {
            files.insert(
                entry.path()?.into_owned(),
                Extent { offset: entry.raw_file_position(), bytes: entry.size() },
            );
        }
    }
    Ok(files)
}
