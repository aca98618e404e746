//! Cached list of the cluster's members: its controllers, nodes, registries and admins.
//!
//! A certificate stays valid after its machine was removed, so the registry polls the controllers for the
//! current members and the revoked certificates. The response also lists the images that each node is pushing
//! now, because a node may change no other repository (ADR 22). While no controller responds, the last known
//! members keep their access. They are stored in the data directory, so that this also holds after a restart.
//!
//! The cluster serves Docker's API at its *Docker endpoint*. The images that users have there are kept in
//! this registry, in the *shared* repositories below `docker/`.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use wharf_files::{Durability, write_atomically};
use wharf_identity::{Dialer, Role};
use wharf_image::{Digest, ImageName, build_shared_name, build_shared_name_from_id, is_shared_repository};
use wharf_proto::v1::{self, StoreAccess};

use super::LoginError;
use super::rules::Action;
use crate::cluster::fetch_members;

/// Interval between requests for the members, and so the time until a removed machine is refused.
const UPDATE_INTERVAL: Duration = Duration::from_secs(3);
/// Time after an update that has not helped its client, in which no other one begins. This limits the updates
/// that refused clients trigger. An update that helps follows a change in the cluster, and needs no limit.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum time for a response.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which an unknown machine waits for the controllers. It covers an election and the next update.
const UNKNOWN_MEMBER_WAIT: Duration = Duration::from_secs(5);
/// Time for which a node keeps its push rights after the last response of a controller.
const PUSH_LIFETIME: Duration = Duration::from_secs(15);
/// Dummy host for building or parsing an image name of which only the repository is needed.
const ANY_REGISTRY: &str = "registry.invalid";

/// Repositories that a node may change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PushRights {
    /// Repositories to which the leader has requested pushes.
    repositories: HashSet<String>,
    /// Set if the node may push to all shared repositories, and delete their tags.
    manages_shared: bool,
}

impl PushRights {
    /// Returns whether these rights allow a change of a repository. The result is false for pulls, which
    /// nodes may make without any push rights.
    pub(crate) fn allows(&self, action: Action, repository: &str) -> bool {
        let is_managed = self.manages_shared && is_shared_repository(repository);
        match action {
            Action::Push => self.repositories.contains(repository) || is_managed,
            Action::DeleteTag => is_managed,
            Action::Pull | Action::Delete => false,
        }
    }

    /// Collects the repositories for the pushes that the leader has requested from a node. A request names
    /// ordinary `images`, and `stored_images` for the Docker endpoint. Its `store_access` says whether the
    /// node only adds images to that endpoint, or also removes them.
    fn from_requests(requests: &[v1::PushRequest]) -> Self {
        let mut repositories = HashSet::new();
        for request in requests {
            repositories.extend(request.images.iter().filter_map(|name| find_repository(name)));
            repositories.extend(request.stored_images.iter().filter_map(|name| find_shared_repository(name)));
            if request.store_access() != StoreAccess::None {
                repositories.extend(find_repository_of_ids());
            }
        }
        let manages_shared = requests.iter().any(|request| request.store_access() == StoreAccess::Manage);
        PushRights { repositories, manages_shared }
    }
}

/// Returns the repository of an image, or `None` if the name is invalid or on Docker Hub. Any other host in
/// the name may be this registry, which can have several host names.
fn find_repository(name: &str) -> Option<String> {
    let name = ImageName::parse_with_default(name, ANY_REGISTRY).ok()?;
    (name.registry() != "docker.io").then(|| name.repository().to_owned())
}

/// Returns the shared repository that stores an image of the Docker endpoint:
/// `docker/docker.io/library/nginx` for `nginx`.
fn find_shared_repository(name: &str) -> Option<String> {
    Some(build_shared_name(ANY_REGISTRY, &name.parse().ok()?).ok()?.repository().to_owned())
}

/// Returns the repository in which the cluster's Docker endpoint stores images by their ids.
fn find_repository_of_ids() -> Option<String> {
    // The id only determines the tag, so any digest will do.
    Some(build_shared_name_from_id(ANY_REGISTRY, &Digest::of(b"")).ok()?.repository().to_owned())
}

