//! Conversion of hooks: commands that run before the start of a container, after it, or before its stop.

use super::Invalid;
use crate::{limits, v1};
use wharf_model::{Hook, Hooks};

/// Largest number of hooks of one kind.
const MAX_HOOKS: usize = 64;
/// Kind of the hooks that have containers of their own.
const PRE_START: &str = "pre_start";

impl TryFrom<v1::Hooks> for Hooks {
    type Error = Invalid;

    fn try_from(message: v1::Hooks) -> Result<Self, Invalid> {
        Ok(Hooks {
            post_start: convert_hooks("post_start", message.post_start)?,
            pre_stop: convert_hooks("pre_stop", message.pre_stop)?,
            pre_start: convert_hooks(PRE_START, message.pre_start)?,
        })
    }
}

fn convert_hooks(field: &str, messages: Vec<v1::Hook>) -> Result<Vec<Hook>, Invalid> {
    if messages.len() > MAX_HOOKS {
        return Err(Invalid::new(
            field,
            format!("has {} hooks; at most {MAX_HOOKS} are allowed", messages.len()),
        ));
    }
    let checked = messages.into_iter().map(|message| {
        limits::check_texts(field, message.command.iter())?;
        // A container of its own can run the command of its image.
        let has_container = field == PRE_START;
        if message.image.as_ref().is_some_and(|image| image.is_empty() || !has_container) {
            return Err(Invalid::new(field, "contains a hook with an empty image, or that cannot have one"));
        }
        if !has_container && message.command.first().is_none_or(String::is_empty) {
            return Err(Invalid::new(field, "contains a hook without a command"));
        }
        for text in [&message.user, &message.working_dir, &message.image].into_iter().flatten() {
            limits::check_text(field, text)?;
        }
        limits::check_texts(field, message.environment.keys())?;
        limits::check_texts(field, message.environment.values())?;
        if message.environment.keys().any(|key| key.is_empty() || key.contains('=')) {
            return Err(Invalid::new(field, "contains a variable whose name is empty or contains '='"));
        }
        Ok(Hook {
            command: message.command,
            user: message.user,
            privileged: message.privileged,
            working_dir: message.working_dir,
            environment: message.environment,
            image: message.image,
        })
    });
    checked.collect()
}

impl From<&Hooks> for v1::Hooks {
    fn from(hooks: &Hooks) -> Self {
        let convert = |hooks: &[Hook]| hooks.iter().map(v1::Hook::from).collect();
        v1::Hooks {
            post_start: convert(&hooks.post_start),
            pre_stop: convert(&hooks.pre_stop),
            pre_start: convert(&hooks.pre_start),
        }
    }
}

impl From<&Hook> for v1::Hook {
    fn from(hook: &Hook) -> Self {
        v1::Hook {
            command: hook.command.clone(),
            user: hook.user.clone(),
            privileged: hook.privileged,
            working_dir: hook.working_dir.clone(),
            environment: hook.environment.clone(),
            image: hook.image.clone(),
        }
    }
}
