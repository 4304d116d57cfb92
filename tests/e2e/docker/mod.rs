//! Containers, images and compose projects on a real Docker daemon.

mod build;
mod compose;
mod containers;
mod cpu_shares;
mod differential;
mod digests;
mod drain;
mod load;
mod networks;
mod previews;
mod registry_auth;
mod second_writers;
mod take_over;
mod test_daemon;
mod volumes;
