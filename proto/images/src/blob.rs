//! Blobs, their digests, and the configuration of an image.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;
use proto::images::Digest;
use ring::digest::{Context, SHA256};
use serde::Deserialize;

/// The limit of registries for a manifest, which also suits a configuration.
const MAX_JSON_BYTES: u64 = 4 << 20;

/// Provides the blobs of one image.
pub trait Source {
    /// Returns a blob, compressed with gzip. Fails for a blob of another image.
    fn open(&mut self, digest: &Digest) -> io::Result<Box<dyn Read + '_>>;

    /// Reports that a blob did not match its digest.
    fn reject(&mut self, _digest: &Digest) {}
}

/// The fields of an OCI image configuration that minijob needs.
#[derive(Debug, Deserialize)]
pub struct ImageConfig {
    /// In Docker's spelling, such as `amd64`.
    pub architecture: String,
    rootfs: RootFs,
    config: Option<Execution>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Execution {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    working_dir: Option<String>,
}

#[derive(Debug, Deserialize)]
struct RootFs {
    diff_ids: Option<Vec<Digest>>,
}

impl ImageConfig {
    #[must_use]
    pub fn layers(&self) -> &[Digest] {
        self.rootfs.diff_ids.as_deref().unwrap_or_default()
    }

    /// Returns the absolute paths at which Docker looks for the program that the image starts.
    pub(crate) fn command_paths(&self) -> Vec<PathBuf> {
        let Some(Execution { entrypoint, cmd, env, working_dir }) = &self.config else { return Vec::new() };
        let words: Vec<&str> = entrypoint.iter().chain(cmd).flatten().map(String::as_str).collect();
        let program = match words[..] {
            // This is the shell form of `CMD` and `ENTRYPOINT`.
            ["/bin/sh", "-c", line, ..] => {
                line.split_whitespace().find(|word| *word != "exec" && !word.contains('='))
            }
            _ => words.first().copied(),
        };
        let Some(program) = program else { return Vec::new() };

        let workdir = Path::new("/").join(working_dir.as_deref().unwrap_or_default());
        if program.contains('/') {
            return vec![workdir.join(program)];
        }

        let search = env.iter().flatten().find_map(|variable| variable.strip_prefix("PATH="));
        search.unwrap_or_default().split(':').map(|dir| workdir.join(dir).join(program)).collect()
    }
}

#[must_use]
pub fn digest_of(bytes: &[u8]) -> Digest {
    Digest::from_hash(ring::digest::digest(&SHA256, bytes).as_ref())
}

pub(crate) fn read_json(from: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(MAX_JSON_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Copies a compressed blob, and returns whether it matches its digest.
pub(crate) fn copy_verified(from: impl Read, to: impl Write, expected: &Digest) -> io::Result<bool> {
    let mut content = MultiGzDecoder::new(Tee { from, to, has_failed: false });
    let mut hash = Context::new(&SHA256);
    let mut buffer = vec![0; 128 << 10];

    loop {
        match content.read(&mut buffer) {
            Ok(0) => return Ok(Digest::from_hash(hash.finish().as_ref()) == *expected),
            Ok(count) => hash.update(&buffer[..count]),
            Err(error) if content.get_ref().has_failed => return Err(error),
            Err(_) => return Ok(false),
        }
    }
}

struct Tee<R, W> {
    from: R,
    to: W,
    /// Distinguishes an I/O error from damaged content.
    has_failed: bool,
}

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let copied =
            self.from.read(buffer).and_then(|count| self.to.write_all(&buffer[..count]).map(|()| count));
        self.has_failed |= copied.is_err();
        copied
    }
}

pub(crate) fn unknown(digest: &Digest) -> io::Error {
    io::Error::other(format!("the image has no layer {digest}"))
}
