//! Every bound of this crate, each with its reason.

use std::time::Duration;

/// Longest frame between agent and keeper, in bytes. The kernel takes at most 2 MiB of arguments and environment
/// (`ARG_MAX`), and a start carries little else.
pub const FRAME_BYTES_MAX: usize = 4 << 20;

/// Connections the keeper serves at once. One agent has one; a restart overlaps with the next, a command may look.
pub const KEEPER_CONNECTIONS_MAX: usize = 16;

/// Bytes the keeper queues for one connection before it stops reading requests from it. Two full list pages.
pub const KEEPER_OUT_BYTES_MAX: usize = 1 << 20;

/// Attempts the keeper holds, running and ended but not collected. Twice the 10,000 allocations of a full group.
pub const KEEPER_ATTEMPTS_MAX: usize = 20_000;

/// Entries of one page of the keeper's list: about 64 KiB.
pub const KEEPER_LIST_PAGE: usize = 500;

/// Bytes read from one stream of a task per wake-up of the keeper, so that a task at 100 MB/s only gets its turn.
pub const KEEPER_READ_BUDGET: usize = 256 << 10;

/// Size of the keeper's one copy buffer: the default capacity of a pipe.
pub const KEEPER_COPY_BYTES: usize = 64 << 10;

/// Longest message between guard and keeper: a record with two paths of `PATH_MAX` and a tail.
pub const GUARD_MESSAGE_BYTES_MAX: usize = 32 << 10;

/// Longest path of a log directory or working directory, `PATH_MAX` of Linux.
pub const PATH_BYTES_MAX: usize = 4096;

/// Output that travels with the end of an attempt; foundations.md allows 4 KiB through consensus.
pub const TAIL_BYTES_MAX: usize = 4 << 10;

/// Size at which the journal of the keeper is rewritten when most of it is history.
pub const JOURNAL_COMPACT_BYTES: u64 = 1 << 20;

/// Size beyond which the keeper's own log starts anew when a keeper is started.
pub const KEEPER_LOG_BYTES_MAX: u64 = 1 << 20;

/// Time without task, uncollected end and connection after which the keeper leaves. An agent's restart or upgrade
/// takes seconds; minutes leave room for a person.
pub const KEEPER_IDLE_EXIT: Duration = Duration::from_secs(300);

/// How often a keeper without agent and running task looks whether its data directory is still there: one call per look, and
/// whoever removes a directory does not wait for this.
pub const KEEPER_HOME_POLL: Duration = Duration::from_secs(10);

/// How long a SIGTERM to the keeper stays a wish to leave once its tasks have ended: a machine that shuts down ends
/// them within seconds, a signal sent by mistake must not close the keeper for ever.
pub const KEEPER_LEAVE_WISH: Duration = Duration::from_secs(10);

/// How often leftovers of an attempt are looked at when nothing else says that they changed.
pub const LEFTOVER_POLL: Duration = Duration::from_millis(100);

/// How often SIGKILL is repeated on a tree that will not go empty (a fork may slip past one pass).
pub const KILL_REPEAT: Duration = Duration::from_millis(20);

/// Longest pause of the guard between two keepers that die at once.
pub const KEEPER_RESTART_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long an agent waits for a keeper that holds the lock to answer, and for a new one to be ready.
pub const KEEPER_READY_WAIT: Duration = Duration::from_secs(5);

/// How long a request to the keeper may wait for a connection before the caller hears that nobody answered.
pub const KEEPER_PATIENCE: Duration = Duration::from_secs(5);

/// Requests of the agent that wait for the keeper's socket. Each is one small struct; callers wait when it is full.
pub const KEEPER_REQUESTS_QUEUED: usize = 256;

/// Log files kept per stream of a task unless the job says otherwise.
pub const LOG_FILES_DEFAULT: u32 = 10;

/// Size of one log file in bytes unless the job says otherwise.
pub const LOG_FILE_BYTES_DEFAULT: u64 = 10 << 20;

/// Bytes one read of a log returns at most.
pub const LOG_CHUNK_BYTES: usize = 64 << 10;

/// Bytes searched backwards for the wanted number of lines, so that one endless line costs no memory or time.
pub const LOG_TAIL_SCAN_BYTES: u64 = 16 << 20;

/// Pause between two looks at a log that is followed.
pub const LOG_FOLLOW_POLL: Duration = Duration::from_millis(100);

