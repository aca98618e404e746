//! Remembers on this computer that the uninstall of a cluster's last machine has begun. After an
//! interruption, the cluster may be gone, and nothing else could tell `wharf status` how to continue.

use crate::{
    contexts::Contexts,
    failure::{Failure, Result},
};
use wharf_units::text::quote_word;

/// Records the begin of an uninstall. The record only serves advice, so a failure must not stop the command.
pub(super) fn record_begin(machine: &str) {
    let Ok(contexts) = Contexts::open() else { return };
    let _ = contexts.update_settings(|settings| {
        settings.unfinished_uninstalls.insert(machine.to_owned());
    });
}

/// Forgets an uninstall, because it has ended, or the machine is added again.
pub(super) fn forget(machine: &str) {
    let Ok(contexts) = Contexts::open() else { return };
    if contexts.settings().is_ok_and(|settings| settings.unfinished_uninstalls.contains(machine)) {
        let _ = contexts.update_settings(|settings| {
            settings.unfinished_uninstalls.remove(machine);
        });
    }
}

/// Adds the advice for unfinished uninstalls to the result of `wharf status`. It comes first, because the
/// usual advice for a missing cluster or node does not apply to that machine.
pub fn explain_unfinished_uninstalls(result: Result<()>) -> Result<()> {
    // A working cluster means that the user has gone back, or looks at another cluster.
    let Err(failure) = result else { return Ok(()) };
    let settings = Contexts::open().and_then(|contexts| contexts.settings()).unwrap_or_default();
    if failure.is_broken_pipe() || settings.unfinished_uninstalls.is_empty() {
        return Err(failure);
    }
    let advise = |machine: &String| {
        let machine = quote_word(machine);
        format!("the uninstall of {machine} has not finished; to continue it: wharf machine rm {machine}")
    };
    let mut lines = Vec::from_iter(settings.unfinished_uninstalls.iter().map(advise));
    // With a context, the error may concern another cluster.
    let has_context =
        Contexts::open().and_then(|contexts| contexts.names()).is_ok_and(|names| !names.is_empty());
    if has_context && !failure.message.is_empty() {
        lines.push(format!("If you mean another cluster: {}", failure.message));
    }
    Err(Failure { message: lines.join("\n"), ..failure })
}
