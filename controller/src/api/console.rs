//! Serves the web console with the permissions of its client. The console makes no decisions about access: it
//! calls this controller's gRPC API in the client's name.
//!
//! A browser's HTTP connection can arrive inside a gRPC stream: from `wharf console` on the user's machine
//! (`tunnel`), or from the agent of a node whose proxy serves the console's host name (`tunnel_public`).
//!
//! * `public`: requests for the console's host name
//! * `sessions`: the login sessions of browsers

mod public;
mod sessions;

use std::{convert::Infallible, pin::Pin, sync::Arc};

use futures::Stream;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{
    runtime::{Builder, Handle},
    sync::OnceCell,
};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Response, Status, Streaming, body::Body, transport::Channel};
use tower::{ServiceExt, util::BoxCloneSyncService};

use crate::{
    access::{
        Call, audit,
        gate::{Caller, identify_client},
    },
    api::tunnel::open_tunnel,
    core::Core,
};
use public::PublicConsole;
use wharf_console::{Visitor, refuse_request};
use wharf_identity::CredentialsCell;
use wharf_proto::v1::{ConsoleLink, CreateLinkRequest, EngineData, console_api_server::ConsoleApi};

/// Console of this controller.
pub(crate) struct Console {
    core: Arc<Core>,
    channel: Channel,
    credentials: CredentialsCell,
    /// Large pages and the output of shells must not delay Raft or the agents' heartbeats. So the console has
    /// a thread of its own, from its first request on.
    thread: OnceCell<Handle>,
}

impl Console {
    /// Creates the console. `channel` leads to this controller's own gRPC API, through the gate that
    /// authorizes each call.
    pub(crate) fn new(core: Arc<Core>, channel: Channel, credentials: CredentialsCell) -> Arc<Self> {
        Arc::new(Console { core, channel, credentials, thread: OnceCell::new() })
    }

    /// Answers the request of a browser.
    pub(crate) async fn answer(
        &self,
        caller: &Caller,
        request: http::Request<Incoming>,
    ) -> http::Response<Body> {
        self.try_answer(caller, request).await.unwrap_or_else(|status| refuse_request(&status))
    }

    async fn try_answer(
        &self,
        caller: &Caller,
        request: http::Request<Incoming>,
    ) -> Result<http::Response<Body>, Status> {
        if caller.identity().is_none() {
            return Err(Status::unauthenticated("to log in, run: wharf console"));
        }
        let actor = identify_client(&self.core, caller).await;
        let actor = actor.map_err(|status| {
            audit::record_refused_call(&self.core, caller, /* actor */ None, "Console", status)
        })?;
        let has_session = caller.browser_session().is_some();
        let caller = caller.clone();
        // Each gRPC call of the console names the browser's user in a header, so it gets only that user's
        // rights.
        let transport = BoxCloneSyncService::new(self.channel.clone().map_request(
            move |mut call: http::Request<Body>| {
                caller.set_forwarded_for(call.headers_mut());
                call
            },
        ));
        let authority = self.credentials.get().ca_hash();
        let visitor =
            Visitor { name: actor.name.to_string(), rights: actor.rights, has_session, transport, authority };
        // If the browser disconnects, this future is dropped, which aborts the tokio task on the console's
        // thread.
        AbortOnDropHandle::new(self.find_thread().await?.spawn(wharf_console::answer(visitor, request)))
            .await
            .map_err(|error| describe_failure(&error))
    }

    /// Returns the runtime of the console's thread, and starts that thread on the first call.
    async fn find_thread(&self) -> Result<&Handle, Status> {
        self.thread
            .get_or_try_init(async || self.start_thread())
            .await
            .map_err(|error| describe_failure(&error))
    }

    fn start_thread(&self) -> std::io::Result<Handle> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let stopping = self.core.stopping.clone();
        let handle = runtime.handle().clone();
        let thread = std::thread::Builder::new().name("console".to_owned());
        thread.spawn(move || runtime.block_on(stopping.cancelled()))?;
        Ok(handle)
    }
}

fn describe_failure(cause: &dyn std::fmt::Display) -> Status {
    Status::internal(format!("the console has failed: {cause}"))
}

/// Accepts the connections that `wharf console` and the agents forward.
pub(crate) struct ConsoleService {
    console: Arc<Console>,
    public: Arc<PublicConsole>,
}

impl ConsoleService {
    pub(crate) fn new(console: Arc<Console>) -> Self {
        ConsoleService { console: console.clone(), public: PublicConsole::new(console) }
    }
}

#[tonic::async_trait]
impl ConsoleApi for ConsoleService {
    type TunnelStream = Pin<Box<dyn Stream<Item = Result<EngineData, Status>> + Send>>;
    type TunnelPublicStream = Self::TunnelStream;

    async fn tunnel_public(
        &self,
        request: Request<Streaming<EngineData>>,
    ) -> Result<Response<Self::TunnelPublicStream>, Status> {
        let node =
            Caller::from_extensions(&request)?.identity().and_then(|identity| identity.id.parse().ok());
        let node = node.ok_or_else(|| Status::permission_denied("only nodes may make this call"))?;
        Ok(Response::new(Box::pin(self.public.clone().accept(node, request.into_inner()).await?)))
    }

    async fn create_link(
        &self,
        request: Request<CreateLinkRequest>,
    ) -> Result<Response<ConsoleLink>, Status> {
        let call = Call::from_request(&self.console.core, &request)?;
        let identity = Caller::from_extensions(&request)?.identity();
        let identity = identity.ok_or_else(|| Status::unauthenticated("this call needs a certificate"))?;
        sessions::create_link(&call, identity, &request.get_ref().user).await.map(Response::new)
    }

    async fn tunnel(
        &self,
        request: Request<Streaming<EngineData>>,
    ) -> Result<Response<Self::TunnelStream>, Status> {
        let console = self.console.clone();
        let caller = Caller::from_extensions(&request)?.clone();
        if request.metadata().contains_key(wharf_proto::NEEDS_LEADER_HEADER)
            && console.core.leadership.borrow().leader.is_none()
        {
            return Err(Status::unavailable("this controller knows no leader"));
        }
        let (stream, responses) = open_tunnel(request.into_inner());
        let service = service_fn(move |request| {
            let console = console.clone();
            let caller = caller.clone();
            async move { Ok::<_, Infallible>(console.answer(&caller, request).await) }
        });
        let connection =
            http1::Builder::new().serve_connection(TokioIo::new(stream), service).with_upgrades();
        tokio::spawn(self.console.core.stopping.clone().run_until_cancelled_owned(connection));
        Ok(Response::new(Box::pin(responses)))
    }
}
