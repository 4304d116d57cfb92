//! Who may use the cluster, and the secrets that it keeps.

pub(super) mod apply;
pub(super) mod credentials;
pub(super) mod enrollment;
pub mod logins;
mod member_names;
pub(super) mod members;
pub mod secrets;
pub(super) mod tokens;
