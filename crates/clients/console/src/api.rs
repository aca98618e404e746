//! Calls of the gRPC API on behalf of a visitor, the user who has opened the console.

use std::time::{Duration, UNIX_EPOCH};

use tonic::{Code, Status};
pub use wharf_client::Transport;
pub(crate) use wharf_client::objects::list_request;
use wharf_client::{Api, Client, MAX_MESSAGE_BYTES, create_api};
use wharf_identity::CaHash;
use wharf_proto::kinds::FromObject;
use wharf_proto::v1::{
    self, GetRequest, Kind, notify_api_client::NotifyApiClient, proxy_api_client::ProxyApiClient,
    source_api_client::SourceApiClient,
};
use wharf_replicated::access::{Action, Rights};

/// Longest wait for details that only nodes know. After it, the page is shown without them.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) type Result<T> = std::result::Result<T, Status>;

/// User of the console.
#[derive(Clone)]
pub struct Visitor {
    /// Name of the user, for display.
    pub name: String,
    /// Roles. They select the pages and buttons that are offered. The API checks each call itself.
    pub rights: Rights,
    /// True if a cookie identifies the visitor, who can then log out.
    pub has_session: bool,
    /// Connection to the API, whose calls have the rights of the visitor.
    pub transport: Transport,
    /// Hash of the cluster's newest CA certificate. The one-time codes of new users contain it.
    pub authority: CaHash,
}

impl Visitor {
    pub(crate) fn api(&self) -> Api {
        create_api(self.transport.clone())
    }

    pub(crate) fn source_api(&self) -> SourceApiClient<Transport> {
        SourceApiClient::new(self.transport.clone())
    }

    pub(crate) fn notify_api(&self) -> NotifyApiClient<Transport> {
        NotifyApiClient::new(self.transport.clone())
    }

    pub(crate) fn client(&self) -> Client {
        Client::over(self.transport.clone())
    }

    /// Returns what a removal would lose, as a sentence after a space, or nothing.
    pub(crate) async fn describe_losses(
        &self,
        name: &str,
        target: v1::plan_removal_request::Target,
    ) -> String {
        let losses = wharf_client::removals::list_losses(&self.client(), target).await;
        let losses = losses.unwrap_or_else(|error| vec![v1::Loss::unknown(name, &error.message)]);
        let now = wharf_model::ids::Timestamp(read_clock());
        let lines = wharf_proto::removals::describe_losses(&losses, now, /* context */ None);
        if lines.is_empty() { String::new() } else { format!(" Note that {}.", lines.join("; ")) }
    }

    /// Refuses a page or a request unless a role allows the action in some stack.
    pub(crate) fn require(&self, action: Action) -> Result<()> {
        self.rights.check_anywhere(action).map_err(|refusal| Status::permission_denied(refusal.0))
    }

    pub(crate) async fn get<T: FromObject>(&self, request: GetRequest) -> Result<Vec<T>> {
        Ok(self.client().list(&request).await?)
    }

    /// Returns the routes of a stack. If `stack` is empty, returns all routes that the visitor may see.
    pub(crate) async fn list_routes(&self, stack: &str) -> Result<Vec<v1::Route>> {
        let mut api =
            ProxyApiClient::new(self.transport.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        Ok(api.list_routes(v1::ListRoutesRequest { stack: stack.to_owned() }).await?.into_inner().routes)
    }

    /// Returns the problems of a stack with their causes. If `stack` is empty, returns all problems that the
    /// visitor may see.
    pub(crate) async fn list_problems(&self, stack: &str) -> Result<Vec<v1::Problem>> {
        Ok(wharf_client::problems::list_problems(&self.client(), stack).await?.problems)
    }

    /// Returns the object with this name or id.
    pub(crate) async fn find<T: FromObject>(&self, kind: Kind, name: &str) -> Result<T> {
        let found = self
            .get(GetRequest { names: vec![name.to_owned()], ..list_request(kind) })
            .await?
            .into_iter()
            .next();
        found.ok_or_else(|| Status::new(Code::NotFound, format!("there is no {name}")))
    }
}

/// Returns the message of an error without its advice about an option of the command line.
pub(crate) fn describe_error(status: &Status) -> String {
    status.message().replacen(&v1::Cause::read(status).option_advice, "", 1)
}

/// Returns the time in milliseconds since the Unix epoch.
pub(crate) fn read_clock() -> u64 {
    u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}
