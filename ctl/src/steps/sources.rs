//! Reads the Git sources of stacks, and their commits.

use crate::{
    client::{Client, list_request},
    failure::{Failure, Result},
};
use std::collections::BTreeMap;
use wharf_proto::v1::{GetRequest, Kind, Source, SourceStack};

/// Returns the request that lists or watches the source that a stack follows.
pub(crate) fn create_source_query(stack: &str) -> GetRequest {
    GetRequest { stack: stack.to_owned(), ..list_request(Kind::Source) }
}

/// Returns the source that a stack follows.
pub(crate) async fn fetch_source(client: &Client, stack: &str) -> Result<Source> {
    client
        .list::<Source>(&create_source_query(stack))
        .await?
        .pop()
        .ok_or_else(|| Failure::missing("source", stack))
}

pub(crate) fn find_stack<'a>(source: &'a Source, name: &str) -> Option<&'a SourceStack> {
    source.stacks.iter().find(|stack| stack.name == name)
}

/// Returns the commit and its author for each deployment of a stack, by the time at which the deployment
/// changed the stack. Deployments that have not changed it have the time 0, so only one of them is in the
/// result.
pub(crate) async fn list_commits(client: &Client, stack: &str) -> BTreeMap<u64, String> {
    // An error is normal here: most stacks have no source.
    let Ok(source) = fetch_source(client, stack).await else { return BTreeMap::new() };
    let deployments = find_stack(&source, stack).into_iter().flat_map(|stack| &stack.deployments);
    deployments
        .map(|deployment| {
            let applied_at = deployment.applied;
            (applied_at, format!("{} by {}", deployment.short_commit(), deployment.author))
        })
        .collect()
}
