//! Every bound of the server, each with its reason.

use std::time::Duration;

use server_core::state::COMMAND_BYTES_MAX;

/// Jobs of one scheduling decision: more would make the first of them wait for the last, fewer would leave the log's syncs unused.
pub const JOBS_PER_DECISION: usize = 256;
/// Bytes of a plan in one command, with room for the command around it.
pub const PLAN_BYTES_MAX: usize = COMMAND_BYTES_MAX - 1024;
/// Bytes of reports in one command, with room for the command around them.
pub const STATUS_BYTES_MAX: usize = COMMAND_BYTES_MAX - 1024;
/// Reports of one node that wait for the log, the latest of each allocation: more allocations than a machine runs.
pub const STATUSES_PENDING: usize = 20_000;
/// Batches of reports of one node that wait for their acknowledgement; an agent sends one per 20 ms at most.
pub const BATCHES_PENDING: usize = 1000;
/// Messages that wait for one agent; one that reads slower is disconnected and asks for the complete set when it returns.
pub const SESSION_MESSAGES_QUEUED: usize = 128;
/// Bytes of assignments in one message to an agent: far below what it accepts, large enough that most sets are one message.
pub const SESSION_MESSAGE_BYTES: usize = 1 << 20;
/// How long an agent may take to register after it has connected.
pub const REGISTER_WITHIN: Duration = Duration::from_secs(5);
/// How long open requests may take to end when a server stops.
pub const STOP_WITHIN: Duration = Duration::from_secs(2);
/// How long a request to a node waits for its agent to be back: one that is started again, or looks for a new leader, takes about a second.
pub const SESSION_WITHIN: Duration = Duration::from_secs(2);
/// How long an agent may take to dial when somebody reads a task's output.
pub const DIAL_WITHIN: Duration = Duration::from_secs(10);
/// Readers that wait for an agent to dial: each is a request of a person.
pub const DIALS_PENDING: usize = 1000;
/// Questions that wait for an agent's answer: each is a request of a person, answered within a moment.
pub const ASKS_PENDING: usize = 1000;
/// How long an agent may take to pass on a signal: it asks its keeper, which may be writing to a slow disk.
pub const SIGNAL_WITHIN: Duration = Duration::from_secs(5);
/// How long a document waits for what a node measures: a person does not notice it, and the rest is true without.
pub const USAGE_WITHIN: Duration = Duration::from_secs(1);
/// How long the document of a job waits for how far images are: it is read again and again while somebody follows it.
pub const PULLS_WITHIN: Duration = Duration::from_millis(300);
/// Allocations of a job whose nodes are asked for that: more than a person reads of.
pub const PULLS_ASKED: usize = 16;
/// How long a submission waits for what registries say of its images: a little longer than an agent lets them take.
pub const DIGESTS_WITHIN: Duration = Duration::from_millis(3500);
/// Nodes that are asked for that one after another: what the first cannot say may be for want of a password.
pub const DIGEST_NODES: usize = 3;
/// Messages between an agent's connection and who runs a command there, each way: enough to keep both busy; a slow side slows the
/// other down.
pub const EXEC_QUEUED: usize = 8;
/// Bytes of a command with its arguments: what the kernel takes in one argument; files travel otherwise.
pub const EXEC_COMMAND_BYTES: usize = 128 << 10;
/// Bytes of standard input in one message.
pub const EXEC_INPUT_BYTES: usize = 64 << 10;
/// How long the first message of a call that runs a command may take.
pub const EXEC_START_WITHIN: Duration = Duration::from_secs(5);
/// Chunks of output between an agent's connection and its reader: enough to keep both busy; a slow reader slows the agent down.
pub const LOG_CHUNKS_QUEUED: usize = 16;

/// How often a majority confirms the leader for fences, at most: one round serves all agents, and takes so much from each fence.
pub const FENCE_ROUND: Duration = Duration::from_millis(200);

/// How long answers of a server that led may still be on their way when another leads: a round trip around the world.
pub const LAST_ANSWERS_WITHIN: Duration = Duration::from_millis(200);

/// How long a request waits for a server to lead: an election after a death takes about a second.
pub const LEADER_WITHIN: Duration = Duration::from_secs(2);

/// How long a job waits until all servers know what it says: a cluster that has just begun needs a moment.
pub const LEVEL_WAIT: Duration = Duration::from_secs(3);
/// For how much longer than a certificate holds a member that was thrown out is remembered: a server that had not heard of it may have renewed one
/// more, and its clock may be ahead.
pub const DENIED_MARGIN: Duration = Duration::from_secs(24 * 3600);

