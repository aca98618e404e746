//! Runs a service's hooks, which are commands inside of its running container: `post_start` and `pre_stop`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use wharf_model::Hook;
use wharf_runtime::api::{ContainerRuntime, ExecSpec};
use wharf_runtime::spec::User;

use crate::tasks::health::format_output;

/// Runs hooks one after another in the container `id`, with one timeout for all of them. If one fails, the
/// remaining ones do not run. `kind` names them in messages, such as `post_start`. `on_success` is called
/// after each successful hook.
///
/// # Errors
/// If a hook fails, cannot be run, or exceeds the timeout, or if `on_success` fails. Returns a message for
/// users.
pub(crate) async fn run(
    runtime: &Arc<dyn ContainerRuntime>,
    id: &str,
    kind: &str,
    hooks: &[Hook],
    timeout: Duration,
    mut on_success: impl FnMut() -> Result<()>,
) -> Result<()> {
    let deadline = Instant::now() + timeout;
    for hook in hooks {
        let name = hook.command.first().map_or("", String::as_str);
        let command = ExecSpec {
            env: hook.environment.iter().map(|(key, value)| format!("{key}={value}")).collect(),
            cwd: hook.working_dir.as_ref().map(Into::into),
            user: hook.user.clone().map(User::Name),
            privileged: hook.privileged,
            ..ExecSpec::new(hook.command.clone())
        };
        let remaining = deadline.saturating_duration_since(Instant::now());
        let result = runtime.exec(id, command, remaining).await;
        let result = result.with_context(|| format!("cannot run the {kind} hook {name}"))?;
        let output = format_output(&result.output);
        let detail = if output.is_empty() { String::new() } else { format!(": {output}") };
        match result.code {
            Some(0) => on_success()?,
            Some(code) => bail!("the {kind} hook {name} failed with exit code {code}{detail}"),
            None => {
                let timeout = humantime::format_duration(timeout);
                bail!("the {kind} hook {name} did not end within {timeout}{detail}");
            }
        }
    }
    Ok(())
}
