//! Messages between Wharf's programs.
//!
//! * [`v1`]: generated from `proto/wharf/v1/*.proto`
//! * [`csi`]: generated from `proto/csi/v1/csi.proto`, for calls to storage drivers
//! * [`convert`]: conversion between messages and the cluster's model; all messages from outside are
//!   validated here
//! * [`interact`]: checks of clients' requests to tasks, such as `exec`, `attach` and `cp`
//! * [`adoption`]: what agents and controllers share about projects that are taken over from Docker
//! * [`detach_keys`]: the keys that detach a client from a terminal
//! * [`kinds`]: the description of each kind of object, from which clients list, describe and remove it
//! * [`display`], [`plans`]: texts with which clients show objects and plans
//! * [`docker_names`]: ids, names and labels as clients of Docker see them
//! * [`history`]: rules for measurements and logs of the past
//! * [`logs`]: patterns for searches, and the position at which a broken stream of lines continues
//! * [`missing_nodes`]: the text for nodes that an answer lacks
//! * [`neighbours`]: tickets for images that nodes get from each other
//! * [`network_packing`]: the compact form of long lists in network updates
//! * [`plans`], [`differences`], [`remarks`], [`plan_text`]: the plan of a change, its parts and its text
//! * [`project`]: listings of the files of a Compose project
//! * [`remedies`]: advice with a command
//! * [`removals`]: texts for what a removal would lose

pub mod adoption;
mod cause;
pub mod convert;
pub mod detach_keys;
pub mod differences;
pub mod display;
pub mod docker_names;
pub mod drain_text;
pub mod history;
mod intent;
pub mod interact;
pub mod kinds;
mod limits;
pub mod logs;
pub mod missing_nodes;
pub mod neighbours;
pub mod network_packing;
pub mod plan_text;
pub mod plans;
pub mod point_text;
pub mod project;
pub mod proxy_log;
pub mod remarks;
pub mod remedies;
pub mod removals;
pub mod restart_policies;
mod states;
mod stored_texts_of_changes;

use tonic::{body::Body, codegen::http};

pub use cause::{attach_advice, missing_error};
pub use convert::Invalid;

/// Connection to the gRPC services of a controller. `Transport::new` wraps a channel of tonic, or any service
/// around one.
pub type Transport =
    tower::util::BoxCloneSyncService<http::Request<Body>, http::Response<Body>, tonic::transport::Error>;

/// Header with which `wharf console` asks a controller to refuse a tunnel while it knows no leader.
pub const NEEDS_LEADER_HEADER: &str = "wharf-needs-leader";
/// Header in which a controller tells an agent from which address its session comes.
pub const SEEN_ADDRESS_HEADER: &str = "wharf-seen-address";
/// Header of a refused session, with which the leader tells an agent that its node was removed, and is not
/// merely unknown.
pub const NODE_REMOVED_HEADER: &str = "wharf-node-removed";
/// Header in which `wharf console` names the registry of its context, so that image names mean the same as in
/// `wharf apply`.
pub const CONTEXT_REGISTRY_HEADER: &str = "wharf-context-registry";
/// Header with which `wharf console` says that it has logged the browser in, and can log it out.
pub const LOCAL_LOGIN_HEADER: &str = "wharf-local-login";
/// Header in which a client names the registry to which a controller carries its connection.
pub const REGISTRY_HEADER: &str = "wharf-registry";

/// Encoded `FileDescriptorSet` of all `.proto` files, for reflection.
pub static DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Generated messages and services.
#[allow(missing_docs, clippy::all, clippy::pedantic, rustdoc::all)]
pub mod v1 {
    tonic::include_proto!("wharf.v1");
}

/// Generated messages and services of the Container Storage Interface.
#[allow(missing_docs, clippy::all, clippy::pedantic, rustdoc::all)]
pub mod csi {
    tonic::include_proto!("csi.v1");
}
