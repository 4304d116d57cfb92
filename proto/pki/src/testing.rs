//! Certificates for tests.

use proto::time::Timestamp;

use crate::ca::Ca;
use crate::identity::{Identity, PendingIdentity};
use crate::member::{Member, Role};
use crate::tls::{Credentials, Trust};

/// A whole second, because certificates have no finer resolution.
pub(crate) const NOW: Timestamp = Timestamp(1_800_000_000_000);

pub(crate) fn ca() -> Ca {
    Ca::create("test").unwrap()
}

pub(crate) fn member(role: Role, name: &str, id: u64) -> Member {
    Member { role, name: name.into(), id }
}

pub(crate) fn issue(ca: &Ca, member: &Member, now: Timestamp) -> Identity {
    let pending = PendingIdentity::new().unwrap();
    pending.with_certificate(ca.issue(pending.request(), member, &[], now).unwrap()).unwrap()
}

pub(crate) fn trust(ca: &Ca) -> Trust {
    Trust::from_pem(&ca.certificate_pem()).unwrap()
}

/// Returns member credentials that are valid at the current wall-clock time.
pub(crate) fn credentials(ca: &Ca, role: Role, name: &str, id: u64) -> Credentials {
    Credentials::for_member(issue(ca, &member(role, name, id), proto::time::now()), trust(ca))
}
