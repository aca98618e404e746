//! Problems of the cluster's automation: deployments from Git repositories (sources), automatic image
//! updates, and the delivery of notifications to their channels (targets).

use std::time::Duration;

use wharf_leader::{
    image_updates::{Advice, Assessment},
    releases::points::has_data_returned,
};
use wharf_model::{
    Commit, Deployment, DeploymentMessage, DeploymentState, NotifyTarget, RollbackCause, Service, Source,
    SourceStack, TaskState, ids::Timestamp, update_stage::Stage,
};
use wharf_problems::{Kind, Severity, advise, append_sentence, create_problem, offer_all_logs, offer_log};
use wharf_proto::v1::{Problem, Remedy};
use wharf_replicated::{access::find_service_owner, state::State};

use crate::points::{DATA_IS_BACK, mention_returned_data};

/// Time after which it is reported that a registry does not answer the checks for new images.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(3600);

/// Returns the problems of a source: a repository that cannot be read, and for each of its stacks, a latest
/// commit that has failed or is delayed.
#[must_use]
pub fn find_source_problems(state: &State, source: &Source) -> Vec<Problem> {
    let name = &*source.name;
    let repository_problem = source.error.as_ref().map(|error| {
        let remedies = vec![advise("See its address and its key:", &["source", "show", name])];
        let title = format!("The repository of {name} cannot be read");
        let problem =
            create_problem(Kind::SourceFailing, name, Severity::Warning, title, &error.message, remedies);
        Problem { stack: name.to_owned(), since: error.since.0, ..problem }
    });
    let stack_problems = source.stacks.iter().filter_map(|(name, stack)| {
        let last: &Deployment = stack.deployments.last()?;
        judge_deployment(state, &source.name, name, find_repeated_deployment(stack, last).unwrap_or(last))
    });
    repository_problem.into_iter().chain(stack_problems).collect()
}

/// Returns the earlier deployment that `deployment` would only have repeated. Each change of a source's
/// settings begins a deployment. If that does nothing, the earlier state and reason still hold.
#[must_use]
pub fn find_repeated_deployment<'a>(
    stack: &'a SourceStack,
    deployment: &Deployment,
) -> Option<&'a Deployment> {
    if !deployment.is_repetition {
        return None;
    }
    let mut all = stack.deployments.iter().map(|earlier| &**earlier);
    let repeated = all.rfind(|earlier| {
        earlier.number < deployment.number
            && (earlier.applied.is_some() || earlier.state == DeploymentState::Deploying)
    })?;
    let has_failed = matches!(repeated.state, DeploymentState::RolledBack | DeploymentState::Failed);
    let holds = match deployment.state {
        DeploymentState::Preparing => has_failed || repeated.state == DeploymentState::Deploying,
        DeploymentState::Failed => has_failed,
        _ => false,
    };
    (holds && repeated.commit.id == deployment.commit.id).then_some(repeated)
}

/// Returns a problem if the deployment of a commit to a stack has failed or is delayed.
fn judge_deployment(state: &State, source: &str, stack: &str, deployment: &Deployment) -> Option<Problem> {
    let commit = Commit::shorten(&deployment.commit.id);
    // The details can quote files that not every reader of the stack may see.
    let message = DeploymentMessage::of(deployment).summary;
    let retry = || advise("Push a correction. For details:", &["source", "show", source]);
    let (kind, title, reason, remedy) = match deployment.state {
        DeploymentState::Failed => (Kind::CommitFailed, "has failed", message, retry()),
        DeploymentState::RolledBack => (Kind::CommitFailed, "was rolled back", message, retry()),
        DeploymentState::Preparing if state.is_stack_stopped(stack) => return None,
        // While a commit is being prepared, a message explains why it cannot proceed.
        DeploymentState::Preparing if !message.is_empty() => (
            Kind::CommitDelayed,
            "cannot be deployed yet",
            message,
            advise("For details:", &["get", "sources"]),
        ),
        DeploymentState::Waiting => {
            let approve = advise("See its plan, and approve it:", &["source", "approve", stack]);
            (Kind::CommitDelayed, "waits for approval", &*deployment.commit.subject, approve)
        }
        _ => return None,
    };
    let title = format!("Commit {commit} of {stack} {title}");
    let remedies = offer_failed_log(state, stack, deployment).into_iter().chain([remedy]).collect();
    let mut problem = create_problem(kind, stack, Severity::Warning, title, reason, remedies);
    let has_returned = state.stack(stack).is_some_and(|own| has_data_returned(own, deployment.number));
    if deployment.state == DeploymentState::RolledBack && has_returned {
        append_sentence(&mut problem, DATA_IS_BACK);
    }
    Some(Problem { stack: stack.to_owned(), since: deployment.since.0, ..problem })
}

