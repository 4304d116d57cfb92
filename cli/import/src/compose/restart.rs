//! `restart` of a service, and `deploy.restart_policy`, which wins over it.

use std::time::Duration;

use jobspec::validate::rules;
use proto::model::policy::LEAST_DELAY;
use proto::model::{Backoff, Interval, OnExhausted, Restart, RestartOn};

use super::project::Project;
use super::value::Node;

/// Returns what is done after an end. Nothing written is no restart, as compose has it.
pub(super) fn restart(project: &mut Project<'_>, service: &Node) -> Restart {
    if let Some(policy) = service.get("deploy").and_then(|deploy| deploy.get("restart_policy")) {
        return of_policy(project, policy);
    }
    let Some(node) = service.get("restart") else { return never() };
    let text = project.text(node, "restart").unwrap_or("no");
    let (word, attempts) = text.split_once(':').map_or((text, None), |(word, number)| (word, Some(number)));
    let attempts =
        attempts.map(|number| number.parse::<u32>().ok().filter(|n| i64::from(*n) <= rules::ATTEMPTS_MOST));
    match (word, attempts) {
        ("no" | "false", None) => never(),
        ("always" | "unless-stopped", None) => endless(RestartOn::Any),
        ("on-failure", None | Some(Some(0))) => endless(RestartOn::Failure),
        ("on-failure", Some(Some(attempts))) => limited(attempts, RestartOn::Failure),
        _ => {
            let what = "`no`, `always`, `unless-stopped`, `on-failure` or `on-failure:5`";
            project.expected(node, "restart", what, "").unwrap_or_else(never)
        }
    }
}

/// It runs once, and stays where and as it ended.
const fn never() -> Restart {
    Restart { on: RestartOn::Never, on_exhausted: OnExhausted::Fail, ..Restart::SERVICE }
}

const fn endless(on: RestartOn) -> Restart {
    Restart { attempts: None, on, ..Restart::SERVICE }
}

const fn limited(attempts: u32, on: RestartOn) -> Restart {
    let interval = Interval::Forever;
    Restart { attempts: Some(attempts), interval, on, on_exhausted: OnExhausted::Fail, ..Restart::SERVICE }
}

fn of_policy(project: &mut Project<'_>, policy: &Node) -> Restart {
    project.known_keys(policy, "`restart_policy`", &["condition", "delay", "max_attempts", "window"]);
    let on = match project.text_of(policy, "condition") {
        None | Some("any") => RestartOn::Any,
        Some("on-failure") => RestartOn::Failure,
        Some("none") => return never(),
        Some(_) => {
            let node = policy.get("condition").unwrap_or(policy);
            return project
                .expected(node, "condition", "`any`, `on-failure` or `none`", "")
                .unwrap_or_else(never);
        }
    };
    let most = policy.get("max_attempts");
    let attempts = most.and_then(|node| project.whole(node, "max_attempts", 0, rules::ATTEMPTS_MOST));
    let mut restart = match attempts.and_then(|attempts| u32::try_from(attempts).ok()) {
        None | Some(0) => endless(on),
        Some(attempts) => limited(attempts, on),
    };
    let mut time = |key| policy.get(key).and_then(|node| project.duration(node, key));
    if let Some(delay) = time("delay").map(|delay| delay.max(LEAST_DELAY)) {
        (restart.delay, restart.max_delay, restart.backoff) = (delay, delay, Backoff::Constant);
    }
    let window = time("window").filter(|window| *window >= Duration::from_secs(1));
    if let Some(window) = window.filter(|_| restart.attempts.is_some()) {
        restart.interval = Interval::Window(window);
    }
    restart
}

#[cfg(test)]
mod tests {
    use super::super::testing::{faults, task};
    use super::*;

    fn read(service: &str) -> Restart {
        let (group, task) = task(&format!("services:\n  web:\n    image: nginx\n    {service}\n"));
        task.restart.unwrap_or(group.restart)
    }

    #[test]
    fn every_word_has_its_policy() {
        assert_eq!(read("tty: true"), never());
        assert_eq!(read("restart: \"no\""), never());
        assert_eq!(read("restart: no"), never());
        assert_eq!(read("restart: always"), endless(RestartOn::Any));
        assert_eq!(read("restart: unless-stopped"), endless(RestartOn::Any));
        assert_eq!(read("restart: on-failure"), endless(RestartOn::Failure));
        assert_eq!(read("restart: on-failure:5"), limited(5, RestartOn::Failure));
        let said = faults("services: {web: {image: nginx, restart: allways}}");
        assert!(said.contains("`restart` is `allways`, expected `no`"), "{said}");
    }

    #[test]
    fn a_policy_of_deploy_wins() {
        let restart = read(
            "restart: always\n    deploy: {restart_policy: {condition: on-failure, delay: 5s, max_attempts: 3, window: 2m}}",
        );
        assert_eq!((restart.attempts, restart.on), (Some(3), RestartOn::Failure));
        assert_eq!((restart.delay, restart.backoff), (Duration::from_secs(5), Backoff::Constant));
        assert_eq!(restart.interval, Interval::Window(Duration::from_secs(120)));
        assert_eq!(read("deploy: {restart_policy: {condition: none}}"), never());
    }
}
