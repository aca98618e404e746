//! Looks up the names of contexts and of objects in the cluster, for completion.

use super::line::Names;
use crate::{
    client::{Client, list_request},
    contexts::Contexts,
    login::{EnvironmentLogin, GlobalOptions},
    output,
};
use futures::future::join_all;
use std::time::Duration;
use tokio::time::timeout;
use wharf_proto::v1::{GetRequest, Kind};

/// Timeout of each request. The user cannot type until the shell has the result.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the matching names, or none if they cannot be fetched.
pub(super) async fn find(wanted: &Names, context: Option<String>, controllers: Vec<String>) -> Vec<String> {
    let kinds = match wanted {
        Names::Contexts => return Contexts::open().and_then(|all| all.names()).unwrap_or_default(),
        Names::Objects(kinds) => kinds,
    };
    // clap has not parsed the incomplete line, so the variables for its global options are read here.
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let context = context.or_else(|| variable("WHARF_CONTEXT"));
    let listed = || variable("WHARF_CONTROLLERS").map(|all| all.split(',').map(str::to_owned).collect());
    let controllers = if controllers.is_empty() { listed().unwrap_or_default() } else { controllers };
    let client = if context.is_none() && EnvironmentLogin::is_requested() {
        Client::log_in(GlobalOptions { context: None, controllers: &controllers, timeout: LOOKUP_TIMEOUT })
            .await
    } else {
        Client::open(context.as_deref(), &controllers, LOOKUP_TIMEOUT)
    };
    let Ok(client) = client else { return Vec::new() };
    // A stale list is acceptable, and does not need a leader. Brief services and stacks count no tasks.
    let requests = Vec::from_iter(kinds.iter().map(|&kind| GetRequest {
        stale: true,
        brief: matches!(kind, Kind::Service | Kind::Stack),
        ..list_request(kind)
    }));
    let lists = join_all(requests.iter().map(|request| timeout(LOOKUP_TIMEOUT, client.get(request)))).await;
    let found = lists.iter().flatten().flatten().flatten();
    let mut names = Vec::from_iter(found.map(output::object_name));
    names.sort();
    names.dedup();
    names
}
