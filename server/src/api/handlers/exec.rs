//! Validates an `exec` request and opens the connection to the task's agent.

use proto::api::Capability;
use proto::error::Error;
use proto::wire::v1;

use super::signal::{TaskQuery, running_task};
use super::{Call, logs, one_off};
use crate::sessions::ExecChannels;

/// Maximum size of a command and its arguments. Equals the kernel's limit for one argument.
const EXEC_COMMAND_BYTES: usize = 128 << 10;

/// Runs a command in a running task or, with `options`, as a one-off task. Returns its input and output channels
/// once the agent has connected.
///
/// The output reports whether the command started and how it exited. Dropping either channel hangs up the
/// command. The call is not idempotent.
///
/// # Errors
/// `forbidden`, `invalid` for an empty command, `too_large` above 128 KiB, `not_leader`, `refused` if the
/// task is not running, `conflict` if a one-off task needs a confirmation, or `unavailable` if the node is not connected.
pub async fn exec(
    call: Call<'_>,
    query: &TaskQuery,
    command: v1::ExecCommand,
    options: Option<v1::OneOffOptions>,
) -> Result<ExecChannels, Error> {
    let Call { context, cluster, caller, .. } = call;
    caller.require(Capability::Exec)?;
    // A one-off task has a command of its own.
    if options.is_none() || !command.argv.is_empty() {
        check(&command)?;
    }
    logs::require_leader(cluster, "task operations")?;
    if let Some(options) = options {
        return one_off::start(call, query, command, options).await;
    }
    let target = running_task(&cluster.snapshot(), caller, query)?;
    let described = target.describe(&cluster.snapshot(), &format!("{:?}", command.argv));
    cluster.audit(caller, "exec", described).await?;
    let (alloc_id, command) = (target.alloc.0, Some(command));
    let requester = Some(caller.requester());
    let request = v1::OpenExec { alloc_id, task: target.task, command, requester, ..Default::default() };
    context.hub.open_exec(target.node, request).await
}

fn check(command: &v1::ExecCommand) -> Result<(), Error> {
    if command.argv.first().is_none_or(String::is_empty) {
        let error = Error::invalid("no command was given");
        return Err(error.hint("put the command after two dashes: `minijob exec ALLOC -- ls -l`"));
    }
    let bytes: usize = command.argv.iter().map(|arg| arg.len() + 1).sum();
    if bytes > EXEC_COMMAND_BYTES {
        let message =
            format!("the command has {bytes} bytes, which exceeds the limit of {EXEC_COMMAND_BYTES}");
        return Err(Error::too_large(message).hint("send data through standard input, with -i"));
    }
    match command.argv.iter().find(|arg| arg.contains('\0')) {
        Some(arg) => Err(Error::invalid(format!("the argument {arg:?} contains a NUL byte"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use proto::error::Kind;

    use super::*;
    use crate::caller::Caller;
    use crate::testing::live::LiveCluster;

    fn command(argv: &[&str]) -> v1::ExecCommand {
        v1::ExecCommand { argv: argv.iter().map(|arg| (*arg).to_owned()).collect(), ..Default::default() }
    }

    #[test]
    fn rejects_empty_oversized_and_nul_commands() {
        let kind = |argv: &[&str]| check(&command(argv)).map_err(|error| error.kind);
        assert_eq!(kind(&["ls", ""]), Ok(()));
        assert_eq!((kind(&[]), kind(&[""])), (Err(Kind::Invalid), Err(Kind::Invalid)));
        assert_eq!(kind(&["ls", "a\0b"]), Err(Kind::Invalid));
        assert_eq!(kind(&["ls", &"x".repeat(EXEC_COMMAND_BYTES)]), Err(Kind::TooLarge));
    }

    #[tokio::test]
    async fn permission_is_checked_before_lookup() {
        let live = LiveCluster::leading().await;
        let context = live.context();
        let reader = Caller::token("ci", proto::model::access::Role::Deployer, Vec::new());
        let query = TaskQuery { alloc: "nothing".into(), ..TaskQuery::default() };
        for options in [None, Some(v1::OneOffOptions::default())] {
            let error = exec(context.call(&reader), &query, command(&["ls"]), options.clone()).await;
            assert_eq!(error.err().map(|error| error.kind), Some(Kind::Forbidden));
            let missing = exec(context.call(&Caller::admin()), &query, command(&["ls"]), options).await;
            assert_eq!(missing.err().map(|error| error.kind), Some(Kind::NotFound));
        }
    }
}
