//! Changes the ingress settings, records certificate orders, and keeps the routes of jobs apart.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::ids::JobKey;
use proto::model::{Job, Route};

use crate::state::apply::ApplyResult;
use crate::state::ingress::{AcmeSettings, CertificateRecord, IngressChange, IngressSettings, OrderStep};
use crate::state::table::{for_each_value, retain};
use crate::state::{Rejection, State};

/// Every change of a route sends all routes to the ingress nodes, and each host may cost an order.
const ROUTES_PER_NAMESPACE: usize = 1000;

impl State {
    pub(in crate::state) fn change_ingress(&mut self, change: IngressChange) -> ApplyResult {
        let before = self.ingress.clone();
        match change {
            IngressChange::Configure { before, after } => self.configure_ingress(&before, after),
            IngressChange::Retry(key) => self.retry_orders(&key),
            IngressChange::Progress { acme, host, step } => self.record_order(&acme, host, step),
        }?;
        Ok(self.written(self.ingress != before))
    }

    fn configure_ingress(
        &mut self,
        before: &IngressSettings,
        after: IngressSettings,
    ) -> Result<(), Rejection> {
        if *self.ingress.settings != *before {
            return Err(changed_concurrently());
        }
        if let Some(ui) = after.ui_host.as_ref().map(Route::new)
            && let Some((job, route)) = self.claimed_routes().find(|(_, route)| route.host == ui.host)
        {
            let message = format!("job `{job}` has a route for {}", route.host);
            return Err(Rejection::refused(message).hint("choose another name for the web UI"));
        }
        if after.acme != before.acme {
            self.ingress.account = None;
            for_each_value(&mut self.ingress.certificates, |record| {
                *record = CertificateRecord { issued: record.issued.take(), ..CertificateRecord::default() };
            });
        }
        // The web UI has no job whose orders a user could retry.
        after.ui_host.iter().for_each(|host| self.make_due(host));
        self.ingress.settings = Arc::new(after);
        Ok(())
    }

    fn retry_orders(&mut self, key: &JobKey) -> Result<(), Rejection> {
        let job = self.require_job(key)?.current().job.clone();
        job.routes().for_each(|route| self.make_due(&route.host));
        Ok(())
    }

    fn make_due(&mut self, host: &str) {
        if let Some(failure) = self.ingress.certificates.get_mut(host).and_then(|it| it.failure.as_mut()) {
            failure.retry_at = self.now;
        }
    }

    fn record_order(&mut self, acme: &AcmeSettings, host: String, step: OrderStep) -> Result<(), Rejection> {
        let sealed = match &step {
            OrderStep::Registered(account) => Some(&account.credentials),
            OrderStep::Ordered(order) => Some(&order.key),
            OrderStep::Issued(issued) => Some(&issued.pem),
            OrderStep::Failed { .. } => None,
        };
        let key_id = self.secrets.key.as_ref().map(|key| key.id);
        if self.ingress.settings.acme != *acme || sealed.is_some_and(|it| Some(it.key_id) != key_id) {
            return Err(changed_concurrently());
        }
        let record = self.ingress.certificates.entry(host).or_default();
        match step {
            OrderStep::Registered(account) => self.ingress.account = Some(Arc::new(account)),
            OrderStep::Ordered(order) => record.order = Some(order),
            OrderStep::Issued(issued) => {
                *record = CertificateRecord { issued: Some(issued), ..<_>::default() }
            }
            OrderStep::Failed { message, is_account_lost, retry_after } => {
                record.fail(message, retry_after, self.now);
                self.ingress.account.take_if(|_| is_account_lost);
            }
        }
        self.remove_unused_certificates();
        Ok(())
    }

    fn remove_unused_certificates(&mut self) {
        let routed =
            self.claimed_routes().map(|(_, route)| &route.host).chain(&self.ingress.settings.ui_host);
        let routed: BTreeSet<String> = routed.cloned().collect();
        retain(&mut self.ingress.certificates, |host, record| {
            routed.contains(host) || record.issued.as_ref().is_some_and(|it| it.expires_at > self.now)
        });
    }

    /// Returns the routes that jobs have, or would get back in a rollback. A route may appear more than once.
    pub fn claimed_routes(&self) -> impl Iterator<Item = (&JobKey, &Route)> {
        let records = self.job_indexes.routed.iter().filter_map(|key| self.jobs.get(key));
        records.flat_map(|record| record.claimed_routes().map(|route| (&*record.key, route)))
    }

    /// Refuses a job that has a host of another namespace or of the web UI, or the host and the path of another job.
    /// `pending` are jobs that will be submitted before it. The message names no job of another namespace.
    #[must_use]
    pub fn reject_route_conflict(&self, job: &Job, pending: &[Job]) -> Option<Rejection> {
        job.routes().next()?;
        let (key, refuse) = (&job.key, Rejection::refused);
        let pending = pending.iter().flat_map(|other| other.routes().map(|route| (&other.key, route)));
        let others: Vec<_> =
            self.claimed_routes().chain(pending).filter(|(other, _)| *other != key).collect();
        let siblings =
            others.iter().filter(|(other, _)| other.namespace == key.namespace).map(|(_, route)| *route);
        if siblings.chain(job.routes()).map(Route::name).collect::<BTreeSet<_>>().len() > ROUTES_PER_NAMESPACE
        {
            let message =
                format!("namespace `{}` would have more than {ROUTES_PER_NAMESPACE} routes", key.namespace);
            return Some(refuse(message));
        }
        let tcp_routes = others.iter().map(|(_, route)| *route).chain(job.routes());
        if tcp_routes.filter_map(|route| route.tcp).collect::<BTreeSet<_>>().len() > Route::MAX_TCP_ROUTES {
            return Some(refuse(format!(
                "the cluster would have more than {} TCP routes",
                Route::MAX_TCP_ROUTES
            )));
        }

        job.routes().find_map(|route| {
            let refuse = |reason: &str| {
                refuse(format!("job `{key}` cannot have the route {}: {reason}", route.name()))
            };
            if self.ingress.settings.ui_host.as_ref() == Some(&route.host) {
                return Some(refuse("the web UI has that host").hint("choose another host"));
            }
            if let Some(port) = route.tcp {
                let is_routed = others.iter().any(|(_, taken)| taken.tcp == route.tcp);
                let reason = if is_routed {
                    "another job has it".to_owned()
                } else {
                    self.obstacle_to_tcp_route(key, port)?
                };
                return Some(refuse(&reason).hint("choose another port"));
            }
            others.iter().filter(|(_, taken)| taken.shares_host(route)).find_map(|(other, taken)| {
                if other.namespace != key.namespace {
                    let hint = "choose another host; `minijob ingress status` shows its owner to an admin";
                    return Some(refuse("the host belongs to another namespace").hint(hint));
                }
                let hint = format!(
                    "choose another `path`, or first deploy `{other}` without the route, or purge it"
                );
                (taken.name() == route.name()).then(|| refuse(&format!("job `{other}` has it")).hint(hint))
            })
        })
    }
}

fn changed_concurrently() -> Rejection {
    Rejection::conflict("the ingress settings were changed concurrently").hint("try again")
}
