//! The recipes `postgres` and `postgres-ha`, with real Patroni, etcd, PostgreSQL, pgBackRest and MinIO.

mod backups;
mod benchmark;
mod failover;
mod guide;
mod inject;
pub mod stack;
mod writers;
