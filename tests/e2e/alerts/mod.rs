//! Alerts and their delivery to real receivers.

mod notifications;
mod oom;
mod receivers;
