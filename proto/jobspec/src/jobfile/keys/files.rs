//! The keys of what a task finds on disk.

use super::shape::Shape::{Bool, Duration, Either, List, Mode, Name, Table, Text, Words};
use super::tables::acted;
use super::{Key, Level};

pub(super) const VOLUME: &[Key] = &[
    acted("host", Name, "The volume that the agent declares under this name"),
    acted("path", Text, "An absolute path of the node, where the agent allows it"),
    acted("read_only", Bool, "Whether nobody may write to it"),
    acted(
        "docker",
        Text,
        "The volume that the node's container engine keeps under this name, for containers",
    ),
    acted("shared", Bool, "Whether its data is on every node that has it, or need not be"),
];

pub(super) const MOUNT: &[Key] = &[
    acted("volume", Name, "A volume of the group"),
    acted("to", Text, "The absolute path at which the task finds it"),
    acted("read_only", Bool, "Whether this task may not write to it"),
];

pub(super) const FILE: &[Key] = &[
    acted("to", Text, "Where, relative to the task's directory, or an absolute path in a container"),
    acted("content", Text, "What is in it"),
    acted("from", Text, "The file whose content it has, relative to the job file; at most 256KiB"),
    acted("base64", Text, "What is in it, where that is no text, in Base64"),
    acted("mode", Mode, "Permission bits in octal; 0644 if it is not written"),
];

pub(super) const TEMPLATE: &[Key] = &[
    acted("to", Text, "Where, relative to the task's directory; a container finds that at `/minijob/task`"),
    acted("content", Text, "What it is made of, in Jinja's language"),
    acted("from", Text, "The file that has that, relative to the job file; at most 256KiB"),
    acted("mode", Mode, "Permission bits in octal; 0644 if it is not written"),
    acted(
        "on_change",
        Either(&Words(&["restart", "none"]), &Table(Level::OnChange)),
        "What follows when it would read otherwise; `restart` if it is not written: one allocation after another",
    ),
    acted("quiet", Duration, "Changes within this time are one; 1s if it is not written"),
    acted(
        "splay",
        Duration,
        "Up to this much later, each allocation at a moment of its own; 0s if it is not written",
    ),
];

pub(super) const ON_CHANGE: &[Key] = &[
    acted("signal", Text, "The file changes, and the task gets this signal"),
    acted("reload", List(&Text), "The file changes, and this program runs beside the task"),
];

pub(super) const ENV_FILE: &[Key] = &[
    acted("path", Text, "The file: relative to the job file, or absolute on the node"),
    acted("on_node", Bool, "Whether the agent reads it before each start"),
    acted("optional", Bool, "Whether it may be missing"),
];
