//! Reads the result of a container's own health check, which Docker runs.

use std::time::Duration;

use bollard::models::{ContainerInspectResponse, HealthStatusEnum};
use proto::time::Timestamp;

use super::{AttemptId, Health, Refused, Reply, Shared, unavailable};
use crate::drivers::RefusalKind;

/// Docker's default for both the interval and the timeout of a check.
const DEFAULT_PERIOD: Duration = Duration::from_secs(30);
/// A busy daemon may run a check this much too late.
const MAX_DELAY: Duration = Duration::from_secs(60);

impl Shared {
    pub(super) async fn query_health(&self, id: AttemptId) -> Reply<Health> {
        let client = self.daemon.client().await.map_err(unavailable)?;
        let unknown =
            || Refused { kind: RefusalKind::Unknown, message: format!("no container found for {id}") };
        let inspected = self.inspect(&client, &id).await.map_err(unavailable)?;
        if inspected.as_ref().is_some_and(|inspected| is_outdated(inspected, proto::time::now())) {
            let message = "Docker has stopped running the health check; restart the task".to_owned();
            return Ok(Err(Refused { kind: RefusalKind::Unknown, message }));
        }
        Ok(inspected.as_ref().map(from_inspect).ok_or_else(unknown))
    }
}

/// Returns whether a passing result is too old. With `live-restore`, Docker 20.10 runs no checks after its restart.
fn is_outdated(inspected: &ContainerInspectResponse, now: Timestamp) -> bool {
    let log = inspected.state.as_ref().and_then(|state| state.health.as_ref()?.log.as_ref());
    let Some(ended) = log.and_then(|log| super::state::parse_time(log.last()?.end.as_ref())) else {
        return false;
    };

    let check = inspected.config.as_ref().and_then(|config| config.healthcheck.clone()).unwrap_or_default();
    let period = |nanos: Option<i64>| match nanos {
        Some(nanos @ 1..) => Duration::from_nanos(nanos.unsigned_abs()),
        _ => DEFAULT_PERIOD,
    };
    let max_age = period(check.interval) + period(check.timeout) + MAX_DELAY;
    from_inspect(inspected) == Health::Healthy && now.since(Timestamp(ended)) > max_age
}

pub(super) fn from_inspect(inspected: &ContainerInspectResponse) -> Health {
    let health = inspected.state.as_ref().and_then(|state| state.health.as_ref());
    let last = || {
        let last = health?.log.as_ref()?.last()?;
        let output = last.output.as_deref().unwrap_or_default();
        let line = output.lines().map(str::trim).rev().find(|line| !line.is_empty());
        Some(match (line, last.exit_code) {
            (Some(line), _) => line.to_owned(),
            (None, Some(code)) => format!("exit code {code}"),
            (None, None) => "check failed".to_owned(),
        })
    };
    match health.and_then(|health| health.status) {
        None | Some(HealthStatusEnum::EMPTY | HealthStatusEnum::NONE) => Health::None,
        Some(HealthStatusEnum::STARTING) => Health::Starting(last().unwrap_or_default()),
        Some(HealthStatusEnum::HEALTHY) => Health::Healthy,
        Some(HealthStatusEnum::UNHEALTHY) => Health::Unhealthy(last().unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::{ContainerState, Health as Wire, HealthcheckResult};

    use super::*;

    fn container(status: Option<HealthStatusEnum>, outputs: &[(&str, i64)]) -> ContainerInspectResponse {
        let result = |(output, code): &(&str, i64)| HealthcheckResult {
            output: Some((*output).to_owned()),
            exit_code: Some(*code),
            end: Some("2026-01-01T01:00:00.123456789+01:00".into()),
            ..HealthcheckResult::default()
        };
        let log = Some(outputs.iter().map(result).collect());
        let health = status.map(|status| Wire { status: Some(status), log, ..Wire::default() });
        let state = Some(ContainerState { health, ..ContainerState::default() });
        ContainerInspectResponse { state, ..ContainerInspectResponse::default() }
    }

    #[test]
    fn passing_result_expires() {
        let passing = container(Some(HealthStatusEnum::HEALTHY), &[("fine", 0)]);
        let times = ["2026-01-01T00:01:00Z", "2026-01-01T00:03:00Z"];
        assert_eq!(times.map(|now| is_outdated(&passing, now.parse().unwrap())), [false, true]);
    }

    #[test]
    fn health_includes_last_output_line() {
        assert_eq!(from_inspect(&container(None, &[])), Health::None);
        assert_eq!(from_inspect(&container(Some(HealthStatusEnum::NONE), &[])), Health::None);
        assert_eq!(
            from_inspect(&container(Some(HealthStatusEnum::HEALTHY), &[("fine", 0)])),
            Health::Healthy
        );
        let starting = |outputs| from_inspect(&container(Some(HealthStatusEnum::STARTING), outputs));
        assert_eq!(starting(&[]), Health::Starting(String::new()));
        assert_eq!(starting(&[("no table yet", 1)]), Health::Starting("no table yet".into()));
        let bad = |outputs| from_inspect(&container(Some(HealthStatusEnum::UNHEALTHY), outputs));
        assert_eq!(
            bad(&[("before", 1), ("\nno such table\n\n", 1)]),
            Health::Unhealthy("no such table".into())
        );
        assert_eq!(bad(&[("", 7)]), Health::Unhealthy("exit code 7".into()));
    }
}
