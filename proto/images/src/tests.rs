use std::io::{self, Cursor, ErrorKind, Read};
use std::time::Duration;

use flate2::Compression;
use flate2::read::GzEncoder;
use proto::images::{Digest, ImageKey};

use super::*;

/// An image in memory, which counts the blobs that are read.
struct Image {
    blobs: Vec<(Digest, String)>,
    reads: usize,
}

impl Image {
    fn new(layers: &[&str]) -> Self {
        let digests: Vec<Digest> = layers.iter().map(|layer| digest_of(layer.as_bytes())).collect();
        let config =
            serde_json::json!({"architecture": "amd64", "rootfs": {"diff_ids": digests}}).to_string();
        let contents = [config.as_str()].into_iter().chain(layers.iter().copied());
        Self { blobs: contents.map(|text| (digest_of(text.as_bytes()), text.to_owned())).collect(), reads: 0 }
    }

    fn add_to(&mut self, store: &Store, key: &ImageKey) -> io::Result<usize> {
        store.add(key, &self.blobs[0].0.clone(), self, |_| ())?;
        Ok(self.reads)
    }
}

impl Source for Image {
    fn open(&mut self, digest: &Digest) -> io::Result<Box<dyn Read + '_>> {
        self.reads += 1;
        let (_, content) =
            self.blobs.iter().find(|(known, _)| known == digest).ok_or(ErrorKind::ConnectionAborted)?;
        Ok(Box::new(GzEncoder::new(Cursor::new(content), Compression::fast())))
    }
}

fn key(namespace: &str, reference: &str) -> ImageKey {
    ImageKey { namespace: namespace.into(), reference: reference.into() }
}

fn store() -> (Store, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (Store::new(dir.path().to_owned()), dir)
}

#[test]
fn only_missing_layers_are_read_also_after_an_interruption() {
    let (store, _dir) = store();
    let mut interrupted = Image::new(&["base", "one"]);
    interrupted.blobs.pop();
    interrupted.add_to(&store, &key("prod", "1")).unwrap_err();
    assert_eq!(store.list(), []);

    assert_eq!(Image::new(&["base", "one"]).add_to(&store, &key("prod", "1")).unwrap(), 1);
    assert_eq!(Image::new(&["base", "two"]).add_to(&store, &key("prod", "2")).unwrap(), 2);
    assert_eq!(store.list().len(), 2);
}

#[test]
fn digest_gives_no_access_to_the_layer_of_another_namespace_or_image() {
    let (store, _dir) = store();
    Image::new(&["secret"]).add_to(&store, &key("prod", "1")).unwrap();
    Image::new(&["public"]).add_to(&store, &key("prod", "2")).unwrap();

    let mut forged = Image::new(&["secret"]);
    forged.blobs[1].1 = "guess".into();
    assert_eq!(forged.add_to(&store, &key("pr-1", "1")).unwrap_err().kind(), ErrorKind::InvalidData);
    assert!(store.get(&key("pr-1", "1")).is_none());
    assert!(store.get(&key("prod", "2")).unwrap().open(&digest_of(b"secret")).is_err());
    assert!(serde_json::from_str::<Digest>(&format!("\"sha256:../{:061}\"", 0)).is_err());
}

#[test]
fn removal_keeps_shared_layers_and_recent_images() {
    let (store, dir) = store();
    let keys = [key("prod", "1"), key("prod", "2")];
    Image::new(&["base", "one"]).add_to(&store, &keys[0]).unwrap();
    Image::new(&["base", "two"]).add_to(&store, &keys[1]).unwrap();

    store.remove(&keys, Duration::from_secs(60)).unwrap();
    assert_eq!(store.list().len(), 2);
    store.remove(&keys[..1], Duration::ZERO).unwrap();
    assert!(store.get(&keys[0]).is_none() && store.get(&keys[1]).is_some());
    store.remove(&keys, Duration::ZERO).unwrap();
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}

#[test]
fn sender_discards_a_damaged_layer_that_the_receiver_rejects() {
    let ((sender, dir), (receiver, _dir), key) = (store(), store(), key("prod", "1"));
    Image::new(&["base"]).add_to(&sender, &key).unwrap();
    std::fs::write(dir.path().join("prod").join(digest_of(b"base").hex()), vec![7; 3 << 20]).unwrap();
    let mut source = sender.get(&key).unwrap();
    let id = source.image().id.clone();

    let (serving, to_sender, from_sender) = Link::new();
    let (mut receiving, to_receiver, from_receiver) = Link::new();
    for (mut from, to) in [(from_sender, to_receiver), (from_receiver, to_sender)] {
        std::thread::spawn(move || {
            std::iter::from_fn(|| from.blocking_recv()).try_for_each(|part| to.blocking_send(part))
        });
    }
    let served = std::thread::spawn(move || serving.serve(&mut source));

    assert_eq!(receiver.add(&key, &id, &mut receiving, |_| ()).unwrap_err().kind(), ErrorKind::InvalidData);
    drop(receiving);
    served.join().unwrap().unwrap();
    assert_eq!((sender.list(), receiver.list()), (vec![], vec![]));
}

#[test]
fn scrub_leaves_only_the_intact_images() {
    let (store, dir) = store();
    Image::new(&["base", "one"]).add_to(&store, &key("prod", "1")).unwrap();
    Image::new(&["base", "two"]).add_to(&store, &key("prod", "2")).unwrap();
    assert_eq!(store.scrub(), 0);

    std::fs::write(dir.path().join("prod").join(digest_of(b"two").hex()), "damaged").unwrap();
    assert_eq!(store.scrub(), 1);
    assert_eq!(Vec::from_iter(store.list().into_iter().map(|image| image.key)), [key("prod", "1")]);
    assert_eq!(Image::new(&["base", "two"]).add_to(&store, &key("prod", "2")).unwrap(), 1);
}
