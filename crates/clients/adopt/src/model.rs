//! Input and result of the planning.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use wharf_compose::LoadInput;
use wharf_replicated::access::Privilege;

use crate::api;

/// State of Docker on the nodes, and the facts of the cluster that the plan needs.
#[derive(Debug, Clone, Default)]
pub struct Survey {
    /// Nodes on which Docker runs.
    pub hosts: Vec<Host>,
    /// Number of all nodes of the cluster, also those without Docker.
    pub cluster_nodes: usize,
    /// Settings of the cluster's proxies, as `wharf proxy show` names them.
    pub proxy_settings: BTreeMap<String, String>,
}

/// State of Docker on one node.
#[derive(Debug, Clone, Default)]
pub struct Host {
    /// Name of the node.
    pub node: String,
    /// Id of the node, if it is not trusted.
    pub untrusted_id: Option<String>,
    /// True if the client runs on this machine, so that it can upload the files of relative mounts.
    pub has_client: bool,
    /// `GET /info`.
    pub info: api::Info,
    /// `GET /containers/ID/json` for each container, also the stopped ones.
    pub containers: Vec<api::Container>,
    /// `GET /images/ID/json` for the image of each container.
    pub images: Vec<api::Image>,
    /// `GET /volumes/NAME` for each volume.
    pub volumes: Vec<api::Volume>,
    /// `GET /networks/ID` for each network.
    pub networks: Vec<api::Network>,
    /// The entries of `GET /services`, on a manager of Swarm.
    pub services: Vec<api::Service>,
    /// The entries of `GET /tasks`, on a manager.
    pub tasks: Vec<api::Task>,
    /// The entries of `GET /nodes`, on a manager.
    pub swarm_nodes: Vec<api::Node>,
    /// The entries of `GET /configs`, on a manager.
    pub configs: Vec<api::StoredFile>,
    /// The entries of `GET /secrets`, on a manager.
    pub secrets: Vec<api::StoredFile>,
    /// Answers to [`list_wanted_container_files`](crate::list_wanted_container_files), by the container's id
    /// and the path.
    pub container_files: BTreeMap<(String, String), ContainerFile>,
    /// Sizes and last writes, by the volume's name in Docker.
    pub volume_usage: BTreeMap<String, Usage>,
    /// Changes in the own layer of each container, by its id.
    pub layers: BTreeMap<String, Layer>,
    /// Findings about the machine around Docker.
    pub surroundings: crate::surroundings::Surroundings,
    /// Sources of bind mounts that are directories.
    pub directories: BTreeSet<String>,
    /// Bytes of volumes that the node can take over and give back, if known.
    pub free_bytes: Option<u64>,
    /// Volume plugins that the agent has.
    pub plugins: BTreeSet<String>,
    /// Answers to [`list_wanted_files`](crate::list_wanted_files). `None` is a file that cannot be read.
    pub files: BTreeMap<PathBuf, Option<Content>>,
    /// Facts about those of `files` that could be read, which include directories.
    pub file_facts: BTreeMap<PathBuf, FileFacts>,
}

/// Metadata of a file or a directory of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FileFacts {
    /// Permission bits.
    pub mode: u32,
    /// Time of the last modification, in nanoseconds since 1970.
    pub modified: i64,
    /// Names in a directory; `None` for a file.
    pub entries: Option<Vec<String>>,
}

/// Thing at a path in a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerFile {
    /// A file.
    File(Content),
    /// A directory, with the names in it.
    Directory(Vec<String>),
    /// Nothing.
    Missing,
    /// Something that cannot be read, for this reason.
    Unreadable(String),
}

/// Path in a container that the plan needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WantedFile {
    /// Node of the container.
    pub node: String,
    /// Id of the container.
    pub container: String,
    /// Absolute path in it.
    pub path: String,
}

/// Bytes that may be secret.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Content(pub Vec<u8>);

impl std::fmt::Debug for Content {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// Size and age of a volume's data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes on the disk.
    pub bytes: u64,
    /// Time of the last write, in seconds since 1970.
    pub last_write: Option<i64>,
}

/// Files that a container has written outside of its mounts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Layer {
    /// Their size (`SizeRw`).
    pub bytes: u64,
    /// Paths that `docker diff` lists as added or changed.
    pub paths: Vec<String>,
}