/// Last response of the controllers.
enum Membership {
    /// The registry has just started, and its first request to the controllers has not ended yet.
    NotAsked,
    /// No controller has responded since the registry has joined. The certificates of all members are
    /// accepted, but nodes have no push rights.
    Unreachable,
    /// A controller has listed the members.
    Members {
        controllers: HashSet<String>,
        nodes: HashMap<String, Arc<PushRights>>,
        /// Admins and registries whose certificates are revoked.
        revoked: Vec<(Role, String)>,
        received: Instant,
    },
}

impl Membership {
    /// Returns the push rights of a member, or `None` if it was removed or revoked. Push rights only matter
    /// for nodes, so other members get the default, which is empty.
    fn find(&self, role: Role, id: &str) -> Option<Arc<PushRights>> {
        match (self, role) {
            // Users are not members. The module `users` checks them.
            (_, Role::User) => None,
            (Membership::NotAsked | Membership::Unreachable, _) => Some(Arc::default()),
            (Membership::Members { revoked, .. }, Role::Admin | Role::Registry) => {
                let is_revoked = revoked
                    .iter()
                    .any(|(revoked_role, revoked_id)| *revoked_role == role && revoked_id == id);
                (!is_revoked).then(Arc::default)
            }
            (Membership::Members { controllers, .. }, Role::Controller) => {
                controllers.contains(id).then(Arc::default)
            }
            (Membership::Members { nodes, received, .. }, Role::Agent) => {
                let rights = nodes.get(id)?;
                Some(if received.elapsed() < PUSH_LIFETIME { rights.clone() } else { Arc::default() })
            }
        }
    }
}

impl From<v1::Members> for Membership {
    fn from(members: v1::Members) -> Self {
        let nodes = members.nodes.into_iter();
        let admins = members.revoked_admins.into_iter().map(|id| (Role::Admin, id));
        let registries = members.revoked_registries.into_iter().map(|id| (Role::Registry, id));
        Membership::Members {
            controllers: members.controllers.into_iter().collect(),
            nodes: nodes.map(|node| (node.id, Arc::new(PushRights::from_requests(&node.pushes)))).collect(),
            revoked: admins.chain(registries).collect(),
            received: Instant::now(),
        }
    }
}

/// Members as the data directory stores them, without their pushes.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct StoredMembers {
    controllers: Vec<String>,
    nodes: Vec<String>,
    revoked_admins: Vec<String>,
    revoked_registries: Vec<String>,
}

impl From<&v1::Members> for StoredMembers {
    fn from(members: &v1::Members) -> Self {
        StoredMembers {
            controllers: members.controllers.clone(),
            nodes: members.nodes.iter().map(|node| node.id.clone()).collect(),
            revoked_admins: members.revoked_admins.clone(),
            revoked_registries: members.revoked_registries.clone(),
        }
    }
}

impl From<StoredMembers> for Membership {
    fn from(StoredMembers { controllers, nodes, revoked_admins, revoked_registries }: StoredMembers) -> Self {
        let nodes = nodes.into_iter().map(|id| v1::MemberNode { id, pushes: Vec::new() }).collect();
        let controller_addresses = Vec::new();
        v1::Members { controllers, nodes, revoked_admins, revoked_registries, controller_addresses }.into()
    }
}

/// Attempts to get the members.
#[derive(Default)]
struct Attempts {
    /// Start of the last completed attempt.
    last: Option<Instant>,
    /// Set if the last attempt has failed: earliest time for another attempt.
    retry_at: Option<Instant>,
    /// Set if a client still lacks its rights after the last attempt.
    was_in_vain: bool,
}

/// Members of the cluster that the registry belongs to.
pub(crate) struct Members {
    /// `None` if the registry has no connection to controllers.
    dialer: Option<Dialer>,
    known: RwLock<Membership>,
    attempts: Mutex<Attempts>,
    /// File with the last known members.
    file: PathBuf,
    /// Content that this process has last written to `file`.
    stored: Mutex<Option<StoredMembers>>,
}

