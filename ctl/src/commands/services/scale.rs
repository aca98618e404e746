//! `wharf scale`: changes the number of replicas of services.

use crate::{
    cli::Scale,
    client::{Client, request_id},
    failure::{Failure, Result},
    names,
    steps::{
        follow::{self, Scope},
        losses,
        stacks::plan::show_operation,
    },
};
use std::{collections::BTreeMap, time::Duration};
use wharf_proto::v1::{Operation, ScaleServicesRequest};

/// Sets the number of replicas of services, and waits until the tasks run.
///
/// # Errors
/// If the cluster rejects the change, or tasks fail.
pub(crate) async fn scale(client: &Client, args: Scale, wait_timeout: Duration) -> Result<()> {
    let mut replicas = BTreeMap::new();
    for target in &args.targets {
        let parsed = target.split_once('=').and_then(|(name, number)| Some((name, number.parse().ok()?)));
        let (name, number) =
            parsed.ok_or_else(|| Failure::usage(format!("\"{target}\" is not SERVICE=NUMBER")))?;
        replicas.insert(names::resolve_service(client, name).await?, number);
    }
    let scaled: Vec<String> = replicas.keys().cloned().collect();
    let emptied: Vec<&str> =
        scaled.iter().filter(|name| replicas.get(*name) == Some(&0)).map(String::as_str).collect();
    let operation = Operation { replicas: replicas.clone(), ..Operation::default() };
    show_operation(client, operation, args.dry_run, args.accept_loss).await?;
    losses::report_own_files(client, &emptied).await;
    if args.dry_run {
        return Ok(());
    }
    // The wait below ignores the rollouts and failures from before the change.
    let before = follow::record_state_of_services(client, &scaled).await?;
    let request = ScaleServicesRequest { request_id: request_id(), replicas, accepts_loss: args.accept_loss };
    client.write(request, async |mut api, request| api.scale_services(request).await).await?;
    if args.detach {
        return Ok(());
    }
    follow::wait_until_running(client, &Scope::Services(scaled), &before, wait_timeout).await
}
