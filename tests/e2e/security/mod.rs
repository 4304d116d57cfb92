//! Access control, containment of jobs, and secrets.
mod audit;
mod canary;
mod containers;
mod descriptors;
mod limits;
mod node_limits;
mod processes;
mod public_address;
mod secret_delivery;
mod secrets;
mod terminal;
mod tokens;