/// Returns the remedy that shows the log of a task that has failed after a commit was applied.
fn offer_failed_log(state: &State, stack: &str, deployment: &Deployment) -> Option<Remedy> {
    let applied = deployment.applied?;
    let rollouts = state.services_of(stack).filter_map(|service| service.rollout.as_ref());
    let log_of_rollback =
        rollouts.filter(|rollout| rollout.started >= applied).find_map(|rollout| match rollout.cause {
            Some(RollbackCause::Task(task, _)) => Some(offer_log(&task.to_string())),
            _ => None,
        });
    // A service that the commit had added is gone after the rollback, so only the event history knows its
    // failed task.
    log_of_rollback.or_else(|| {
        let mut records = state.history().iter().rev().take_while(|record| record.at >= applied);
        // The record of a task is named like `shop/web.1`.
        let failure = records.find(|record| {
            (&*record.kind, &*record.action) == ("task", TaskState::Failed.name())
                && record.name.split_once('/').is_some_and(|(owner, _)| owner == stack)
        })?;
        Some(offer_all_logs(&failure.name))
    })
}

/// Returns a problem if the automatic image update of a service does not work. `update` is the progress of
/// that update.
#[must_use]
pub fn find_image_problem(
    state: &State,
    service: &Service,
    update: &Assessment,
    now: Timestamp,
) -> Option<Problem> {
    let name = service.name.to_string();
    let title = match update.stage {
        Stage::Failed => format!("The new image of {name} has failed"),
        Stage::Blocked => format!("{name} cannot get its new image"),
        Stage::Unchecked if now.duration_since(update.since) >= REGISTRY_TIMEOUT => {
            format!("The registry gives no answer about new images of {name}")
        }
        _ => return None,
    };
    let mut remedies = vec![advise("For details:", &["describe", &name])];
    remedies.extend(update.remedy.iter().flat_map(convert_advice));
    let parts = [&*update.image, &*update.message];
    let reason = Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("; ");
    let mut problem =
        create_problem(Kind::ImageUpdateFailing, &name, Severity::Warning, title, &reason, remedies);
    let stack = find_service_owner(&service.name, &service.spec).to_owned();
    // The service whose failure caused the rollback is a possible cause of this problem.
    let mut dependencies = Vec::new();
    if update.stage == Stage::Failed
        && let Some(rollout) = &service.rollout
    {
        dependencies.extend(rollout.find_failed_service().map(str::to_owned));
        mention_returned_data(&mut problem, state, service);
    }
    Some(Problem { stack, service: name, since: update.since.0, dependencies, ..problem })
}

/// Returns one remedy for each command of an advice.
fn convert_advice(advice: &Advice) -> Vec<Remedy> {
    let mut letters = advice.text.chars();
    let first: String = letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect();
    let texts = std::iter::once(first + ":").chain(std::iter::repeat("After that has succeeded:".to_owned()));
    texts.zip(&advice.commands).map(|(text, command)| Remedy::new(text, command)).collect()
}

/// Returns a problem if an admin's notification target accepts no messages. Targets with an owner belong to
/// non-admin users, who see failures in the list of their targets.
#[must_use]
pub fn find_target_problem(target: &NotifyTarget) -> Option<Problem> {
    let name = &*target.spec.name;
    if target.spec.owner.find_account().is_some() {
        return None;
    }
    let since = target.failing_since?;
    let remedies = vec![advise("After a repair, test it:", &["notify", "test", name])];
    let title = format!("Messages do not reach {name}");
    Some(Problem {
        since: since.0,
        ..create_problem(Kind::TargetFailing, name, Severity::Warning, title, &target.failure, remedies)
    })
}
