//! The key tables: their types, the macro that declares one, and the list of all tables.

use std::ops::RangeInclusive;

use super::emit::YamlWriter;
use super::syntax::Syntax;
use super::table::Table;
use crate::yaml::{Node, Reader, nearest};

/// Declares the keys of a level, which are decoded into one type. Each row has one of these forms:
///
/// ```text
/// key: SYNTAX, "description";          // The value is stored in the field of the same name.
/// key(a.b): SYNTAX, "description";     // The value is stored in the field `a.b`.
/// key(manual): SHAPE, "description";   // The table's module decodes and prints the key.
/// ..OTHER_TABLE;                       // The keys of another table, as manual keys.
/// ```
///
/// Hints list the keys in the order of the rows.
macro_rules! keys {
    ($table:ident: $level:expr => $type:ty {
        $($key:ident $(($($field:tt)+))?: $syntax:expr, $description:expr; $(..$other:path;)*)*
    }) => {
        pub(super) static $table: std::sync::LazyLock<$crate::jobfile::keys::Keys<$type>> =
            std::sync::LazyLock::new(|| {
                let mut table = $crate::jobfile::keys::Keys::<$type>::new($level);
                $(
                    keys!(@row table, $key, $syntax, $description, $($($field)+)?);
                    $(table.keys.extend_from_slice(&$other.keys);)*
                )*
                table
            });
    };
    (@row $table:ident, $key:ident, $shape:expr, $description:expr, manual) => {
        $table.add_manual(stringify!($key), $shape, $description)
    };
    (@row $table:ident, $key:ident, $syntax:expr, $description:expr,) => {
        keys!(@row $table, $key, $syntax, $description, $key)
    };
    (@row $table:ident, $key:ident, $syntax:expr, $description:expr, $($field:tt)+) => {
        $table.add(stringify!($key), $syntax, $description, |it| &it.$($field)+, |it| &mut it.$($field)+)
    };
}
pub(super) use keys;

macro_rules! levels {
    ($($level:ident: $owner:literal, $module:ident::$keys:ident;)*) => {
        /// A kind of mapping in a job file.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Level {
            $($level,)*
        }

        impl Level {
            pub const ALL: &[Self] = &[$(Self::$level,)*];

            pub fn keys(self) -> &'static [Key] {
                match self { $(Self::$level => &super::$module::$keys.keys,)* }
            }

            /// The level's name in messages. The last word is its name in the schema.
            pub const fn owner(self) -> &'static str {
                match self { $(Self::$level => $owner,)* }
            }
        }
    };
}

levels! {
    Job: "the job", job::JOB_KEYS;
    Group: "a group", group::GROUP_KEYS;
    Task: "a task", task::TASK_KEYS;
    Restart: "`restart`", restart::RESTART_KEYS;
    Reschedule: "`reschedule`", restart::RESCHEDULE_KEYS;
    Resources: "`resources`", isolation::RESOURCES_KEYS;
    Logs: "`logs`", task::LOGS_KEYS;
    Port: "a port", ports::PORT_KEYS;
    Route: "a route", routes::ROUTE_KEYS;
    Redirect: "a redirect", routes::REDIRECT_KEYS;
    ForwardAuth: "`forward_auth`", routes::FORWARD_AUTH_KEYS;
    Tls: "`tls`", routes::TLS_KEYS;
    Dependency: "a dependency", depends::DEPENDENCY_KEYS;
    Affinity: "an affinity", placement::AFFINITY_KEYS;
    Spread: "a spread", placement::SPREAD_KEYS;
    Variable: "a variable", variables::VARIABLE_KEYS;
    Volume: "a volume", files::VOLUME_KEYS;
    Network: "a network", networks::NETWORK_KEYS;
    Subnet: "a subnet", networks::SUBNET_KEYS;
    Endpoint: "an endpoint", networks::ENDPOINT_KEYS;
    Mount: "a mount", files::MOUNT_KEYS;
    File: "a file", files::FILE_KEYS;
    Artifact: "an artifact", artifacts::ARTIFACT_KEYS;
    Header: "a header", artifacts::HEADER_KEYS;
    EnvFile: "an env_file", files::ENV_FILE_KEYS;
    Secret: "a secret", files::SECRET_KEYS;
    Lifecycle: "`lifecycle`", task::LIFECYCLE_KEYS;
    After: "an entry of `after`", depends::AFTER_KEYS;
    Service: "a service", services::SERVICE_KEYS;
    Check: "a check", services::CHECK_KEYS;
    CheckRestart: "`check_restart`", services::CHECK_RESTART_KEYS;
    Primary: "`primary`", primary::PRIMARY_KEYS;
    Rlimit: "an rlimit", isolation::RLIMIT_KEYS;
    Isolate: "`isolate`", isolation::ISOLATE_KEYS;
    Update: "`update`", update::UPDATE_KEYS;
    Migrate: "`migrate`", update::MIGRATE_KEYS;
    Disconnect: "`disconnect`", group::DISCONNECT_KEYS;
    Docker: "`docker`", container::DOCKER_KEYS;
    Auth: "`auth`", container::AUTH_KEYS;
    Healthcheck: "`healthcheck`", container::HEALTHCHECK_KEYS;
    Build: "`build`", build::BUILD_KEYS;
    Logging: "`logging`", container::LOGGING_KEYS;
    Template: "a template", templates::TEMPLATE_KEYS;
    OnChange: "`on_change`", templates::ON_CHANGE_KEYS;
    Alerts: "`alerts`", job::ALERTS_KEYS;
    Schedule: "`schedule`", runs::SCHEDULE_KEYS;
    Parameter: "a parameter", runs::PARAMETER_KEYS;
}

