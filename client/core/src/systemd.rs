//! Parses `systemctl show` output into the states of external services.

use std::time::Duration;

use proto::model::{Neighbour, NeighbourKind, NeighbourState};
use proto::time::Timestamp;

/// What is asked of each unit.
pub const PROPERTIES: &str = "Id,LoadState,ActiveState,SubState,Result,ExecMainCode,ExecMainStatus,MainPID,StateChangeTimestampMonotonic";

/// One unit, and the process whose end is news of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unit {
    /// How it is.
    pub neighbour: Neighbour,
    /// Its main process; none: it has none.
    pub main: Option<i32>,
}

/// Reads the answer for several units. `awake` is how long the machine has been awake at `now`.
#[must_use]
pub fn read(shown: &str, awake: Duration, now: Timestamp) -> Vec<Unit> {
    shown.split("\n\n").filter_map(|block| unit(block, awake, now)).collect()
}

fn unit(block: &str, awake: Duration, now: Timestamp) -> Option<Unit> {
    let get = |key: &str| {
        let mut pairs = block.lines().filter_map(|line| line.split_once('='));
        pairs.find(|(name, _)| *name == key).map(|(_, value)| value).unwrap_or_default()
    };
    let name = Some(get("Id")).filter(|name| !name.is_empty())?.to_owned();
    let (state, why) = match (get("LoadState"), get("ActiveState"), get("SubState")) {
        ("not-found", ..) => (NeighbourState::Down, "there is no such unit".to_owned()),
        (_, "active" | "reloading", _) => (NeighbourState::Running, String::new()),
        // It fails again and again, and systemd waits before the next try.
        (_, "activating", "auto-restart") => {
            (NeighbourState::Down, format!("{}, and is started again", end(get)))
        }
        (_, "activating" | "deactivating" | "maintenance", _) => (NeighbourState::Changing, String::new()),
        (_, "failed", _) => (NeighbourState::Down, end(get)),
        _ => (NeighbourState::Down, "was stopped".to_owned()),
    };
    let changed = get("StateChangeTimestampMonotonic").parse().ok().filter(|at| *at > 0);
    let ago = changed.map(|at| awake.saturating_sub(Duration::from_micros(at))).unwrap_or_default();
    let since = Timestamp(now.0.saturating_sub(proto::time::millis(ago)));
    let main = get("MainPID").parse().ok().filter(|pid| *pid > 0);
    Some(Unit { neighbour: Neighbour { kind: NeighbourKind::Unit, name, state, why, since }, main })
}

/// Says how its main process ended, in systemd's words where nothing else is known. Codes are those of `waitid`.
fn end<'a>(get: impl Fn(&str) -> &'a str) -> String {
    match (get("Result"), get("ExecMainCode"), get("ExecMainStatus")) {
        ("oom-kill", ..) => "was killed for memory".into(),
        ("timeout", ..) => "did not start or stop in time".into(),
        (_, "1", status) => format!("exited with {status}"),
        (_, "2" | "3", status) => {
            let name = status.parse().map(proto::signals::show).unwrap_or_else(|_| status.to_owned());
            format!("was killed by {name}")
        }
        (result, ..) => format!("failed ({result})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AWAKE: Duration = Duration::from_secs(100);
    const NOW: Timestamp = Timestamp(1_000_000);

    fn one(said: &str) -> Unit {
        read(&format!("Id=nginx.service\nLoadState=loaded\n{said}\n"), AWAKE, NOW).remove(0)
    }

    fn why(said: &str) -> String {
        let neighbour = one(said).neighbour;
        assert_eq!(neighbour.state, NeighbourState::Down, "{neighbour:?}");
        neighbour.why
    }

    #[test]
    fn a_unit_that_runs_says_since_when_and_by_which_process() {
        let unit =
            one("ActiveState=active\nSubState=running\nMainPID=42\nStateChangeTimestampMonotonic=90000000");
        assert_eq!((unit.neighbour.state, unit.main), (NeighbourState::Running, Some(42)));
        assert_eq!(unit.neighbour.since, Timestamp(990_000), "10 s ago");
    }

    #[test]
    fn one_that_is_down_says_how_it_ended() {
        let failed = |rest| why(&format!("ActiveState=failed\nSubState=failed\n{rest}"));
        assert_eq!(failed("Result=exit-code\nExecMainCode=1\nExecMainStatus=3"), "exited with 3");
        assert_eq!(failed("Result=signal\nExecMainCode=2\nExecMainStatus=9"), "was killed by SIGKILL");
        assert_eq!(failed("Result=oom-kill\nExecMainCode=2\nExecMainStatus=9"), "was killed for memory");
        assert_eq!(why("ActiveState=inactive\nSubState=dead\nResult=success"), "was stopped");
        let loops = "ActiveState=activating\nSubState=auto-restart\nResult=exit-code\nExecMainCode=1\nExecMainStatus=1";
        assert_eq!(why(loops), "exited with 1, and is started again");
        let missing =
            read("Id=nignx.service\nLoadState=not-found\nActiveState=inactive", AWAKE, NOW).remove(0);
        assert_eq!(missing.neighbour.why, "there is no such unit");
    }

    #[test]
    fn several_come_in_one_answer() {
        let all =
            read("Id=a.service\nActiveState=active\n\nId=b.service\nActiveState=inactive\n", AWAKE, NOW);
        assert_eq!(
            all.iter().map(|unit| unit.neighbour.name.as_str()).collect::<Vec<_>>(),
            ["a.service", "b.service"]
        );
    }
}
