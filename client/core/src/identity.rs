//! Decides what an agent may do before the servers have confirmed its identity.
//!
//! A data directory can reappear on another boot, host or path, and so can a copy of it. Its allocation
//! records then describe work that may have been replaced, or that the original still runs.

use proto::ids::NodeId;

/// The identity under which an agent uses its data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub node: NodeId,
    pub name: String,
    pub machine_id: String,
    pub boot_id: String,
    /// The canonical path of the data directory.
    pub data_dir: String,
}

/// How the current identity differs from the last one that the servers confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Nothing changed, so tasks may restart without the servers.
    None,
    /// The host rebooted, the node was renamed, or nothing was confirmed yet. No task may start.
    SameHost,
    /// The directory is on another host or path and may be a copy. No task may start, and the registries stay
    /// untouched, because the original uses the same service IDs.
    Moved,
    /// The node ID changed. The allocation records belong to another node and must be discarded.
    NewNode,
}

impl Identity {
    /// Compares this identity with the last confirmed one.
    #[must_use]
    pub fn change_since(&self, confirmed: Option<&Self>) -> Change {
        match confirmed {
            Some(old) if old == self => Change::None,
            Some(old) if old.node != self.node => Change::NewNode,
            Some(old) if (&old.machine_id, &old.data_dir) != (&self.machine_id, &self.data_dir) => {
                Change::Moved
            }
            _ => Change::SameHost,
        }
    }

    /// Encodes the identity with one field per line.
    #[must_use]
    pub fn encode(&self) -> String {
        let Self { node, name, machine_id, boot_id, data_dir } = self;
        format!("{node}\n{name}\n{machine_id}\n{boot_id}\n{data_dir}\n")
    }

    /// Decodes the result of [`Identity::encode`]. Returns `None` for any other text.
    #[must_use]
    pub fn decode(text: &str) -> Option<Self> {
        let mut lines = text.strip_suffix('\n')?.splitn(5, '\n').map(str::to_owned);
        Some(Self {
            node: lines.next()?.parse().ok()?,
            name: lines.next()?,
            machine_id: lines.next()?,
            boot_id: lines.next()?,
            data_dir: lines.next()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_needs_a_confirmation() {
        let text = format!("{}\nn1\n\nboot\n/data\n", NodeId(7));
        let old = Identity::decode(&text).expect("a valid identity");
        assert_eq!(old.encode(), text);
        let change = |new: Identity| new.change_since(Some(&old));
        assert_eq!(change(old.clone()), Change::None);
        assert_eq!(old.change_since(Identity::decode("garbage\n").as_ref()), Change::SameHost);
        assert_eq!(change(Identity { boot_id: "next".into(), ..old.clone() }), Change::SameHost);
        assert_eq!(change(Identity { name: "n2".into(), ..old.clone() }), Change::SameHost);
        assert_eq!(change(Identity { machine_id: "other".into(), ..old.clone() }), Change::Moved);
        assert_eq!(change(Identity { data_dir: "/copy".into(), ..old.clone() }), Change::Moved);
        assert_eq!(change(Identity { node: NodeId(8), ..old.clone() }), Change::NewNode);
    }
}