/// Bytes of marks that every log file may have beside it, one per millisecond with output: a short log knows the time of every
/// line, ...
pub const LOG_MARK_ROOM: u64 = 64 << 10;

/// ... and a long one that of every third or so: beyond that, marks take one byte for so many of the log, ...
pub const LOG_MARK_SHARE: u64 = 10;

/// ... but after so much time with any output there is one, that a slow log has places to begin at too.
pub const LOG_MARK_QUIET: Duration = Duration::from_secs(10);

/// Dead keepers whose control groups a start sweeps up at most: removing a group of v1 waits for milliseconds, and starting must not.
pub const STALE_GROUPS_AT_ONCE: usize = 32;

/// Bytes of a line that are held back until it is whole, so that lines of two streams do not mix.
pub const LOG_LINE_BYTES: usize = 64 << 10;

/// Longest message to the journal, in bytes: a longer line is sent in parts. journald's own limit for a line is 48 KiB.
pub const JOURNAL_LINE_BYTES_MAX: usize = 16 << 10;

/// Messages to the journal per read of a task's output: some microseconds each, for which all other tasks wait.
pub const JOURNAL_LINES_AT_ONCE: usize = 500;

/// How often it is looked whether a file of the node that output is appended to was moved away.
pub const EXTRA_FILE_LOOK: Duration = Duration::from_secs(1);

/// Bytes of the record of one allocation: a job is at most 192 KiB, and every task adds a tail of 4 KiB at most.
pub const RECORD_BYTES_MAX: u64 = 1 << 20;

/// Messages that wait for one allocation. Ends are rare and orders rarer; whoever sends waits when it is full.
pub const ALLOC_INBOX: usize = 16;

/// Messages that wait for the manager of allocations: one per server message, one per question.
pub const MANAGER_INBOX: usize = 64;

/// How often the disk is tried again when a record or the position could not be written: a full disk is emptied by people.
pub const SAVE_RETRY: Duration = Duration::from_secs(1);

/// How long a start waits for its record to be on disk before it counts as failed: long enough for a full disk that
/// rotated logs soon relieve, short enough that a restart policy soon gives up here and servers try another node.
pub const SAVE_PATIENCE: Duration = Duration::from_secs(30);

/// Records and folders that are written at one time. A thousand allocations that arrive together must not become hundreds of
/// threads; flushes that wait together share one write of the disk's journal.
pub const DISK_AT_ONCE: usize = 32;

/// First and longest pause before a driver that did not answer is asked again.
pub const DRIVER_RETRY_FIRST: Duration = Duration::from_millis(100);
/// See [`DRIVER_RETRY_FIRST`].
pub const DRIVER_RETRY_MAX: Duration = Duration::from_secs(5);

/// How often it is looked whether the container engine is there: a node whose engine has gone should soon get no more containers.
pub const ENGINE_LOOK: Duration = Duration::from_secs(2);

/// How long a container engine may take for a word: one that is busy with hundred starts takes a second or two.
pub const ENGINE_PATIENCE: Duration = Duration::from_secs(5);

/// How long the pull of an image may say nothing. An engine reports what comes and what it unpacks several times a second, and is silent while a slow
/// disk takes in the last of a layer.
pub const PULL_STALL: Duration = Duration::from_secs(120);

/// How long an image is kept that no container uses: one that runs at weekends is still there.
pub const KEEP_IMAGES: Duration = Duration::from_secs(7 * 24 * 3600);

/// How long an image is kept on a disk that is nearly full: its container may be about to be made.
pub const IMAGE_SPARED: Duration = Duration::from_secs(600);

/// How often it is looked for containers that were made and never begun, beside each return of the engine: they cost a little disk, and nobody waits.
pub const UNBORN_LOOK: Duration = Duration::from_secs(300);

/// How often images are looked at; before each pull, too, if the disk is nearly full.
pub const IMAGES_LOOK: Duration = Duration::from_secs(300);

/// Size of the file that knows which images are ours: some 200 bytes each, and a thousand of them are more than a disk takes.
pub const IMAGE_RECORD_BYTES_MAX: u64 = 4 << 20;

/// Size of a file of credentials, and of what a helper answers: a registry's token has some kilobytes.
pub const CREDENTIALS_BYTES_MAX: u64 = 1 << 20;

