//! `wharf rollout undo --with-data`: returns a stack to a release, with the data of a restore point.

use super::{
    require_releases,
    undo::{UndoOptions, plan_undo, print_plan, request_undo, warn_of_target},
};
use crate::{
    client::Client,
    failure::{Failure, Result},
    output::{advise_wharf, print_line, print_sentence},
    prompts::confirm,
    steps::follow::{self, Scope, StateBeforeChange},
};
use wharf_proto::v1::{DataReturn, PlanUndoRequest, UndoRolloutRequest};
use wharf_replicated::diff::Disclosure;

/// Shows the plan for the return, asks, and makes that change. `name` is the argument of the command. Returns
/// what to wait for, or nothing after a dry run.
///
/// # Errors
/// If no restore point has the data, the user declines, or the stack has changed since the plan.
pub(crate) async fn return_with_data(
    client: &Client,
    name: &str,
    UndoOptions { to, is_dry_run, yes, accepts_loss, disclosure, .. }: UndoOptions,
) -> Result<Option<(Scope, StateBeforeChange)>> {
    // The option is only for stacks, so a service with the name of its stack is never meant.
    let (stack, service) = name.split_once('/').unwrap_or((name, ""));
    if !service.is_empty() {
        return Err(Failure::usage(format!(
            "services share their data, so only a whole stack returns with it: {}",
            advise_wharf(["rollout", "undo", stack, "--with-data"])
        )));
    }
    let releases = require_releases(client, stack, Disclosure::Harmless).await?;
    let request = PlanUndoRequest { stack: stack.to_owned(), to, with_data: true, ..Default::default() };
    let undo = plan_undo(client, request, disclosure).await?;
    let Some(returned) = &undo.data_return else {
        return Err(Failure::failed("the cluster has no restore points yet: upgrade all controllers"));
    };
    print_line(&match undo.to {
        0 => "Returning the data to the time before the first release, and removing the services".to_owned(),
        to => format!("Returning to release {to}, with its data"),
    })?;
    print_plan(stack, &undo)?;
    if let Some(warning) = releases.iter().find(|release| release.number == undo.to).and_then(warn_of_target)
    {
        print_sentence(&warning)?;
    }
    if !accepts_loss && !returned.left.is_empty() {
        return Err(Failure::failed(DataReturn::refuse_loss(&returned.left)));
    }
    if is_dry_run {
        return Ok(None);
    }
    confirm(&returned.ask(stack, undo.to), yes).await?;
    let before = follow::record_state(client, &[stack]).await?;
    let request = UndoRolloutRequest {
        stack: stack.to_owned(),
        to,
        expected_version: undo.plan.as_ref().map(|plan| plan.version),
        with_data: true,
        accepts_loss,
        ..Default::default()
    };
    let release = request_undo(client, stack, request).await?.unwrap_or_default();
    if let Some(last) = releases.last() {
        let command =
            advise_wharf(["rollout", "undo", stack, "--with-data", "--to", &last.number.to_string()]);
        eprintln!("to take this return back later: {command}");
    }
    let remaining = release.services.into_iter().filter(|change| change.action != "remove");
    let services = remaining.map(|change| change.name).collect();
    Ok(Some((Scope::Stack { name: stack.to_owned(), services }, before)))
}
