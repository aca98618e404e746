//! Tests of the planning of adoptions, on answers of Docker.

mod files;
mod fixtures;
mod groups;
mod proxies;
mod settings;
mod summary;
mod surroundings;
mod swarm;