/// How long a helper may take for credentials: some ask a service on the Internet.
pub const HELPER_PATIENCE: Duration = Duration::from_secs(30);

/// How long a start waits for a container engine that is away. It takes its containers along when it is updated, and they must not use up their
/// attempts, or move elsewhere, before it is back.
pub const ENGINE_RETURN: Duration = Duration::from_secs(30);

/// How often the engine is asked what a container's own health check says. It asks the container itself, mostly every 30 s.
pub const OWN_HEALTH_EVERY: Duration = Duration::from_secs(5);

/// When a task that has just started is asked for the first time whether it is well: what starts in a moment is to be known so a moment
/// later.
pub const CHECK_FIRST: Duration = Duration::from_millis(50);

/// How long a task may start before people are told what its checks say: at first nobody answers.
pub const CHECK_TOLD_AFTER: Duration = Duration::from_secs(5);

/// Questions over a network, and to the engine, that are open at one time. A thousand tasks that answer take some at a time; as many that
/// hang until their `timeout` delay those of the others a little.
pub const CHECKS_AT_ONCE: usize = 256;

/// Scripts of checks that run at one time: each is a thread and a process.
pub const CHECK_SCRIPTS_AT_ONCE: usize = 16;

/// Bytes of what a script says, and a server answers, that are looked at.
pub const CHECK_OUTPUT_BYTES: usize = 4 << 10;

/// Characters of the reason for which a check fails: a line for people, which goes through the servers' log.
pub const CHECK_WHY_CHARS: usize = 300;

/// Bytes of the files that an image is built of in one part to the engine.
pub const BUILD_PART_BYTES: usize = 64 << 10;

/// Parts that wait for the engine: when they are as many, reading the files waits as well.
pub const BUILD_PARTS: usize = 8;

/// Lines that are shown of a build that failed: the step that did, and what it said last.
pub const BUILD_LAST_LINES: usize = 20;

/// Bytes of a Dockerfile or a `.dockerignore`: both are written by people.
pub const DOCKERFILE_BYTES_MAX: u64 = 1 << 20;

/// How long the end of a container waits for the last of its output to be written.
pub const CONTAINER_LAST_WORDS: Duration = Duration::from_secs(2);

/// How often what runs is compared with what should.
pub const SWEEP_EVERY: Duration = Duration::from_secs(30);

/// How often it is looked at which ended allocations have to go: a disk fills within minutes.
pub const TIDY_EVERY: Duration = Duration::from_secs(10);

/// Room on the disk of the data directory below which the oldest ended allocations lose their logs, in percent of the disk: what
/// the file system itself keeps back. Logs of running tasks are bounded by their rotation.
pub const DISK_FREE_PERCENT: u64 = 5;

/// See [`DISK_FREE_PERCENT`]; of a large disk this much is enough, in bytes.
pub const DISK_FREE_LEAST: u64 = 1 << 30;

/// Ended allocations that lose their logs per look at a disk that is low. Then it is looked at again: a few large ones may do.
pub const DISK_FREED_AT_ONCE: usize = 10;

/// How long poststop tasks may take, beside their own `stop_timeout`, from when all other tasks have ended. What hangs is stopped
/// then: a stop order, a drain and a replacement wait for the end of the allocation. Five minutes upload a dump; who needs
/// more says so with a longer `stop_timeout`.
pub const POSTSTOP_MAX: Duration = Duration::from_secs(300);

/// How long a task must have run before its siblings take it for healthy: as long as servers take for an allocation.
pub const HEALTHY_AFTER: Duration = Duration::from_secs(1);

/// How long changes are gathered before a registry learns of them: a try that is over by then was never there for anybody.
pub const ANNOUNCE_GATHER: Duration = Duration::from_millis(10);

/// How often what a registry shows is compared with what it should. What was done is remembered, so this finds what others have changed.
pub const ANNOUNCE_COMPARE: Duration = Duration::from_secs(30);

/// How often an agent shows a registry that it lives.
pub const ANNOUNCE_ALIVE: Duration = Duration::from_secs(4);

/// After that without a sign nothing of the node is passing any more. Three signs, and longer than a restart of the agent takes.
pub const ANNOUNCE_SILENCE: Duration = Duration::from_secs(12);

/// How long a key of etcd's old API lives without being renewed, and how often it is: each costs a request.
pub const KEYS_LIVE: Duration = Duration::from_secs(60);
/// See [`KEYS_LIVE`].
pub const KEYS_RENEW: Duration = Duration::from_secs(20);

