//! OpenTelemetry traces of deployments. The leader records the request that changes services, and then each
//! step of their new tasks.

mod deployment;

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use tonic::Status;

use crate::core::Core;
use deployment::{Deployment, Scope};
use wharf_replicated::{command::Command, state::State};
use wharf_traces::{Exporter, Span, SpanContext, SpanKind};

/// Shortest interval between two polls of the tasks. Steps within it are merged.
const UPDATE_INTERVAL: Duration = Duration::from_millis(10);
/// Interval at which ended spans are sent.
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Request that changes services, until it has a result.
pub(crate) struct TracedRequest {
    exporter: Arc<Exporter>,
    span: Span,
    scope: Scope,
    /// State before the request, to find the services that it has changed.
    before: Arc<State>,
}

impl TracedRequest {
    /// Begins the span of a command. Returns `None` if the client's trace is not sampled, if no collector is
    /// configured, or if the command starts no tasks.
    pub(crate) fn begin(
        core: &Core,
        parent: Option<SpanContext>,
        user: &str,
        command: &Command,
    ) -> Option<Box<Self>> {
        if parent.is_some_and(|parent| !parent.is_sampled) {
            return None;
        }
        let exporter = core.traces.clone()?;
        let (name, scope) = Scope::of_command(command)?;
        let attributes = vec![("user.name", user.to_owned())];
        let span =
            Span { kind: SpanKind::Server, attributes, ..Span::begin(name, parent, SystemTime::now()) };
        Some(Box::new(TracedRequest { exporter, span, scope, before: core.published.state() }))
    }

    /// Ends the span, and follows the tasks in the background.
    pub(crate) fn finish(self, core: &Arc<Core>, failure: Option<&Status>) {
        let TracedRequest { exporter, span, scope, before } = self;
        // Only the error's code is recorded, because its message can quote values of the request.
        let span = Span {
            end: SystemTime::now(),
            error: failure.map(|status| format!("{:?}", status.code())),
            ..span
        };
        let after = if failure.is_none() { core.published.state() } else { before.clone() };
        let deployment = Deployment::new(span, &scope, &before, &after);
        tokio::spawn(core.stopping.clone().run_until_cancelled_owned(follow(
            core.clone(),
            exporter,
            deployment,
        )));
    }
}

/// Updates the deployment's spans after each change of the state, and exports them, until all have ended.
async fn follow(core: Arc<Core>, exporter: Arc<Exporter>, mut deployment: Deployment) {
    let mut changes = core.published.subscribe();
    let mut exports = tokio::time::interval(EXPORT_INTERVAL);
    loop {
        let started = tokio::time::Instant::now();
        let is_over = deployment.update(&core.published.state(), SystemTime::now());
        if is_over {
            return export(&exporter, &mut deployment);
        }
        // The pause is at least 20 times as long as the update, so that services with many tasks do not keep
        // the leader busy.
        tokio::time::sleep(UPDATE_INTERVAL.max(started.elapsed() * 20)).await;
        tokio::select! {
            // One update covers all changes that have queued up.
            Some(_) = changes.next() => while changes.try_next().is_some() {},
            _ = exports.tick() => export(&exporter, &mut deployment),
        }
    }
}

/// Sends the ended spans in the background, so that a slow collector does not change the times of the others.
fn export(exporter: &Arc<Exporter>, deployment: &mut Deployment) {
    let exporter = exporter.clone();
    let spans = deployment.take_ended_spans();
    tokio::spawn(async move {
        if let Err(reason) = exporter.export(&spans).await {
            tracing::warn!(reason = format!("{reason:#}"), spans = spans.len(), "dropped spans");
        }
    });
}
