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
    fn endpoint(&self) -> Key {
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

    /// Identifies the method, the first directory and the depth of the path. `/post/a` and `/post/b` are one section.
    fn section(&self) -> Key {
        let path = self.url.split('?').next().unwrap_or_default().trim_matches('/');
        let directory = path.split_once('/').map(|(first, _)| first);

        let mut hasher = DefaultHasher::new();
        (self.method, directory, path.matches('/').count()).hash(&mut hasher);
        Key(hasher.finish())
    }
}

/// The endpoint under which a request counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Endpoint {
    pub(super) key: Key,
    /// Whether an earlier request got a status below 400.
    pub(super) has_worked: bool,
}

/// Remembers which endpoints of a route work.
///
/// An ID without a digit, as in `/post/hello-world`, looks like a new endpoint each time. Once several new endpoints in
/// a section have worked, all further new ones therefore count as one endpoint.
#[derive(Debug, Default)]
pub(super) struct Endpoints {
    working: Recent,
    /// The endpoints whose first request has not worked, such as long polls.
    failed: Recent,
    /// How many new endpoints have worked in each section. A section may displace another.
    sections: [(Key, u8); 32],
}

impl Endpoints {
    const ENOUGH_NEW_ENDPOINTS: u8 = 8;

    /// Records a request, and returns what was known about its endpoint before.
    pub(super) fn record(&mut self, visit: Visit<'_>, is_success: bool) -> Endpoint {
        let key = visit.endpoint();
        if self.working.contains(key) {
            return Endpoint { key, has_worked: true };
        }

        let section = visit.section();
        let slot = section.0 as usize % self.sections.len();
        let (holder, count) = self.sections[slot];
        let successes = if holder == section { count } else { 0 };
        let is_new = !self.failed.contains(key);

        if is_success {
            self.working.add(key);
            self.sections[slot] = (section, successes.saturating_add(1));
        } else {
            self.failed.add(key);
        }

        if is_new && successes >= Self::ENOUGH_NEW_ENDPOINTS {
            return Endpoint { key: section, has_worked: true };
        }
        Endpoint { key, has_worked: false }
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
