//! Tests of the planning of adoptions, on answers of Docker.

mod fixtures;
mod groups;
mod proxies;
mod settings;
mod swarm;
