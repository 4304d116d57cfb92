//! The commands that change the audit log.

mod audit;
