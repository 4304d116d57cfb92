//! Tests of the built CLI against a scripted server on a real socket.

mod commands;
mod completion;
mod config;
mod connecting;
mod convert;
mod deployments;
mod dev;
mod drain;
mod flags;
mod jobs;
mod reading;
mod safety;
mod sandbox;
mod server;
mod settings;
mod snapshot;
mod usage;
mod views;
