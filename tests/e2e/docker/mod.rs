//! Containers, images and compose projects on a real Docker daemon.

mod build;
mod compose;
mod containers;
mod digests;
mod load;
mod registry_auth;
mod take_over;
mod test_daemon;