/// Choices of the user.
#[derive(Debug, Clone, Default)]
pub struct Choices {
    /// Projects, stacks of Swarm, or single containers. If empty, everything that can move.
    pub projects: Vec<String>,
    /// `--volume NAME=NODE`.
    pub volumes: BTreeMap<String, String>,
}

/// Result of the planning. Its `Display` is the text for the user.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// Sets of stacks that move together.
    pub groups: Vec<Group>,
    /// Projects and containers that stay in Docker.
    pub staying: Vec<Staying>,
    /// Groups that stay because they are refused, with an entry for each reason. The others can move.
    pub blocked: Vec<Staying>,
    /// Reasons why nothing may begin. Each names its subject, the cause and the next step.
    pub refusals: Vec<String>,
}

/// Stacks that share networks, volumes or namespaces, and so stop and start together.
#[derive(Debug, Clone, Default)]
pub struct Group {
    /// In the order in which to apply them.
    pub stacks: Vec<Stack>,
    /// Things that they share, such as `the network proxy`.
    pub shared: Vec<String>,
    /// Networks that the stacks use as external ones, and that must be created before the first apply.
    pub networks: Vec<ExternalNetwork>,
    /// Reverse proxies among their containers.
    pub proxies: Vec<Proxy>,
    /// Expected time for which its sites are down.
    pub outage: Outage,
}

/// Estimate of the time for which a group is down.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Outage {
    /// Time if the programs stop and start at once.
    pub usual: Duration,
    /// Further time if all of them use up their grace periods.
    pub grace: Duration,
}

/// Network that belongs to no stack.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExternalNetwork {
    /// Its name in Docker and in the cluster.
    pub name: String,
    /// True if it has no way out.
    pub is_internal: bool,
    /// Its subnet, if a container has a fixed address in it.
    pub subnet: Option<String>,
}

/// A project of Compose, a stack of Swarm or a single container, as a stack of Wharf.
#[derive(Debug, Clone, Default)]
pub struct Stack {
    /// Name of the stack.
    pub name: String,
    /// Names of its services.
    pub services: Vec<String>,
    /// Files to apply.
    pub files: Files,
    /// With [`Files::Own`], files like those of [`Files::Written`], in case the user's cannot be applied.
    pub fallback: BTreeMap<String, Content>,
    /// Containers to stop, dependents first. Those of Swarm's tasks are not listed.
    pub containers: Vec<OldContainer>,
    /// Services of Swarm to stop.
    pub swarm_services: Vec<SwarmService>,
    /// Images that run, by the name of the service.
    pub images: BTreeMap<String, Image>,
    /// Volumes to copy. A volume of several stacks is listed only by the first.
    pub volumes: Vec<VolumeCopy>,
    /// Paths outside of mounts at which running containers have data, by the name of the service.
    pub own_directories: BTreeMap<String, BTreeSet<String>>,
    /// Paths and devices whose data stays where it is.
    pub in_place: Vec<String>,
    /// Paths that are uploaded instead, if the stack has [`Files::Own`].
    pub uploads: Vec<PathBuf>,
    /// Reasons why the project's own files are not used.
    pub file_differences: Vec<String>,
    /// Keys of the project's own files that Docker does not record, such as `web.post_start`.
    pub unconfirmed_keys: Vec<String>,
    /// Keys and services of the project's own files that a written file lacks.
    pub lost_keys: Vec<String>,
    /// Settings for which a non-admin user would need a permit, each with its service or volume.
    pub privileges: Vec<(String, Privilege)>,
    /// Sentences on further steps of the adoption, such as the push of an image.
    pub actions: Vec<String>,
    /// Sentences on what can lose data, break a service or expose something. The plan begins with them.
    pub warnings: Vec<String>,
    /// Sentences on what else will behave differently, and on settings that are not carried over.
    pub notes: Vec<String>,
    /// Reasons why it cannot move. A stack in a [`Plan`] has none.
    pub refusals: Vec<String>,
    /// Names of the networks of Docker that it uses, without `bridge`, `host`, `none` and `ingress`.
    pub used_networks: BTreeSet<String>,
    /// Names of the networks that its files declare as external.
    pub external_networks: BTreeSet<String>,
    /// Names of the volumes of Docker that it uses.
    pub used_volumes: BTreeSet<String>,
}

impl Stack {
    /// Returns whether its containers get a copy of a path that they have mounted in Docker.
    #[must_use]
    pub fn uploads_path(&self, path: &Path) -> bool {
        matches!(self.files, Files::Own { .. }) && self.uploads.iter().any(|upload| upload == path)
    }
}

