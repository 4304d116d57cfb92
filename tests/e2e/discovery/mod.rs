//! Service registration and templates, with real Consul, etcd, Zookeeper, Prometheus and nginx.

mod consul;
mod consul_tls;
mod key_value;
mod prometheus;
mod registrator;
mod template_env;
mod template_services;
mod templates;