/// First and longest pause between two attempts to reach a registry that is away: what it shows is to be true 10 s after its return.
pub const REGISTRY_RETRY_FIRST: Duration = Duration::from_millis(100);
/// See [`REGISTRY_RETRY_FIRST`].
pub const REGISTRY_RETRY_MAX: Duration = Duration::from_secs(4);

/// How long a registry may take to answer. Consul's agent answers from memory.
pub const REGISTRY_PATIENCE: Duration = Duration::from_secs(3);

/// How long a stop signal waits for the registry: an entry that says too much for a while is better than a task that cannot be stopped.
pub const WITHDRAW_PATIENCE: Duration = Duration::from_secs(1);

/// Size of an answer of a registry. An entry takes a kilobyte, and a node has some thousand at most.
pub const REGISTRY_ANSWER_BYTES: usize = 32 << 20;

/// Released allocations that are kept whatever their age. A job that fails every second must not fill the disk with
/// folders; twenty logs of it tell the story.
pub const KEEP_RELEASED_MAX: usize = 500;

/// Pause in which changes of status are gathered after the first was sent at once.
pub const STATUS_GATHER: Duration = Duration::from_millis(20);

/// Bytes of one batch of statuses: a heartbeat that follows it must not wait long on a slow link.
pub const STATUS_BATCH_BYTES: usize = 128 << 10;

/// When a batch that was not acknowledged is sent again within one session.
pub const STATUS_RESEND: Duration = Duration::from_secs(5);

/// First and longest pause between two attempts to reach a server.
pub const DIAL_RETRY_FIRST: Duration = Duration::from_millis(100);
/// See [`DIAL_RETRY_FIRST`].
pub const DIAL_RETRY_MAX: Duration = Duration::from_secs(5);

/// How long a server that has not answered yet is the only one that is asked: the delay between attempts of RFC 8305.
pub const DIAL_HEAD_START: Duration = Duration::from_millis(250);

/// How long one attempt to connect may take.
pub const DIAL_PATIENCE: Duration = Duration::from_secs(3);

/// How long the answer to a registration may take: it goes through the log, and a new leader lets agents wait for its reign.
pub const REGISTER_PATIENCE: Duration = Duration::from_secs(10);

/// How often a complete set is asked for while the session has none to build on.
pub const COMPLETE_RETRY: Duration = Duration::from_secs(5);

/// Messages of the servers that wait until those before them are followed. Following writes to disk; acknowledgements of
/// heartbeats do not wait for it until this many are queued.
pub const FOLLOW_QUEUE: usize = 16;

/// Messages to the servers, besides heartbeats, that wait for the connection.
pub const UPLINK_QUEUE: usize = 4;

/// Logs that are read by servers at one time: each is a connection.
pub const LOG_STREAMS_MAX: usize = 32;

/// Messages of one log that wait for the connection.
pub const LOG_QUEUE: usize = 4;

/// Connections of probes at one time: a scraper and a load balancer have one each.
pub const PROBES_AT_ONCE: usize = 16;

/// How long one probe may take, from its connection to its end.
pub const PROBE_PATIENCE: Duration = Duration::from_secs(5);

/// Commands that run beside tasks at one time: each is a connection, a thread and a process that the job did not ask for.
pub const EXEC_AT_ONCE: usize = 16;

/// Messages from one command that wait for the connection. When they are as many the command waits as well, as for any slow reader.
pub const EXEC_QUEUE: usize = 4;

/// Bytes of output of a command in one message: half of what a pipe holds.
pub const EXEC_CHUNK_BYTES: usize = 32 << 10;

/// How long a command whose caller has gone may take to end after SIGHUP.
pub const EXEC_HANG_UP: Duration = Duration::from_secs(2);

/// How long nothing must come from a command that has ended, before what it left behind in the background is not waited for.
pub const EXEC_QUIET: Duration = Duration::from_millis(200);

/// Bytes that are still passed on after a command has ended: the most that a pipe holds. What it left behind may print for ever.
pub const EXEC_LAST_BYTES: usize = 1 << 20;

/// How long the end of a command may wait for a connection that takes nothing.
pub const EXEC_LAST_WORD: Duration = Duration::from_secs(5);

/// Questions of servers that are worked on at one time; each asks the keeper once.
pub const ASKS_AT_ONCE: usize = 64;

