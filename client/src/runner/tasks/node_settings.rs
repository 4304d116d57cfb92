//! The node's settings that affect how tasks start.

use super::user::UserPolicy;
use super::variables::NodeVariables;
use super::volumes::VolumePolicy;

/// The node's variables and policies. They can be reloaded; each start uses the values current at that time.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    pub node: NodeVariables,
    pub users: UserPolicy,
    pub volumes: VolumePolicy,
}