/// The type of a value in a job file.
#[derive(Clone, Debug)]
pub(super) enum Shape {
    /// `[a-z0-9]([a-z0-9-]*[a-z0-9])?`.
    Name,
    /// Any scalar, read as a string.
    Text,
    Integer(RangeInclusive<i64>),
    /// `5s`.
    Time,
    /// `256MiB`.
    Size,
    /// `500m`.
    Cpu,
    /// `10%`.
    Percent,
    Bool,
    Keywords(Vec<&'static str>),
    /// Three octal digits with an optional leading `0`.
    Mode,
    List(Box<Shape>),
    /// A mapping from arbitrary names to values of this shape.
    Map(Box<Shape>),
    /// A mapping with the keys of a level.
    Section(Level),
    Either(Box<Shape>, Box<Shape>),
}

impl Shape {
    pub fn list(self) -> Self {
        Self::List(Box::new(self))
    }

    pub fn map(self) -> Self {
        Self::Map(Box::new(self))
    }

    pub fn or(self, other: Self) -> Self {
        Self::Either(Box::new(self), Box::new(other))
    }
}

pub(super) fn keywords(words: &[&'static str]) -> Shape {
    Shape::Keywords(words.to_vec())
}

#[derive(Clone)]
pub(super) struct Key {
    pub name: &'static str,
    pub shape: Shape,
    /// A one-sentence description, shown in the JSON schema.
    pub description: &'static str,
}

/// A key whose value is a field of `T`.
struct Field<T, V> {
    syntax: Syntax<V>,
    get: fn(&T) -> &V,
    get_mut: fn(&mut T) -> &mut V,
}

/// A [`Field`] of any type.
trait AnyField<T>: Send + Sync {
    fn decode(&self, reader: &mut Reader<'_>, table: &Table<'_>, key: &str, value: &mut T);
    fn print(&self, out: &mut YamlWriter, key: &str, value: &T, default: &T);
}

impl<T, V: PartialEq + 'static> AnyField<T> for Field<T, V> {
    fn decode(&self, reader: &mut Reader<'_>, table: &Table<'_>, key: &str, value: &mut T) {
        self.syntax.decode(reader, table, key, (self.get_mut)(value));
    }

    fn print(&self, out: &mut YamlWriter, key: &str, value: &T, default: &T) {
        self.syntax.print(out, key, (self.get)(value), (self.get)(default));
    }
}

/// A key table. Its methods decode and print all keys except the manual ones.
pub(super) struct Keys<T> {
    pub level: Level,
    pub keys: Vec<Key>,
    fields: Vec<(&'static str, Box<dyn AnyField<T>>)>,
}

impl<T: PartialEq + 'static> Keys<T> {
    pub fn new(level: Level) -> Self {
        Self { level, keys: Vec::new(), fields: Vec::new() }
    }

    pub fn add_manual(&mut self, name: &'static str, shape: Shape, description: &'static str) {
        self.keys.push(Key { name, shape, description });
    }

    pub fn add<V: PartialEq + 'static>(
        &mut self,
        name: &'static str,
        syntax: Syntax<V>,
        description: &'static str,
        get: fn(&T) -> &V,
        get_mut: fn(&mut T) -> &mut V,
    ) {
        self.add_manual(name, syntax.shape.clone(), description);
        self.fields.push((name, Box::new(Field { syntax, get, get_mut })));
    }

