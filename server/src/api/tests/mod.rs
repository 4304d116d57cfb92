//! API tests against a running leader, over a real socket and with a real Raft log.

mod access;
mod audit;
mod control;
mod deployments;
mod docs;
mod hostile;
mod http;
mod limits;
mod openapi;
mod operations;
mod rig;
mod routes;
mod settings;
mod tls;
mod tokens;
mod ui;
