//! Reads the output of `docker save`.
//!
//! Its layout depends on Docker's version and image store, but it always has a `manifest.json`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _, SeekFrom};
use std::path::PathBuf;

use flate2::Compression;
use flate2::read::GzEncoder;
use proto::images::Digest;
use serde::Deserialize;

use crate::blob::{self, ImageConfig, Source};

/// A tar file with one image.
#[derive(Debug)]
pub struct SavedImage {
    pub id: Digest,
    pub config: ImageConfig,
    file: File,
    blobs: BTreeMap<Digest, Extent>,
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

impl SavedImage {
    /// # Errors
    /// If the file is not a complete archive of exactly one image.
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
        let mut blobs: BTreeMap<_, _> =
            layers.filter_map(|(digest, path)| Some((digest.clone(), *files.get(&path)?))).collect();
        if !config.layers().iter().all(|layer| blobs.contains_key(layer)) {
            return Err(incomplete());
        }

        blobs.insert(id.clone(), find(&manifest.config)?);
        Ok(Self { id, config, file, blobs })
    }
}

impl Source for SavedImage {
    fn open(&mut self, digest: &Digest) -> io::Result<Box<dyn Read + '_>> {
        let extent = self.blobs.get(digest).ok_or_else(|| blob::unknown(digest))?;
        let mut content = BufReader::new(extent.read(&self.file)?);

        // The containerd store keeps a layer as its registry has compressed it.
        let plain: Box<dyn Read> = match content.fill_buf()? {
            [0x1f, 0x8b, ..] => return Ok(Box::new(content)),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => {
                Box::new(ruzstd::decoding::StreamingDecoder::new(content).map_err(io::Error::other)?)
            }
            _ => Box::new(content),
        };
        Ok(Box::new(GzEncoder::new(plain, Compression::fast())))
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
