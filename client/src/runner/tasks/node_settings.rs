//! The node's settings that affect how tasks start.

use super::user::UserPolicy;
use super::variables::NodeVariables;
use super::volumes::VolumePolicy;

/// What this node is and allows. It may change while the agent runs; a start goes by what holds when it is prepared.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// Where tasks run.
    pub node: NodeVariables,
    /// As whom.
    pub users: UserPolicy,
    /// With what of the machine.
    pub volumes: VolumePolicy,
}
