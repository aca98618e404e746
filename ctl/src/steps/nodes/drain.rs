//! Shows the plan of a drain. With `--live` and `--volumes`, moves tasks with their memory, or volumes,
//! before the drain, and refuses the drain if a task would be *stranded*: unable to start on any other node.
//!
//! The node is not cordoned during the moves. If it were, a task whose volume is still there could not start
//! again after a failed move or a crash.

use crate::{
    client::Client,
    failure::{Failure, Result},
    output::{advise_wharf, print_sentence},
    prompts::confirm,
    steps::{
        nodes::drain_progress::{WaitLimit, wait_for_restart},
        task_moves,
        volumes::moves::move_together,
    },
};
use std::io::{IsTerminal, stderr, stdin};
use tokio::time::Instant;
use wharf_proto::drain_text::DrainText;
use wharf_proto::v1::{
    PlanDrainRequest, PlanDrainResponse, PlannedOutage, PlannedVolumeMove, StrandedService,
    drained_task::Fate,
};
use wharf_units::text::clean_output_line;

/// Drain of one node, with the options of the command.
pub(crate) struct Drain<'a> {
    pub(crate) client: &'a Client,
    pub(crate) node: &'a str,
    /// `--live`: first move running tasks with their memory.
    pub(crate) live: bool,
    /// `--volumes`: first move the volumes that services use.
    pub(crate) volumes: bool,
    /// `--at-once`: stop all tasks together, and do not wait for their successors.
    pub(crate) at_once: bool,
    pub(crate) limit: WaitLimit,
}

