//! The parts of a project that the settings of a service can refer to.

use super::environment::Environment;
use super::value::Node;

pub(super) struct ServiceContext<'n> {
    pub env: &'n Environment,
    pub root: &'n Node,
}
