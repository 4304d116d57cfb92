//! The alert condition for API tokens that expire soon or have expired.

use std::time::Duration;

use proto::model::{AlertKind, AlertSubject};
use proto::time::Timestamp;

use super::conditions::{Condition, new_alert};
use crate::state::ApiToken;

/// How long before its expiry a token raises an alert.
const WARNING_TIME: Duration = Duration::from_hours(7 * 24);
/// A token with a shorter TTL is meant for one session or one pipeline, and is expected to expire.
const MIN_TTL: Duration = Duration::from_hours(24);

pub(super) fn expiring(token: &ApiToken, now: Timestamp) -> Option<Condition> {
    let is_watched = !token.is_replaced && token.spec.ttl >= Some(MIN_TTL);
    let at = token.expires_at().filter(|at| is_watched && at.since(now) <= WARNING_TIME)?;
    let (name, has_expired) = (&token.spec.name, token.has_expired(now));
    let verb = if has_expired { "expired" } else { "expires" };
    let summary = format!("API token `{name}` {verb} at {at}");
    let mut alert = new_alert(AlertKind::TokenExpiring, AlertSubject::Token(name.clone()), now, summary);
    alert.details = vec![format!("if it is no longer needed, run `minijob token revoke {name}`")];
    alert.next = format!("minijob token rotate {name}");
    Some(Condition::with_causes(alert, [verb]))
}