    /// Returns `value` with the fields that `table` sets.
    pub fn decode(&self, reader: &mut Reader<'_>, table: &Table<'_>, mut value: T) -> T {
        self.fields.iter().for_each(|(key, field)| field.decode(reader, table, key, &mut value));
        value
    }

    /// Like [`Self::decode`], for a mapping that has only this table's keys. `label` names it in errors.
    pub fn decode_node(&self, reader: &mut Reader<'_>, node: &Node, label: &str, value: T) -> T {
        let table = Table::read(reader, node, &[self.level], label);
        self.decode(reader, &table, value)
    }

    /// Prints the keys in the order of their rows.
    pub fn print(&self, out: &mut YamlWriter, value: &T, default: &T) {
        self.fields.iter().for_each(|(key, field)| field.print(out, key, value, default));
    }

    /// Prints only the keys in `names`, in that order.
    pub fn print_keys(&self, out: &mut YamlWriter, names: &[&str], value: &T, default: &T) {
        for (key, field) in names.iter().filter_map(|name| self.fields.iter().find(|(key, _)| key == name)) {
            field.print(out, key, value, default);
        }
    }
}

/// Key names from other tools, mapped to the minijob key to suggest.
const SYNONYMS: &[(&str, &str)] = &[
    ("environment", "env"),
    ("replicas", "count"),
    ("instances", "count"),
    ("scale", "count"),
    ("working_dir", "workdir"),
    ("work_dir", "workdir"),
    ("cwd", "workdir"),
    ("directory", "workdir"),
    ("kill_timeout", "stop_timeout"),
    ("stop_grace_period", "stop_timeout"),
    ("kill_signal", "stop_signal"),
    ("cmd", "command"),
    ("exec", "command"),
    ("program", "command"),
    ("arguments", "args"),
    ("mem", "memory"),
    ("cpus", "cpu"),
    ("mem_limit", "resources"),
    ("mode", "on_exhausted"),
    ("max_attempts", "attempts"),
    ("retries", "attempts"),
    ("depends", "depends_on"),
    ("requires", "depends_on"),
    ("needs", "depends_on"),
    ("kind", "type"),
    ("periodic", "schedule"),
    ("parameterized", "parameters"),
];

impl Level {
    /// The levels to search, in order, for a key that was written at the wrong level. The other levels have
    /// generic keys (`to`, `path`, `soft`) that would give misleading hints.
    pub const SEARCH_ORDER: [Self; 11] = [
        Self::Job,
        Self::Group,
        Self::Task,
        Self::Restart,
        Self::Reschedule,
        Self::Resources,
        Self::Logs,
        Self::Port,
        Self::Docker,
        Self::Service,
        Self::Schedule,
    ];
}

pub(super) fn find(levels: &[Level], name: &str) -> Option<&'static Key> {
    levels.iter().find_map(|level| level.keys().iter().find(|key| key.name == name))
}

/// Finds the level outside `levels` that has a key of this name.
pub(super) fn find_other_level(levels: &[Level], name: &str) -> Option<Level> {
    Level::SEARCH_ORDER.into_iter().find(|level| !levels.contains(level) && find(&[*level], name).is_some())
}

/// Suggests a key from `levels` for a synonym or a typo.
pub(super) fn suggest(levels: &[Level], name: &str) -> Option<&'static str> {
    let own = || levels.iter().flat_map(|level| level.keys()).map(|key| key.name);
    let foreign = || SYNONYMS.iter().filter(|(_, ours)| own().any(|key| key == *ours));
    let synonym = |name: &str| foreign().find(|(foreign, _)| *foreign == name).map(|(_, ours)| *ours);
    let mistyped =
        || nearest(name, own()).or_else(|| synonym(nearest(name, foreign().map(|(word, _)| *word))?));
    synonym(name).or_else(mistyped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_in_its_table_once() {
        for level in Level::ALL {
            let mut names: Vec<&str> = level.keys().iter().map(|key| key.name).collect();
            let all = names.len();
            names.sort_unstable();
            names.dedup();
            assert_eq!(names.len(), all, "{level:?}");
        }
    }

    #[test]
    fn every_synonym_maps_to_an_existing_key() {
        for (foreign, ours) in SYNONYMS {
            assert!(find(&Level::SEARCH_ORDER, ours).is_some(), "{ours}");
            assert!(find(&Level::SEARCH_ORDER, foreign).is_none(), "{foreign} is already a key");
        }
    }
}
