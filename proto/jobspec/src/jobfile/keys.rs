//! The types of the key tables, and the list of all tables. Each table is in the module that decodes its keys.

use std::ops::RangeInclusive;

use crate::yaml::nearest;

macro_rules! levels {
    ($($level:ident: $owner:literal, $module:ident::$keys:ident;)*) => {
        /// A kind of mapping in a job file.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Level {
            $($level,)*
        }

        impl Level {
            pub const ALL: &[Self] = &[$(Self::$level,)*];

            pub const fn keys(self) -> &'static [Key] {
                match self { $(Self::$level => super::$module::$keys,)* }
            }

            /// Its name in messages. The last word is its name in the schema.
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
    Resources: "`resources`", confine::RESOURCES_KEYS;
    Logs: "`logs`", task::LOGS_KEYS;
    Port: "a port", ports::PORT_KEYS;
    Dependency: "a dependency", depends::DEPENDENCY_KEYS;
    Affinity: "an affinity", placement::AFFINITY_KEYS;
    Spread: "a spread", placement::SPREAD_KEYS;
    Variable: "a variable", variables::VARIABLE_KEYS;
    Volume: "a volume", files::VOLUME_KEYS;
    Mount: "a mount", files::MOUNT_KEYS;
    File: "a file", files::FILE_KEYS;
    EnvFile: "an env_file", files::ENV_FILE_KEYS;
    Lifecycle: "`lifecycle`", task::LIFECYCLE_KEYS;
    After: "an entry of `after`", depends::AFTER_KEYS;
    Service: "a service", services::SERVICE_KEYS;
    Check: "a check", services::CHECK_KEYS;
    CheckRestart: "`check_restart`", services::CHECK_RESTART_KEYS;
    Rlimit: "an rlimit", confine::RLIMIT_KEYS;
    Isolate: "`isolate`", confine::ISOLATE_KEYS;
    Update: "`update`", group::UPDATE_KEYS;
    Migrate: "`migrate`", group::MIGRATE_KEYS;
    Disconnect: "`disconnect`", group::DISCONNECT_KEYS;
    Docker: "`docker`", container::DOCKER_KEYS;
    Auth: "`auth`", container::AUTH_KEYS;
    Healthcheck: "`healthcheck`", container::HEALTHCHECK_KEYS;
    Logging: "`logging`", container::LOGGING_KEYS;
    Template: "a template", templates::TEMPLATE_KEYS;
    OnChange: "`on_change`", templates::ON_CHANGE_KEYS;
    Alerts: "`alerts`", job::ALERTS_KEYS;
}

/// The shape of a value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    /// `[a-z0-9]([a-z0-9-]*[a-z0-9])?`.
    Name,
    /// Any scalar, taken as it is written.
    Text,
    /// A whole number within these two.
    Whole(i64, i64),
    /// `5s`.
    Time,
    /// `256MiB`.
    Size,
    /// `500m`.
    Cpu,
    /// `10%`.
    Percent,
    /// `true` or `false`.
    Bool,
    /// One of these words.
    Words(&'static [&'static str]),
    /// Three octal digits, one `0` before them or none.
    Mode,
    /// Several of a shape.
    List(&'static Shape),
    /// Names to a shape.
    Map(&'static Shape),
    /// A mapping with the keys of a level.
    Section(Level),
    /// The first or the second.
    Either(&'static Shape, &'static Shape),
    /// Nothing that this version acts on.
    Later,
}

pub(super) const NONE: Shape = Shape::Words(&["none"]);

pub(super) const fn whole(range: RangeInclusive<i64>) -> Shape {
    Shape::Whole(*range.start(), *range.end())
}

/// A key, and whether it is acted on.
pub(super) struct Key {
    pub name: &'static str,
    /// What may stand there.
    pub shape: Shape,
    /// What it means, in one sentence.
    pub says: &'static str,
    /// Why it is refused; none if it is acted on.
    pub later: Option<&'static str>,
    /// The value that says the same as leaving it out, so that a file which spells it out is accepted; empty if there is none.
    pub default: &'static str,
}

pub(super) const fn key(name: &'static str, shape: Shape, says: &'static str) -> Key {
    Key { name, shape, says, later: None, default: "" }
}

pub(super) const fn later(name: &'static str, why: &'static str) -> Key {
    later_unless(name, "", why)
}

pub(super) const fn later_unless(name: &'static str, default: &'static str, why: &'static str) -> Key {
    Key { name, shape: Shape::Later, says: why, later: Some(why), default }
}

/// A mapping that is refused key by key, so that one which spells out its defaults is accepted.
pub(super) const fn later_within(name: &'static str, level: Level, why: &'static str) -> Key {
    Key { name, shape: Shape::Section(level), says: why, later: Some(why), default: "none" }
}

/// What people write who come from elsewhere, and our word for it.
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
];

impl Level {
    /// Those whose keys are missed elsewhere, in the order in which one is looked for. The keys of the others (`to`, `path`,
    /// `soft`) say nothing outside of their place.
    pub const MISSED: [Self; 10] = [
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
    ];
}

/// Finds a key in some levels.
pub(super) fn find(levels: &[Level], name: &str) -> Option<&'static Key> {
    levels.iter().find_map(|level| level.keys().iter().find(|key| key.name == name))
}

/// Finds the level outside `levels` that a key belongs to.
pub(super) fn elsewhere(levels: &[Level], name: &str) -> Option<Level> {
    let others = Level::MISSED.into_iter().filter(|level| !levels.contains(level));
    others.into_iter().find(|level| level.keys().iter().any(|key| key.name == name))
}

/// Finds the key of some levels that somebody meant who wrote another word for it, or mistyped it.
pub(super) fn similar(levels: &[Level], name: &str) -> Option<&'static str> {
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
    fn every_synonym_stands_for_a_key_that_exists() {
        for (foreign, ours) in SYNONYMS {
            assert!(find(&Level::MISSED, ours).is_some(), "{ours}");
            assert!(find(&Level::MISSED, foreign).is_none(), "{foreign} is a key of ours");
        }
    }
}