/// Compose files of a [`Stack`].
#[derive(Debug, Clone, Default)]
pub enum Files {
    /// There is nothing to apply: the project had only a proxy that Wharf replaces.
    #[default]
    None,
    /// The project's own files give the same settings. They are in [`Host::files`] of `node`.
    Own {
        /// Node that has the files.
        node: String,
        /// Arguments for [`wharf_compose::load`], with absolute paths.
        input: LoadInput,
    },
    /// Files for a new directory that the user keeps, by their relative path. They may contain secrets. The
    /// Compose file is [`COMPOSE_FILE`].
    Written(BTreeMap<String, Content>),
}

/// Name of the Compose file in [`Files::Written`].
pub const COMPOSE_FILE: &str = "compose.yaml";

/// Container of Docker that an adoption stops.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OldContainer {
    /// Its node.
    pub node: String,
    /// Its full id.
    pub id: String,
    /// Its name, without the slash.
    pub name: String,
    /// True if it runs now. The others only lose their restart policy.
    pub is_running: bool,
    /// Containers with the same number stop in parallel, after all with a lower one. They start in reverse.
    pub stop_order: u32,
}

/// Service of Swarm that an adoption stops.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SwarmService {
    /// Node that is a manager.
    pub manager: String,
    /// Its id.
    pub id: String,
    /// Its full name.
    pub name: String,
    /// Swarm's id of the only node with its data, to which its tasks must return; empty if there is none.
    pub home: String,
    /// Anonymous volumes of its only task, by their path. A new task would get empty ones.
    pub anonymous_volumes: BTreeMap<String, String>,
}

/// Image that a service runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Image {
    /// Node whose Docker has it.
    pub node: String,
    /// Its id in Docker, for `docker save`.
    pub id: String,
    /// Its name in the Compose file.
    pub name: String,
    /// Digest (`sha256:…`) under which the repository of `name` may have it. Without one, or if the
    /// repository lacks it, only Docker has the image. containerd's store gives built images a digest, too.
    pub digest: Option<String>,
}

/// Volume of Docker whose data becomes a volume of Wharf.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeCopy {
    /// Node that has the data.
    pub node: String,
    /// Its name in Docker.
    pub source: String,
    /// Its name in the cluster.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// True if the files declare it as external, so that it belongs to no stack.
    pub is_external: bool,
}

impl VolumeCopy {
    /// Returns whether Docker has generated the volume's name.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        crate::docker::is_id(&self.source, 64)
    }
}

/// Project or container that stays in Docker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Staying {
    /// Its name.
    pub name: String,
    /// The reason.
    pub reason: String,
}

/// Reverse proxy that runs in Docker.
#[derive(Debug, Clone, Default)]
pub struct Proxy {
    /// Its node.
    pub node: String,
    /// Id of its container, or of its service in Swarm.
    pub id: String,
    /// True if Wharf's proxy replaces it: it stops, and does not become a service.
    pub is_replaced: bool,
    /// Sentences for the plan.
    pub notes: Vec<String>,
    /// Reasons why neither it nor its group can move.
    pub refusals: Vec<String>,
    /// Host names of the routes that must answer afterwards.
    pub hosts: Vec<String>,
    /// Certificates that come along.
    pub certificates: Vec<Certificate>,
    /// Changes of the proxies' settings that its routes need, as `wharf proxy set` names them.
    pub settings: BTreeMap<String, String>,
    /// Ids of the containers and of Swarm's services whose labels it serves. They move with it.
    pub routed: BTreeSet<String>,
}

impl Proxy {
    /// Returns whether a label of its group needs no check by the cluster. A Traefik that moves as a service
    /// goes on reading all its labels. For a replaced one, the plan has found the middlewares and the
    /// options.
    #[must_use]
    pub fn settles_label(&self, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        if self.is_replaced {
            name.starts_with("traefik.http.routers.")
                && (name.contains(".middlewares") || name.ends_with(".tls.options"))
        } else {
            !self.routed.is_empty() && name.starts_with("traefik.")
        }
    }
}

/// Certificate of a site, with its key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Certificate {
    /// Name under which the cluster stores it; empty for its first host name.
    pub name: String,
    /// The chain in PEM.
    pub chain: String,
    /// The private key in PEM.
    pub key: Content,
}
