//! Deployments and other rollouts. Tests that count requests send them through a real Traefik and Consul.

mod containers;
mod control;
mod failures;
mod fixtures;
mod leader_change;
mod migrations;
mod pairs;
mod restarts;
mod services;
mod start_first;
mod stop_first;
