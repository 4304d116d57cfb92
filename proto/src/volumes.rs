//! What the leader asks an agent to do with the data of volumes. Each [`Request`] has an exec connection of its own, and
//! ends when that connection does. See `docs/design/volumes.md`.
//!
//! `wire::volumes` converts these types to and from protobuf messages.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::model::{DataFlag, DataState, Volume};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The namespace whose permissions apply.
    pub namespace: String,
    pub volumes: Vec<Volume>,
    pub operation: Operation,
    /// The ID of the transfer that the request belongs to, for the agent's log.
    pub transfer: Option<u64>,
}

/// An operation has no reply unless one is described.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Replies with [`Reply::Sizes`] within two seconds. The size of a large volume may be some
    /// minutes old, or still unknown.
    Measure,
    /// Replies with [`Reply::Inspections`].
    Inspect,
    /// Replies with [`Reply::Answers`]: whether each host path exists.
    Find,
    /// Replies with [`Reply::States`]. An entry is `None` if the volume holds no data of this node, or if the
    /// namespace may not use it.
    Examine,
    /// Gives each existing volume a mark unless it has one, and sets its flag. Replies like [`Self::Examine`].
    Mark(Option<DataFlag>),
    /// Puts a file with this number in its name into each existing volume, and replies with [`Reply::ProbePlaced`].
    /// Removes the files at [`Input::End`].
    Probe(u64),
    /// Replies with [`Reply::ProbeFound`]: whether one of the volumes is, or lies in, a volume with that probe.
    FindProbe(u64),
    /// Empties the volumes, keeps their data on the node under this tag, and removes their marks. Replies with
    /// [`Reply::Answers`]: whether each had data. A repeated request completes the first one, and changes nothing else.
    SetAside(String),
    /// Undoes [`Self::SetAside`], even an interrupted one, and discards what was written since. Idempotent.
    PutBack(String),
    /// Replaces the data of the only volume with a copy of what was set aside under this tag.
    CopyBack(String),
    /// Deletes what was set aside under this tag.
    RemoveAside(String),
    /// Creates the missing volumes.
    Create,
    /// Deletes the data of the volumes.
    Remove,
    /// Waits for the sender, and mirrors its volumes. Replies with the [`Reply::Port`] to which it must connect.
    Receive(Ticket),
    /// Copies the volumes once for each [`Input::Pass`], and replies with [`Reply::Progress`].
    Send { to: NodeId, port: u16, ticket: Ticket },
    /// Sends the only volume as a tar file in [`Reply::Archive`]. With `is_stopped`, it fails if a task can write to
    /// the volume.
    Export { is_stopped: bool },
    /// Replaces the data of the only volume with the tar file in [`Input::Archive`].
    Import,
}

impl Operation {
    /// Returns the name for a log line. The `Debug` output would reveal the secret of a [`Ticket`].
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Measure => "measure",
            Self::Inspect => "inspect",
            Self::Find => "find",
            Self::Examine => "examine",
            Self::Mark(_) => "mark",
            Self::Probe(_) => "probe",
            Self::FindProbe(_) => "find_probe",
            Self::SetAside(_) => "set_aside",
            Self::PutBack(_) => "put_back",
            Self::CopyBack(_) => "copy_back",
            Self::RemoveAside(_) => "remove_aside",
            Self::Create => "create",
            Self::Remove => "remove",
            Self::Receive(_) => "receive",
            Self::Send { .. } => "send",
            Self::Export { .. } => "export",
            Self::Import => "import",
        }
    }
}

/// What the leader sends while a request runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    Pass(Pass),
    /// The next part of a tar file.
    Archive(Bytes),
    /// No more input follows. The request keeps running.
    End,
}

/// What the agent sends while a request runs. Each list has one entry for each volume of the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// In bytes.
    Sizes(Vec<Option<u64>>),
    Inspections(Vec<Inspection>),
    Answers(Vec<bool>),
    States(Vec<Option<DataState>>),
    ProbePlaced,
    ProbeFound(bool),
    /// A TCP port.
    Port(u16),
    Progress(Progress),
    /// The next part of a tar file.
    Archive(Bytes),
}

impl Reply {
    /// Returns the length of the reply's list, if it is one.
    #[must_use]
    pub fn entries(&self) -> Option<usize> {
        match self {
            Self::Sizes(list) => Some(list.len()),
            Self::Inspections(list) => Some(list.len()),
            Self::Answers(list) => Some(list.len()),
            Self::States(list) => Some(list.len()),
            Self::ProbePlaced
            | Self::ProbeFound(_)
            | Self::Port(_)
            | Self::Progress(_)
            | Self::Archive(_) => None,
        }
    }
}

/// The content of one variant of [`Reply`].
pub trait FromReply: Sized {
    /// Returns `None` for any other variant.
    fn from_reply(reply: Reply) -> Option<Self>;
}

macro_rules! impl_from_reply {
    ($variant:ident, $content:ty) => {
        impl FromReply for $content {
            fn from_reply(reply: Reply) -> Option<Self> {
                match reply {
                    Reply::$variant(content) => Some(content),
                    _ => None,
                }
            }
        }
    };
}

impl_from_reply!(Sizes, Vec<Option<u64>>);
impl_from_reply!(Inspections, Vec<Inspection>);
impl_from_reply!(Answers, Vec<bool>);
impl_from_reply!(States, Vec<Option<DataState>>);
impl_from_reply!(ProbeFound, bool);
impl_from_reply!(Port, u16);
impl_from_reply!(Progress, Progress);

impl FromReply for () {
    fn from_reply(reply: Reply) -> Option<Self> {
        match reply {
            Reply::ProbePlaced => Some(()),
            _ => None,
        }
    }
}

/// Pairs the sender and the receiver of one move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// Selects the receiver. Other processes on its node can see this number.
    pub id: u64,
    pub secret: [u64; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pass {
    /// The job may be running.
    Live,
    /// The job has stopped. The pass ends when the copy is verified and on the receiver's disk.
    Last,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The bytes that this pass has read so far.
    Read(u64),
    PassDone,
}

/// The state of a volume on one node. A missing volume has no data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inspection {
    pub has_data: bool,
    /// The disk space that the volume uses.
    pub bytes: u64,
    /// Identifies the file system on its node.
    pub device: u64,
    /// The bytes that a copy may add to that file system.
    pub available: u64,
    /// Describes the first file that only a namespace with `allow_root` may put into a volume.
    pub forbidden: Option<String>,
}
