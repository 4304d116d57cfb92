//! The Swarm constants that `stack` shares with the modules of single keys.

/// The label in which Swarm stores the name of the stack.
pub(super) const STACK_LABEL: &str = "com.docker.stack.namespace";

pub(super) const TEMPLATE_MOUNT_HINT: &str = "for one volume per replica, list only the path in the container, and add `x-minijob: {ephemeral: false}` to the service";
