//! Labels for deriving a separate secret from the cluster key for each purpose (`ClusterKey::secret`).
//! Changing a label changes the secret.

/// Authenticates servers to each other, including those that have not joined yet. See [`crate::tls::Keys`].
pub const PEER: &str = "peer";
/// Authenticates both sides of a server's enrollment, see [`crate::enroll`]. Join tokens are derived from it.
pub const ENROLL: &str = "enroll";
/// Encrypts the CA's private key in the replicated state. Also the label for [`crate::seal`].
pub const AUTHORITY: &str = "authority";
/// Wraps the key that encrypts secrets. Also the label for [`crate::seal`].
pub const SECRETS: &str = "secrets";
/// Encrypts the session cookies of the web UI. Also the label for [`crate::seal`].
pub const SESSION: &str = "session";
