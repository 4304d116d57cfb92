//! Chooses the host ports of an allocation, and decides which of them to check before a task starts.

use std::collections::BTreeMap;

use proto::model::{DYNAMIC_PORTS, Group, Lifecycle, Network, Port};

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no free port in the range {}-{} on this host", DYNAMIC_PORTS.start(), DYNAMIC_PORTS.end())]
pub struct NoFreePortError;

/// Gives every requested port a number. Static ports and the ports in `kept` keep theirs. Any other port gets the
/// next number that `is_free` accepts, searching from an offset derived from `seed`.
///
/// # Errors
/// If `is_free` accepts too few numbers.
pub fn choose(
    requested: &BTreeMap<String, Port>,
    kept: BTreeMap<String, u16>,
    seed: u64,
    is_free: impl Fn(u16) -> bool,
) -> Result<BTreeMap<String, u16>, NoFreePortError> {
    let mut chosen = kept;
    chosen.extend(requested.iter().filter_map(|(name, port)| Some((name.clone(), port.number?))));
    let count = u64::from(DYNAMIC_PORTS.end() - DYNAMIC_PORTS.start()) + 1;
    let mut candidates =
        (0..count).map(|offset| DYNAMIC_PORTS.start() + ((seed % count + offset) % count) as u16);
    for name in requested.keys() {
        if !chosen.contains_key(name) {
            let number = candidates.find(|port| !chosen.values().any(|own| own == port) && is_free(*port));
            chosen.insert(name.clone(), number.ok_or(NoFreePortError)?);
        }
    }
    Ok(chosen)
}

/// Returns whether `port` must be free before `task` starts, provided that no other task of the group is running.
///
/// A poststop task cleans up, so it needs no port and sees the numbers that the other tasks had. A prestart task
/// may be the one that stops the holder of a static port, so that check is left to the next task. A sidecar could
/// start during the prestart task and prevent the later check, so a group with sidecars has no such exception.
#[must_use]
pub fn must_be_free(group: &Group, task: &str, port: &Port) -> bool {
    match group.tasks.get(task).map(|task| task.lifecycle) {
        None | Some(Lifecycle::Poststop) => false,
        Some(Lifecycle::Prestart { sidecar: false }) => {
            port.number.is_none() || group.tasks.values().any(|task| task.lifecycle.is_sidecar())
        }
        Some(_) => true,
    }
}

/// Returns whether the port named `name` is checked before `task` starts beside running tasks of its group. This
/// applies to the ports of the task's services, whose health checks would reach another program. Docker itself
/// refuses to publish a port that is in use.
#[must_use]
pub fn is_served_by(group: &Group, task: &str, name: &str) -> bool {
    let container = group.listener(name).and_then(|listener| group.tasks.get(listener)?.container());
    container.is_none_or(|container| container.network == Network::Host)
        && group.services.iter().any(|service| service.task == task && service.port.as_deref() == Some(name))
}

#[cfg(test)]
mod tests {
    use proto::model::JobType;

    use super::*;
    use crate::testing::spec;

    fn named<T: Copy>(ports: &[(&str, T)]) -> BTreeMap<String, T> {
        ports.iter().map(|(name, port)| ((*name).to_owned(), *port)).collect()
    }

    #[test]
    fn dynamic_ports_avoid_used_ports_and_the_static_ports_of_their_group() {
        let requested = named(&[("a", Port::DYNAMIC), ("b", Port::DYNAMIC), ("c", Port::fixed(20_001))]);
        let chosen = choose(&requested, BTreeMap::new(), 12_000, |port| ![32_000, 20_000].contains(&port));
        assert_eq!(chosen, Ok(named(&[("a", 20_002), ("b", 20_003), ("c", 20_001)])));
    }

    #[test]
    fn only_the_missing_port_is_replaced() {
        let requested = named(&[("a", Port::DYNAMIC), ("b", Port::DYNAMIC)]);
        let chosen = choose(&requested, named(&[("b", 20_000)]), 0, |_| true);
        assert_eq!(chosen, Ok(named(&[("a", 20_001), ("b", 20_000)])));
    }

    #[test]
    fn exhausted_range_is_an_error() {
        let chosen = choose(&named(&[("a", Port::DYNAMIC)]), BTreeMap::new(), 7, |_| false);
        assert_eq!(chosen, Err(NoFreePortError));
        assert_eq!(NoFreePortError.to_string(), "no free port in the range 20000-32000 on this host");
    }

    #[test]
    fn prestart_task_may_free_a_static_port_and_poststop_task_needs_none() {
        let mut group = spec(JobType::Service, &["init", "web", "clean", "proxy"]).group;
        let set = |group: &mut Group, name: &str, to| group.tasks.get_mut(name).unwrap().lifecycle = to;
        set(&mut group, "init", Lifecycle::Prestart { sidecar: false });
        set(&mut group, "clean", Lifecycle::Poststop);
        let checked = |group: &Group, task| {
            [Port::DYNAMIC, Port::fixed(80)].map(|port| must_be_free(group, task, &port))
        };
        assert_eq!(checked(&group, "init"), [true, false]);
        assert_eq!(checked(&group, "web"), [true, true]);
        assert_eq!(checked(&group, "clean"), [false, false]);
        set(&mut group, "proxy", Lifecycle::Prestart { sidecar: true });
        assert_eq!(checked(&group, "init"), [true, true]);
    }
}