/// How long registries may take to say what tags mean: a person waits for the job that names them, and it runs without.
pub const DIGESTS_WITHIN: Duration = Duration::from_secs(3);

/// Registries that are asked for that at one time.
pub const DIGESTS_AT_ONCE: usize = 8;

/// Answers that are remembered by the id of the request: a request is repeated within seconds, and by people.
pub const ANSWERS_KEPT: usize = 256;

/// Bytes of the largest message of a server: a complete set with thousands of allocations, each a job at most.
pub const SERVER_MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Changes of allocations that wait for a supervisor. It handles each within milliseconds; whoever tells of one waits.
pub const SUPERVISE_CHANGES: usize = 64;

/// Pieces of output of [`LOG_CHUNK_BYTES`] that wait for standard output: while nobody reads that, the rest stays in files.
pub const SUPERVISE_OUTPUT_QUEUE: usize = 4;

/// Lines about tasks that wait for standard error. While nobody reads that, later ones are dropped and counted: a blocked
/// terminal must not keep a task from its restart.
pub const SUPERVISE_LINES_QUEUE: usize = 1024;

/// How long a supervisor that has nothing left to run goes on trying to pass on the last output.
pub const SUPERVISE_DRAIN: Duration = Duration::from_secs(5);

/// Pause after a task has printed something, in which more is gathered: a line at a time would cost more than the task.
pub const SUPERVISE_GATHER: Duration = Duration::from_millis(10);

/// Files and bytes of each that wait for standard output where nobody asked to keep any: the place may be memory. 16 MiB a task.
pub const SUPERVISE_SPOOL_FILES: u32 = 2;
/// See [`SUPERVISE_SPOOL_FILES`].
pub const SUPERVISE_SPOOL_BYTES: u64 = 4 << 20;
/// How long tasks that a drain's deadline tells to end may take for it, before an agent that leaves ends all the same.
pub const LEAVE_GRACE: Duration = Duration::from_secs(60);
/// Between two looks of an agent that leaves at what is left.
pub const LEAVE_LOOKS: Duration = Duration::from_millis(100);

/// How long Consul keeps a question of a template open until there is news.
pub const LOOKUP_WAIT: Duration = Duration::from_secs(60);

/// How long such an answer may take: Consul adds up to a sixteenth, so that not all ask at once.
pub const LOOKUP_PATIENCE: Duration = Duration::from_secs(75);

/// Services and keys that the templates of a node ask for, each an open connection.
pub const LOOKUPS_AT_ONCE: usize = 500;

/// How long a start waits for what its templates ask. Consul answers from memory.
pub const TEMPLATE_PATIENCE: Duration = Duration::from_secs(10);

/// How long the program may take that tells a task of its new file.
pub const RELOAD_PATIENCE: Duration = Duration::from_secs(30);

/// How long a task may take to catch the signal that tells it of a new file; then it gets it all the same.
pub const SIGNAL_PATIENCE: Duration = Duration::from_secs(10);

/// The pause after a template could not be rendered or written for a task that runs.
pub const TEMPLATE_AGAIN: Duration = Duration::from_secs(5);

/// How long Consul's agent of a machine must not have answered until others take out what was announced there: it may only have been started anew.
pub const LEFT_BEHIND_AFTER: Duration = Duration::from_secs(60);

/// Bytes of what a task says of its services itself: some dozen services with all tags and texts that registries take.
pub const ADDITIONS_BYTES: usize = 64 << 10;

/// Between two looks whether tasks say something else of their services: people and programs that read a registry are told within a second.
pub const ADDITIONS_LOOK: Duration = Duration::from_millis(500);

/// Between two looks at the machine's disks: each starts a short thread for each of them.
pub const MACHINE_LOOK: Duration = Duration::from_secs(10);
/// How long a file system may take to say how full it is: one on this machine answers at once.
pub const DISK_PATIENCE: Duration = Duration::from_secs(2);

/// Between two looks at units of systemd whose main process has not ended: one look starts a program, for some milliseconds.
pub const UNITS_LOOK: Duration = Duration::from_secs(10);

/// How long systemd may take to say how its units are.
pub const UNITS_PATIENCE: Duration = Duration::from_secs(10);

/// What servers are told of that runs beside their work: more than that nobody reads.
pub const NEIGHBOURS_TOLD: usize = 200;