impl Members {
    pub(super) fn new(dialer: Option<Dialer>, file: PathBuf) -> Self {
        Members {
            dialer,
            known: RwLock::new(Membership::NotAsked),
            attempts: Mutex::default(),
            file,
            stored: Mutex::default(),
        }
    }

    /// Keeps the members up to date. Never returns.
    pub(crate) async fn watch(&self) {
        loop {
            let now = Instant::now();
            self.update(&mut *self.attempts.lock().await, now).await;
            sleep(UPDATE_INTERVAL).await;
        }
    }

    /// Returns the push rights of the member with this identity, or `None` if it was removed from the
    /// cluster. `wanted` is the change of a repository that it requests, if any.
    ///
    /// If the cached answer would lead to a refusal, the controllers are asked again first. Only their
    /// response tells a removed machine from a new machine, so without it, the result is an error.
    pub(super) async fn find(
        &self,
        role: Role,
        id: &str,
        wanted: Option<(Action, &str)>,
    ) -> Result<Option<Arc<PushRights>>, LoginError> {
        let requested = Instant::now();
        // A newer response can only add a node's rights to push and to delete tags. For everything else, the
        // cached rights are as good as new ones.
        let is_sufficient = |rights: &PushRights| match wanted {
            Some((action, repository)) if role == Role::Agent && action != Action::Delete => {
                rights.allows(action, repository)
            }
            _ => true,
        };
        let find_sufficient = || match &*self.known.read() {
            Membership::NotAsked => None,
            known => known.find(role, id).filter(|rights| is_sufficient(rights)),
        };
        if let Some(rights) = find_sufficient() {
            return Ok(Some(rights));
        }
        // The machine may have joined, or the leader may have requested the push, since the last update.
        loop {
            let mut attempts = self.attempts.lock().await;
            // A push begins with several requests at once. The update for the first one serves them all.
            if let Some(rights) = find_sufficient() {
                return Ok(Some(rights));
            }
            let is_current = self.update(&mut attempts, requested).await;
            let rights = self.known.read().find(role, id);
            attempts.was_in_vain = !rights.as_deref().is_some_and(is_sufficient);
            drop(attempts);
            // Other roles are refused only after a revocation.
            if is_current || rights.is_some() || !matches!(role, Role::Agent | Role::Controller) {
                return Ok(rights);
            }
            if requested.elapsed() >= UNKNOWN_MEMBER_WAIT {
                return Err(LoginError::Unavailable(
                    "no leader responds; check `wharf status`, and try again".to_owned(),
                ));
            }
            sleep(MIN_UPDATE_INTERVAL).await;
        }
    }

