//! Chooses each setting of a daemon from its flag, its variable, the configuration file or its default.

use std::collections::BTreeMap;

use jobspec::yaml::{Decode, Entries, Reader};

use super::origin::{ArgOrigins, Origin, Overridden, Setting};

/// The command line and the file of a daemon. The key `raft.heartbeat` is in the file's section `raft`, and belongs
/// to the argument `raft_heartbeat`. A value in the file is validated even if a flag overrides it.
pub(super) struct Sources<'a, 'r> {
    reader: &'a mut Reader<'r>,
    path: &'a str,
    origins: &'a ArgOrigins,
    root: Option<Entries<'a>>,
    sections: BTreeMap<&'static str, Entries<'a>>,
    overridden: Vec<Overridden>,
}

impl<'a, 'r> Sources<'a, 'r> {
    pub fn new(
        reader: &'a mut Reader<'r>,
        path: &'a str,
        root: Option<Entries<'a>>,
        origins: &'a ArgOrigins,
    ) -> Self {
        Self { reader, path, origins, root, sections: BTreeMap::new(), overridden: Vec::new() }
    }

    pub fn add_section(&mut self, name: &'static str, keys: &[&str]) {
        if let Some(node) = self.root.as_ref().and_then(|root| root.get(name)) {
            self.sections.insert(name, Entries::read(self.reader, node, name, keys));
        }
    }

    pub fn get<T>(&mut self, key: &str, flag: Option<T>, decode: Decode<T>, default: T) -> Setting<T> {
        let file = self.in_file(key, decode);
        self.resolve(key, flag, file, default)
    }

    /// Returns a setting that has no default.
    pub fn optional<T: Clone>(
        &mut self,
        key: &str,
        flag: &Option<T>,
        decode: Decode<T>,
    ) -> Setting<Option<T>> {
        let file = self.in_file(key, decode).map(|it| Setting { value: Some(it.value), origin: it.origin });
        self.resolve(key, flag.clone().map(Some), file, None)
    }

    /// Returns a list or a mapping, which a repeatable flag replaces as a whole.
    pub fn all<I: Clone, T: Default + FromIterator<I>>(
        &mut self,
        key: &str,
        flags: &[I],
        decode: Decode<T>,
    ) -> Setting<T> {
        self.get(key, Some(flags.iter().cloned().collect()), decode, T::default())
    }

    /// Returns a section of which a flag overrides one `field`. The other fields keep their values from the file.
    pub fn merged<T: Clone + Default>(
        &mut self,
        key: &str,
        field: &str,
        decode: Decode<T>,
        apply_flag: impl FnOnce(T) -> Option<T>,
    ) -> Setting<T> {
        let file = self.in_file(key, decode);
        let given = apply_flag(file.as_ref().map(|file| file.value.clone()).unwrap_or_default());
        self.origins.resolve(&format!("{key}_{field}"), given, file, T::default())
    }

    /// Returns the overridden keys among those that were read so far.
    pub fn overridden(&self) -> Vec<Overridden> {
        self.overridden.clone()
    }

    fn resolve<T>(&mut self, key: &str, flag: Option<T>, file: Option<Setting<T>>, default: T) -> Setting<T> {
        let in_file = file.as_ref().map(|setting| setting.origin.clone());
        let setting = self.origins.resolve(&key.replace('.', "_"), flag, file, default);
        if let Some(in_file) = in_file
            && in_file != setting.origin
        {
            self.overridden.push(Overridden { key: key.to_owned(), in_file, by: setting.origin.clone() });
        }
        setting
    }

    fn in_file<T>(&mut self, key: &str, decode: Decode<T>) -> Option<Setting<T>> {
        let (table, key) = match key.split_once('.') {
            Some((section, key)) => (self.sections.get(section)?, key),
            None => (self.root.as_ref()?, key),
        };
        let origin = Origin::File { path: self.path.to_owned(), line: table.key_at(key).line };
        Some(Setting { value: table.decode(self.reader, key, decode)?, origin })
    }
}