/// Allocations in the document of one job: each takes up to 1 KiB, and the document must pass in one message of 8 MiB.
pub const ALLOCS_SHOWN: usize = 5_000;
/// Bytes of output of failed tries in the document of one job: the first 128 failures say what is wrong with the rest.
pub const TAILS_SHOWN_BYTES: usize = 512 << 10;
/// How long a read may wait for news: longer, and proxies between would cut it off without an answer.
pub const WAIT_MAX: Duration = Duration::from_secs(60);
/// How long the answer to a submission waits for its placement: a person bears it, and the scheduler needs far less unless thousands are
/// submitted at once, who would only ask again.
pub const PLACEMENT_WAIT: Duration = Duration::from_secs(2);
/// Bytes of what a person says about a version: a sentence; every version in history keeps it.
pub const MESSAGE_OF_VERSION_BYTES: usize = 4 << 10;
/// Facts in one list: each carries at most 4 KiB of output, and a list must pass in one message of 8 MiB.
pub const EVENTS_PER_LIST: usize = 1_000;
/// Tasks whose output one follower reads at once: each is a connection of an agent.
pub const LOG_SOURCES: usize = 256;
/// Tasks whose kept output is merged in the order of time at once: an agent has 32 such connections for all readers.
pub const LOG_MERGED: usize = 24;
/// Bytes of lines that go to a reader as one piece.
pub const LOG_PIECE_BYTES: usize = 64 << 10;
/// Pieces of output on their way to one reader: a slow one holds its sources back, not our memory.
pub const LOG_PIECES_QUEUED: usize = 32;
/// Bytes of a line that are held back until it is whole.
pub const LOG_LINE_BYTES: usize = 64 << 10;
/// Bytes of a body over HTTP: a job file of 1 MiB, escaped as JSON.
pub const HTTP_BODY_BYTES: usize = 2 << 20;
/// Until a connection must have shown a token, and a head of a request must have been read.
pub const FIRST_REQUEST_WITHIN: Duration = Duration::from_secs(5);
/// The same while half of the places for strangers are taken: a round trip around the world, and again for a lost packet.
pub const FIRST_REQUEST_IN_A_CROWD: Duration = Duration::from_millis(500);
/// How long a connection without a token may take to end after that.
pub const STRANGER_ENDS_WITHIN: Duration = Duration::from_secs(1);
/// Connections that have not shown a token: with the two bounds before, what strangers can hold is bounded.
pub const STRANGERS_MAX: usize = 1_000;
/// Connections that the kernel keeps until there is a place: as many as there are places.
pub const CONNECTIONS_QUEUED: i32 = 1_000;
/// Bytes buffered of one HTTP/1 connection; the head of a request must fit.
pub const HTTP1_BUFFER_BYTES: usize = 64 << 10;
/// Bytes of the head of a request over HTTP/2.
pub const HTTP2_HEAD_BYTES: u32 = 16 << 10;
/// Requests beside each other on one HTTP/2 connection: a CLI needs one or two, an agent a few.
pub const STREAMS_PER_CONNECTION: u32 = 256;
/// Keys that a plan names: each carries both values, and a document must pass in one message of 8 MiB.
pub const CHANGES_IN_PLAN: usize = 200;
/// Characters of one value in a plan: a script of a hundred lines says nothing there.
pub const VALUE_CHARS: usize = 200;
/// Events in the document of one node: the latest, the list of events has the rest.
pub const EVENTS_OF_NODE: usize = 20;
/// Sentences about the past in one story: what explains the present is young.
pub const STORY_PAST: usize = 20;
/// Allocations that the story of a job speaks of, those that are not well first.
pub const STORY_ALLOCS: usize = 10;
/// How long a drain may take that names no deadline: a service has moved long before, a batch job has had a chance to end.
pub const DRAIN_DEADLINE: Duration = Duration::from_secs(3600);
/// The longest deadline of a drain: what may take longer has none.
pub const DRAIN_DEADLINE_MOST: Duration = Duration::from_secs(365 * 24 * 3600);
/// Bytes of what a person says about a drain: it is kept with the node and in an event.
pub const DRAIN_MESSAGE_BYTES: usize = 1024;

/// Bytes of it in one command, with room for the command around it.
pub const RESTORE_PART_BYTES: usize = COMMAND_BYTES_MAX - (16 << 10);

/// How long whoever restores may take for the next bytes: a person's slow line does.
pub const RESTORE_PART_WITHIN: Duration = Duration::from_secs(60);

/// Parts of a snapshot that wait for who saves it: one on its way, one ready.
pub const SAVE_PARTS_QUEUED: usize = 2;

/// How long the answer to a restore waits for the reign that begins after it.
pub const RESTORED_REIGN_WITHIN: Duration = Duration::from_secs(5);

/// The pause after a scheduled snapshot that failed: a full disk or a share that is away is mended by a person.
pub const SCHEDULED_SNAPSHOT_RETRY: Duration = Duration::from_secs(60);

/// Jobs that the leader judges before others have their turn, and whose news are one write.
pub const JOBS_JUDGED_AT_ONCE: usize = 200;

/// Bytes of the file that says who is told what.
pub const ALERTS_FILE_BYTES: usize = 64 << 10;
