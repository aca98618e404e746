//! Containers: all routes below `/containers`, and `/commit`.
//!
//! * `request`, `definition`: settings as clients write and read them; `spec`: converts them to Wharf's spec
//! * `stored_names`: translates the names in a container's settings from `data`, as at a node's socket, to
//!   `data@node`, as in the cluster
//! * `container`: a container with its state; `lookup`: finds containers in the cluster
//! * `compose_names`: the labels and names that the tasks of a stack have as containers of Docker Compose
//! * `links`: changes links and settings in networks after the creation
//! * `control`: starts, stops, pauses and renames containers; `mounts`, `networking`, `sizes`: parts of lists
//!   and of inspect
//! * `node_checks`: checks of settings that need the container's node
//! * the other modules are named after their routes

mod archive;
mod attach;
mod checkpoints;
mod commit;
mod compose_names;
mod container;
mod control;
mod create;
mod definition;
mod inspect;
mod links;
mod list;
mod log_config;
mod logs;
mod lookup;
mod mounts;
mod networking;
mod node_checks;
mod remove;
mod request;
mod signal;
mod sizes;
mod spec;
mod stats;
mod stored_names;
mod top;
mod update;
mod wait;

use std::sync::Arc;

use http::Method;

use crate::{call::Call, engine::Engine, error::ApiError, exec, reply::Reply, route};

pub(crate) use archive::{go_mode, stream_output};
pub(crate) use attach::parse_detach_keys;
pub(crate) use container::{Container, Status};
pub(crate) use control::parse_size;
pub(crate) use links::change_endpoint;
pub(crate) use list::summarize;
pub use log_config::{LogSource, check_log_option};
pub(crate) use lookup::{find, list};
pub(crate) use mounts::list_nodes_with_volumes;
pub(crate) use request::{
    BindOptions, Endpoint, Healthcheck, LogConfig, MountRequest, TmpfsOptions, Ulimit, VolumeOptions,
};
pub(crate) use spec::{
    convert_endpoint, convert_health_check, convert_log_config, convert_mount, convert_ulimits,
    find_defined_volumes, non_empty, parse_environment,
};
pub(crate) use wait::wait_for_connection;

/// Handles all paths below `/containers`, and `/commit`.
pub(crate) async fn route(engine: &Arc<Engine>, call: Call) -> Reply {
    let method = call.method.clone();
    let path = call.path.clone();
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    match (method, segments.as_slice()) {
        (Method::POST, ["commit"]) => commit::commit(engine, call).await,
        (Method::GET, ["containers", "json"]) => list::list(engine, &call).await,
        (Method::POST, ["containers", "create"]) => create::create(engine, call).await,
        (Method::POST, ["containers", "prune"]) => remove::prune(engine, &call).await,
        (Method::DELETE, ["containers", name]) => remove::remove(engine, &call, name).await,
        (Method::GET | Method::HEAD | Method::PUT, ["containers", name, "archive"]) => {
            archive::archive(engine, call, name).await
        }
        (Method::DELETE, ["containers", name, alias]) if call.flag("link") => {
            links::remove(engine, name, alias).await
        }
        (Method::GET, ["containers", name, "checkpoints"]) => checkpoints::list(engine, &call, name).await,
        (Method::POST, ["containers", name, "checkpoints"]) => checkpoints::create(engine, call, name).await,
        (Method::DELETE, ["containers", name, "checkpoints", id]) => {
            checkpoints::remove(engine, &call, name, id).await
        }
        (Method::GET, ["containers", name, action]) => handle_get(engine, &call, name, action).await,
        (Method::POST, ["containers", name, action]) => handle_post(engine, call, name, action).await,
        (Method::GET, ["containers", _, "attach", "ws"]) => {
            Err(ApiError::unsupported("Wharf does not support WebSockets: attach without /ws"))
        }
        _ => Err(route::not_found()),
    }
}

async fn handle_get(engine: &Arc<Engine>, call: &Call, name: &str, action: &str) -> Reply {
    match action {
        "json" => inspect::inspect(engine, call, name).await,
        "logs" => logs::logs(engine, call, name).await,
        "top" => top::top(engine, call, name).await,
        "stats" => stats::stats(engine, call, name).await,
        "changes" => commit::changes(engine, name).await,
        "export" => commit::export(engine, name).await,
        _ => Err(route::not_found()),
    }
}

async fn handle_post(engine: &Arc<Engine>, call: Call, name: &str, action: &str) -> Reply {
    match action {
        "start" => control::start(engine, call, name).await,
        "stop" => control::stop(engine, &call, name).await,
        "restart" => control::restart(engine, &call, name).await,
        "kill" => control::kill(engine, &call, name).await,
        "pause" => control::set_paused(engine, name, true).await,
        "unpause" => control::set_paused(engine, name, false).await,
        "resize" => control::resize(engine, &call, name).await,
        "rename" => control::rename(engine, &call, name).await,
        "update" => update::update(engine, call, name).await,
        "wait" => wait::wait(engine, &call, name).await,
        "attach" => attach::attach(engine, call, name).await,
        "exec" => exec::create(engine, call, name).await,
        _ => Err(route::not_found()),
    }
}
