//! The agent's one connection to the servers.
//!
//! Reading order: `route` is whom to dial next, and `search` does so until one leads;
//! `uplink` what goes up, heartbeats first; `heartbeat` sends those; `dial` opens connections; `follow`
//! does what servers want; `report` tells them what is, `stale` what waits for a restart and `neighbours` what runs beside their work; `logs` reads output for them on a connection of its own; `reach` is how they
//! reach running tasks: `ask` answers small questions, `exec` runs commands; `connection` is one session, and the loop that always
//! wants one; `over` is why one has ended.

mod ask;
pub mod connection;
pub mod dial;
mod exec;
mod follow;
mod heartbeat;
mod logs;
mod neighbours;
mod over;
pub mod reach;
mod report;
pub mod route;
mod search;
mod stale;
mod uplink;
