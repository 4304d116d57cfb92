//! Virtual addresses, host ports and the ingress.

pub(super) mod addresses;
mod apply;
pub mod ingress;
pub(super) mod ports;
