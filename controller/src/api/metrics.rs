//! Metrics of the whole cluster for Prometheus. Each controller serves them, and collects them only when it
//! is asked. Agents send only numbers: the controller adds names and labels, and leaves out what the reader
//! may not see.
//!
//! * `http`: the port, and who may read it; `api`: collects from the other controllers and from the agents
//! * `nodes`, `services`, `controllers`, `proxies`, `problems`: the series of these objects
//! * `targets`: service discovery for the metrics of the containers' own programs

mod api;
mod controllers;
mod http;
mod nodes;
mod problems;
mod proxies;
mod services;
mod targets;

pub(crate) use api::{Collector, MetricsService};
pub(crate) use http::{open_port, serve};