impl Drain<'_> {
    /// Returns whether the drain first moves tasks or volumes, and is refused if it would strand a task.
    pub(crate) fn moves_first(&self) -> bool {
        self.live || self.volumes
    }

    /// Prints what happens to each volume and task, and which services have no replica for a moment.
    ///
    /// # Errors
    /// If the cluster rejects the request.
    pub(crate) async fn print_plan(&self) -> Result<()> {
        let plan = self.request_plan(self.volumes).await?;
        let moves = plan.moves.iter().map(|planned| self.describe_move(planned));
        let tasks = plan.tasks.iter().map(|task| self.to_text().describe_task(task));
        let outages = plan.outages.iter().map(|outage| self.to_text().describe_outage(outage));
        moves.chain(tasks).chain(outages).try_for_each(|line| print_sentence(&line))
    }

    /// Names the services that will have no replica for a moment. Unless `yes` is set, asks a user at a
    /// terminal before the drain strands tasks. Scripts are not asked.
    ///
    /// # Errors
    /// If the user declines.
    pub(crate) async fn announce_harm(&self, yes: bool) -> Result<()> {
        // The request for the drain reports errors itself.
        let PlanDrainResponse { mut tasks, outages, .. } =
            self.request_plan(/* volumes */ false).await.unwrap_or_default();
        for outage in &outages {
            eprintln!("{}", self.to_text().describe_outage(outage));
        }
        if yes || !stdin().is_terminal() || !stderr().is_terminal() {
            return Ok(());
        }
        tasks.retain(|task| matches!(task.fate, Some(Fate::Stranded(_))));
        if tasks.is_empty() {
            return Ok(());
        }
        for task in &tasks {
            eprintln!("{}", self.to_text().describe_task(task));
        }
        let node = self.node;
        eprintln!(
            "to move their volumes first, if they have any: {}",
            advise_wharf(["node", "drain", node, "--volumes"])
        );
        confirm(&format!("Drain {node}, and leave these tasks down?"), /* yes */ false).await
    }

    /// Returns a line for each service that has no replica for a moment only because the timeout is short.
    /// Errors are left to the request for the drain.
    pub(crate) async fn describe_hurried_outages(&self) -> Vec<String> {
        if self.at_once || !self.limit.is_too_short(self.client, self.node).await.unwrap_or(false) {
            return Vec::new();
        }
        self.describe_outages_at_once("the timeout is so short that all tasks go at once").await
    }

    /// Returns a line for each service that loses all replicas if the remaining tasks go at once now, but not
    /// otherwise.
    pub(super) async fn describe_outages_at_once(&self, reason: &str) -> Vec<String> {
        let paced = self.request_plan(self.volumes).await.unwrap_or_default().outages;
        let at_once = Drain { at_once: true, ..*self };
        let outages = at_once.request_plan(self.volumes).await.unwrap_or_default().outages;
        let is_known =
            |service: &str| paced.iter().any(|known| known.service == service && !known.is_conditional);
        let further = outages.into_iter().filter(|outage| !is_known(&outage.service));
        let describe = |outage: PlannedOutage| {
            self.to_text().describe_outage(&PlannedOutage {
                reason: reason.to_owned(),
                setting: "a longer --timeout, or none".to_owned(),
                ..outage
            })
        };
        further.map(describe).collect()
    }

    /// Prints the plan, makes its moves, and checks that the drain would strand no task. The caller then
    /// drains the node. Returns the same as [`Drain::move_volumes`].
    ///
    /// # Errors
    /// If a request or the move of a volume fails, or a task would be stranded. The node must not be drained
    /// then.
    pub(crate) async fn prepare(&self) -> Result<Vec<StrandedService>> {
        self.print_plan().await?;
        if self.live {
            task_moves::move_all_from(self.client, self.node).await?;
        }
        let late = if self.volumes { self.move_volumes().await? } else { Vec::new() };
        // Some moves may have failed, so the plan is requested again. It must assume no further moves of
        // volumes, because none will follow.
        let may_move_volumes = false;
        let tasks = self.request_plan(may_move_volumes).await?.tasks;
        let stranded = tasks.iter().filter_map(|task| match &task.fate {
            Some(Fate::Stranded(reason)) if task.stopped => {
                Some(format!("\n  {} (stopped now): {}", task.name, clean_output_line(reason)))
            }
            Some(Fate::Stranded(reason)) => Some(format!("\n  {}: {}", task.name, clean_output_line(reason))),
            _ => None,
        });
        let stranded = stranded.collect::<Vec<_>>().concat();
        let node = self.node;
        if stranded.is_empty() {
            return Ok(late);
        }
        let offer = if self.volumes {
            String::new()
        } else {
            format!("to move volumes too: {}\n", advise_wharf(["node", "drain", node, "--volumes"]))
        };
        Err(Failure::failed(format!(
            "{node} is not drained, because these tasks would not start elsewhere; they keep \
             running:{stranded}\n{offer}to stop them anyway: {}",
            advise_wharf(["node", "drain", node])
        )))
    }

    /// Moves the volumes that services use, and that fit on another node. It requests a new plan, because
    /// earlier moves may have changed what fits where. Each move waits for the successors of the previous
    /// one. Returns the services whose successors have not started in time.
    pub(crate) async fn move_volumes(&self) -> Result<Vec<StrandedService>> {
        let mut late = Vec::new();
        let started = Instant::now();
        let may_move_volumes = true;
        let plan = self.request_plan(may_move_volumes).await?;
        // `to` is empty if no node can take the volumes.
        for planned in plan.moves.iter().filter(|planned| !planned.to.is_empty()) {
            let moved = move_together(self.client, &planned.volumes, self.node, &planned.to).await;
            moved.map_err(|failure| {
                Failure::failed(format!("{} is not drained: {}", self.node, failure.message))
            })?;
            if !self.at_once {
                for service in &planned.interrupted {
                    late.extend(wait_for_restart(self.client, service, self.limit, started).await?);
                }
            }
        }
        Ok(late)
    }

    /// Asks the cluster what a drain would do now. With `volumes`, the plan also chooses new nodes for the
    /// volumes.
    pub(crate) async fn request_plan(&self, volumes: bool) -> Result<PlanDrainResponse> {
        let request = &PlanDrainRequest { node: self.node.to_owned(), volumes, is_paced: !self.at_once };
        self.client.call(|mut api| async move { api.plan_drain(request.clone()).await }).await
    }

    fn describe_move(&self, PlannedVolumeMove { volumes, to, reason, .. }: &PlannedVolumeMove) -> String {
        let (noun, ending) = if volumes.len() == 1 { ("volume", "s") } else { ("volumes", "") };
        if to.is_empty() {
            format!("{noun} {} stay{ending} on {}: {reason}", volumes.join(", "), self.node)
        } else {
            format!("{noun} {} move{ending} to {to}", volumes.join(", "))
        }
    }

    fn to_text(&self) -> DrainText<'_> {
        DrainText { node: self.node, live: self.live, moves_first: self.moves_first() }
    }
}
