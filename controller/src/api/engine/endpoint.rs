//! Serves a connection of Docker's API with the permissions of its client.
//!
//! An `Engine` (crate `wharf-engine`) translates Docker's requests into calls of this controller's gRPC API.
//! It makes no decisions about access: it calls in the client's name, and its calls are authorized like the
//! calls of `wharf`. But an engine remembers events, exec commands and builds, so each non-admin client gets
//! an engine of its own, which is dropped when it is idle.

use std::{collections::HashMap, sync::Arc, time::Duration};

use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::Instant,
};
use tonic::{Code, transport::Channel};

use crate::{
    access::{
        gate::{Actor, Caller, CheckedConnection, RightsCheck, find_actor, identify_client},
        holders::SOCKET_ADMIN_ID,
    },
    base::clock,
    core::Core,
};
use wharf_engine::{DigestCache, Engine, Scope, refuse_connection, serve_connection};
use wharf_identity::{CredentialsCell, Identity, IdentityError, Peer, Role};
use wharf_model::{docker_socket::CLUSTER_SOCKET, ids::TaskId};
use wharf_replicated::access::Rights;

/// Time without a connection after which the commands and events of a client are forgotten.
const IDLE_TIME: Duration = Duration::from_secs(10 * 60);
/// Interval at which the clients' rights are read again. An engine repeats a refused watch only after a
/// longer time.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Endpoint of Docker's API for the whole cluster.
pub(crate) struct Endpoint {
    core: Arc<Core>,
    channel: Channel,
    /// Identity of the users of the controller's own `docker.sock`.
    admin: Identity,
    /// Engine that all admins share.
    admins: Arc<Engine>,
    /// Engines of all other clients, so that none sees what belongs to another.
    users: Mutex<HashMap<ClientKey, UserEngine>>,
    /// Files of earlier builds. They outlive idle engines, and admins do not share them.
    digests: DigestCache,
}

/// What distinguishes clients that must not share an engine.
#[derive(PartialEq, Eq, Hash)]
struct ClientKey {
    account: Option<Arc<str>>,
    container: Option<TaskId>,
    rights: Rights,
}

struct UserEngine {
    /// Each open connection holds a reference.
    engine: Arc<Engine>,
    /// Client in whose name the engine watches the cluster.
    caller: Caller,
    used: Instant,
}

impl Endpoint {
    /// Creates the endpoint. `channel` leads to this controller's own gRPC API, through the gate that
    /// authorizes each call.
    ///
    /// # Errors
    /// When the cluster's id is invalid.
    pub(crate) fn new(
        core: Arc<Core>,
        channel: Channel,
        cell: &CredentialsCell,
    ) -> Result<Self, IdentityError> {
        let admin = Identity::new(&cell.get().identity().cluster, Role::Admin, SOCKET_ADMIN_ID)?;
        let admins = create_engine(&channel, &Caller::from_peer(Peer::local(admin.clone())));
        Ok(Endpoint {
            core,
            channel,
            admin,
            admins,
            users: Mutex::default(),
            digests: DigestCache::default(),
        })
    }

    /// Returns the caller for the controller's own socket, which only root can open.
    pub(super) fn local_admin(&self) -> Caller {
        Caller::from_peer(Peer::local(self.admin.clone()))
    }

    /// Returns the identity with which a container's calls are forwarded. Only a container with all rights
    /// appears as an admin.
    pub(super) fn choose_container_identity(&self, rights: &Rights) -> Identity {
        Identity { role: if rights.is_admin() { Role::Admin } else { Role::User }, ..self.admin.clone() }
    }

    /// Answers the requests of a connection until it ends, or the client loses rights.
    pub(super) async fn serve<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        &self,
        caller: Caller,
        stream: S,
    ) {
        let identified = identify_client(&self.core, &caller).await.map_err(|status| {
            crate::access::audit::record_refused_call(
                &self.core, &caller, /* actor */ None, "Docker", status,
            )
        });
        let is_admin_or_user =
            caller.identity().is_some_and(|identity| matches!(identity.role, Role::Admin | Role::User));
        let actor = match identified {
            Ok(actor) => actor,
            Err(status) if status.code() == Code::Unavailable => {
                return refuse_connection(stream, StatusCode::SERVICE_UNAVAILABLE, status.message()).await;
            }
            Err(_) if !is_admin_or_user => {
                let message = "this endpoint needs the certificate of an admin or a user of the cluster; to create a context of docker \
                               with it, run: wharf context docker";
                return refuse_connection(stream, StatusCode::FORBIDDEN, message).await;
            }
            Err(status) => return refuse_connection(stream, StatusCode::FORBIDDEN, status.message()).await,
        };
        // This reference is held until the connection ends, which tells `forget_idle_clients` that the engine
        // is in use.
        let shared_engine = self.find_engine(&caller, &actor);
        // The name tells the containers of an account apart, and admins without an account.
        let user = format!("{} {}", actor.account.as_deref().unwrap_or_default(), actor.name);
        let digests = self.digests.for_user(user.into());
        let engine = shared_engine.with_headers(create_headers(&caller), caller.container(), digests);
        let check = RightsCheck::new(self.core.clone(), caller, actor.rights);
        serve_connection(engine, CheckedConnection::new(stream, check)).await;
        drop(shared_engine);
    }

    fn find_engine(&self, caller: &Caller, actor: &Actor) -> Arc<Engine> {
        if actor.rights.is_admin() {
            return self.admins.clone();
        }
        let mut users = self.users.lock();
        let used = Instant::now();
        let key = ClientKey {
            account: actor.account.clone(),
            container: caller.container(),
            rights: actor.rights.clone(),
        };
        let entry = users.entry(key).or_insert_with(|| UserEngine {
            engine: create_engine(&self.channel, caller),
            caller: caller.clone(),
            used,
        });
        entry.used = used;
        entry.engine.clone()
    }

    /// Periodically drops the engines of clients that are idle or have lost permissions, because each engine
    /// keeps a watch on the cluster open. Never returns.
    pub(super) async fn forget_idle_clients(&self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let mut users = self.users.lock();
            // Read the state after taking the lock. An older state could lack the account of a newly added
            // client.
            let state = self.core.published.state();
            users.retain(|ClientKey { rights, .. }, user| {
                // Besides the map, only open connections hold references.
                if Arc::strong_count(&user.engine) > 1 {
                    user.used = Instant::now();
                }
                user.used.elapsed() < IDLE_TIME
                    && find_actor(&state, &user.caller, clock::now())
                        .is_ok_and(|actor| actor.rights.includes(rights))
            });
        }
    }
}

fn create_engine(channel: &Channel, caller: &Caller) -> Arc<Engine> {
    Engine::for_client(channel.clone(), create_headers(caller), Scope::Cluster, CLUSTER_SOCKET)
}

fn create_headers(caller: &Caller) -> HeaderMap {
    let mut headers = HeaderMap::new();
    caller.set_forwarded_for(&mut headers);
    headers
}
