//! Proptest strategies for the `update` and `migrate` policies.

use proptest::prelude::*;
use proptest::{option, sample};
use proto::model::{Group, JobType, Migrate, OnCrash, Order, Probe, RoleCheck, Update};

use super::millis;

fn migrate() -> impl Strategy<Value = Migrate> {
    (1u32..=10_000, millis(0, 1 << 30), millis(1, 1 << 30)).prop_map(|(max_parallel, min, more)| Migrate {
        max_parallel,
        min_healthy_time: min,
        healthy_deadline: min + more,
    })
}

fn update() -> impl Strategy<Value = Update> {
    let order = option::of(sample::select(vec![Order::StartFirst, Order::StopFirst]));
    let flags = (option::of(any::<bool>()), any::<bool>());
    (order, migrate(), millis(1, 1 << 30), 0u32..3, flags).prop_map(
        |(order, timing, more, canary, (auto_revert, auto_promote))| Update {
            order,
            max_parallel: timing.max_parallel,
            min_healthy_time: timing.min_healthy_time,
            healthy_deadline: timing.healthy_deadline,
            progress_deadline: timing.healthy_deadline + more,
            auto_revert,
            canary,
            auto_promote,
            on_crash: OnCrash::WORDS[canary as usize % 2].1,
            crash_deadline: (canary == 1 && auto_promote).then_some(timing.healthy_deadline),
        },
    )
}

/// Adds random policies to a group, without the settings that would be invalid for it.
pub(super) fn with_policies(group: impl Strategy<Value = Group>) -> impl Strategy<Value = Group> {
    (group, option::of(update()), migrate()).prop_map(|(mut group, update, migrate)| {
        if group.kind == JobType::Service {
            group.migrate = migrate;
        }
        let Some(update) = update.filter(|_| !group.kind.is_batch()) else { return with_primary(group) };
        group.update = update;
        let has_static_port = group.ports.values().any(|port| port.number.is_some());
        if has_static_port || group.has_fence() {
            group.update.order.take_if(|order| *order == Order::StartFirst);
        }
        let may_overlap = !has_static_port && group.stop_first_reason().is_none();
        group.update.canary = if may_overlap { update.canary.min(group.count) } else { 0 };
        group.update.auto_promote &= group.update.canary > 0;
        for service in group.services.iter_mut().filter(|_| group.update.canary > 0) {
            service.canary_tags = service.tags.iter().rev().cloned().collect();
        }
        group
    })
}

/// Gives a service with the default `update` policy a `primary` check, which excludes most other policies.
fn with_primary(mut group: Group) -> Group {
    if let Some(service) = group.services.first().filter(|_| group.kind == JobType::Service) {
        let probe = Probe::Script(vec!["is-primary".into()]);
        group.primary = Some(Box::new(RoleCheck::new(probe, service.task.clone(), None)));
        group.migrate.max_parallel = 1;
    }
    group
}