    /// Requests the members from the controllers. Does nothing if a successful request has started since
    /// `needed_since`, or if the last request has failed recently. Returns whether the members are current.
    async fn update(&self, attempts: &mut Attempts, needed_since: Instant) -> bool {
        let Some(dialer) = &self.dialer else { return false };
        let is_up_to_date =
            attempts.retry_at.is_none() && attempts.last.is_some_and(|last| last >= needed_since);
        // Without the pause after a failure, each waiting client would add another timeout for those behind
        // it.
        let is_backing_off = attempts.retry_at.is_some_and(|at| Instant::now() < at);
        if is_up_to_date || is_backing_off {
            return is_up_to_date;
        }
        if attempts.was_in_vain
            && let Some(last) = attempts.last
        {
            sleep_until(last + MIN_UPDATE_INTERVAL).await;
        }
        let started = Instant::now();
        let result = match timeout(UPDATE_TIMEOUT, fetch_members(dialer)).await {
            Ok(Ok(members)) => {
                self.store(StoredMembers::from(&members)).await;
                Ok(Membership::from(members))
            }
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("no controller responded within {} s", UPDATE_TIMEOUT.as_secs())),
        };
        let had_failed = attempts.retry_at.is_some();
        let retry_at = result.is_err().then(|| Instant::now() + UPDATE_INTERVAL);
        *attempts = Attempts { last: Some(started), retry_at, was_in_vain: false };
        match result {
            Ok(known) => {
                if had_failed {
                    tracing::info!("the controllers respond again");
                }
                self.replace(known);
            }
            Err(reason) => {
                if !had_failed {
                    tracing::warn!(
                        reason,
                        "cannot ask the controllers which machines are members; the last known members can pull"
                    );
                }
                let mut known = self.known.write();
                if matches!(*known, Membership::NotAsked) {
                    *known = self.load().map_or(Membership::Unreachable, Membership::from);
                }
            }
        }
        retry_at.is_none()
    }

    /// Writes the members to the file if they have changed. After a failure, the next update tries again.
    async fn store(&self, members: StoredMembers) {
        let mut stored = self.stored.lock().await;
        if stored.as_ref() == Some(&members) {
            return;
        }
        let file = self.file.clone();
        let write = move || -> anyhow::Result<StoredMembers> {
            write_atomically(&file, &serde_json::to_vec(&members)?, 0o600, Durability::Full)?;
            Ok(members)
        };
        match tokio::task::spawn_blocking(write).await.unwrap_or_else(|error| Err(error.into())) {
            Ok(members) => *stored = Some(members),
            Err(error) => tracing::warn!(path = %self.file.display(), "cannot store the members: {error:#}"),
        }
    }

    /// Returns the members that an earlier process has stored.
    fn load(&self) -> Option<StoredMembers> {
        serde_json::from_slice(&std::fs::read(&self.file).ok()?).ok()
    }

    fn replace(&self, new: Membership) {
        *self.known.write() = new;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::PushRequest;

    fn rights(request: PushRequest) -> PushRights {
        PushRights::from_requests(&[request])
    }

    #[tokio::test]
    async fn the_next_process_knows_the_removed_and_the_revoked() {
        let directory = tempfile::tempdir().unwrap();
        let start = || Members::new(None, directory.path().join("members"));
        let nodes = vec![v1::MemberNode { id: "7".to_owned(), pushes: Vec::new() }];
        let members = v1::Members { nodes, revoked_admins: vec!["ann".to_owned()], ..v1::Members::default() };
        start().store(StoredMembers::from(&members)).await;
        let known = Membership::from(start().load().unwrap());
        let identities = [(Role::Agent, "7"), (Role::Agent, "8"), (Role::Admin, "ann"), (Role::Admin, "bob")];
        assert_eq!(identities.map(|(role, id)| known.find(role, id).is_some()), [true, false, false, true]);
    }

    #[test]
    fn nodes_change_only_the_repositories_that_the_leader_has_requested() {
        let images = ["reg.lan:5000/shop/web:1", "app", "docker.io/library/nginx"].map(str::to_owned).into();
        let build = rights(PushRequest { images, ..PushRequest::default() });
        for allowed in ["shop/web", "app"] {
            assert!(
                build.allows(Action::Push, allowed) && !build.allows(Action::DeleteTag, allowed),
                "{allowed}"
            );
        }
        for refused in ["shop/api", "library/nginx", "nginx", "docker/images"] {
            assert!(!build.allows(Action::Push, refused), "{refused}");
        }

        let stored_images = vec!["nginx:1".to_owned()];
        let pull =
            PushRequest { stored_images, store_access: StoreAccess::Add.into(), ..PushRequest::default() };
        let pull = rights(pull);
        let stored = ["docker/images", "docker/docker.io/library/nginx"];
        assert!(stored.iter().all(|name| pull.allows(Action::Push, name)));
        assert!(
            !pull.allows(Action::DeleteTag, stored[0]) && !pull.allows(Action::Push, "docker/docker.io/a/b")
        );

        let remove =
            rights(PushRequest { store_access: StoreAccess::Manage.into(), ..PushRequest::default() });
        assert!(remove.allows(Action::DeleteTag, stored[1]) && !remove.allows(Action::Delete, stored[1]));
        assert!(!remove.allows(Action::DeleteTag, "shop/web") && !remove.allows(Action::Push, "shop/web"));
    }
}
