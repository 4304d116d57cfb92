//! Remembers recent requests, by their URL or by their endpoint.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::Visit;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Key(u64);

impl Visit<'_> {
    /// Identifies the method and the exact URL.
    pub(super) fn exact(&self) -> Key {
        let mut hasher = DefaultHasher::new();
        (self.method, self.url).hash(&mut hasher);
        Key(hasher.finish())
    }

    /// Returns whether other URLs can have the same endpoint.
    pub(super) fn has_parameters(&self) -> bool {
        self.url.bytes().any(|byte| byte.is_ascii_digit() || byte == b'?')
    }

    /// Identifies the requests that probably run the same code. It omits the path segments with a digit and the values of
    /// the query, so `/item/7?page=1` and `/item/8?page=2` are one endpoint.
    pub(super) fn endpoint(&self) -> Key {
        let (path, query) = self.url.split_once('?').unwrap_or((self.url, ""));
        let mut hasher = DefaultHasher::new();
        self.method.hash(&mut hasher);

        for segment in path.split('/') {
            let is_id = segment.bytes().any(|byte| byte.is_ascii_digit());
            let name = if is_id { "0" } else { segment };
            name.hash(&mut hasher);
        }
        for parameter in query.split('&') {
            parameter.split('=').next().hash(&mut hasher);
        }

        Key(hasher.finish())
    }
}

/// A set of a fixed size, in which a new key may displace another.
#[derive(Debug, Default)]
pub(super) struct Recent(Vec<Key>);

impl Recent {
    const SLOTS: usize = 256;

    pub(super) fn add(&mut self, key: Key) {
        self.0.resize(Self::SLOTS, Key::default());
        self.0[key.0 as usize % Self::SLOTS] = key;
    }

    pub(super) fn contains(&self, key: Key) -> bool {
        self.0.get(key.0 as usize % Self::SLOTS) == Some(&key)
    }
}
