//! Describes how containers have ended, for the controllers and for users.

use std::time::Duration;

use wharf_model::Exit as TaskExit;
use wharf_runtime::api::{Exit, StopRequest};
use wharf_units::signal_name;

/// Exit code of a program that SIGKILL has ended.
pub(crate) const KILLED_CODE: i32 = 128 + libc::SIGKILL;

/// Converts the runtime's exit status to a task's exit status.
pub(super) fn convert_exit(exit: &Exit) -> TaskExit {
    TaskExit {
        code: exit.code,
        oom_killed: exit.oom_killed,
        signal: exit.signal.and_then(|signal| u8::try_from(signal).ok()),
    }
}

/// Describes for users why a container has ended. `stop` is the request to stop it, if there was one.
pub(super) fn describe_exit(exit: &Exit, stop: Option<&StopRequest>) -> String {
    let code = exit.code;
    if exit.lost {
        return "the process that supervised the container was killed, and the container with it".to_owned();
    }
    if code == KILLED_CODE
        && let Some(time) = stop.and_then(|stop| stop.killed_after)
    {
        return format!("killed after {}: it did not stop", format_seconds(time));
    }
    // `oom_killed` is also set if the kernel has killed another process of the container, perhaps long ago.
    // So it explains the end only together with the exit code of SIGKILL.
    if exit.oom_killed && code == KILLED_CODE {
        return format!("out of memory: killed by the kernel (exit code {code})");
    }
    let description = match (stop, exit.signal) {
        (Some(stop), _) => format!("ended with code {code} after {}", signal_name(stop.signal)),
        (None, Some(signal)) => format!("killed by {} (exit code {code})", signal_name(signal)),
        (None, None) => format!("exit code {code}"),
    };
    if exit.oom_killed && code != 0 {
        return format!("{description}; out of memory: the kernel had killed one of its processes");
    }
    description
}

/// Formats a time in seconds, rounded to one decimal: `10 s`, `2.5 s`.
fn format_seconds(time: Duration) -> String {
    let tenths = (time.as_millis() + 50) / 100;
    match tenths % 10 {
        0 => format!("{} s", tenths / 10),
        rest => format!("{}.{rest} s", tenths / 10),
    }
}

/// Joins the messages that are not empty.
pub(super) fn join_messages(first: &str, second: &str) -> String {
    [first, second].into_iter().filter(|text| !text.is_empty()).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::SystemTime;

    #[test]
    fn users_see_why_a_container_has_ended() {
        let now = SystemTime::now();
        let exit = |code, signal, oom_killed| Exit {
            code,
            signal,
            oom_killed,
            lost: false,
            started_at: now,
            finished_at: now,
        };
        let asked = StopRequest { signal: libc::SIGTERM, killed_after: None };
        let killed = |millis| StopRequest { killed_after: Some(Duration::from_millis(millis)), ..asked };
        for (exit, stop, expected) in [
            (exit(3, None, false), None, "exit code 3"),
            (exit(139, Some(11), false), None, "killed by SIGSEGV (exit code 139)"),
            (exit(137, Some(9), true), None, "out of memory: killed by the kernel (exit code 137)"),
            (
                exit(1, None, true),
                None,
                "exit code 1; out of memory: the kernel had killed one of its processes",
            ),
            (exit(0, None, false), Some(asked), "ended with code 0 after SIGTERM"),
            (exit(0, None, true), Some(asked), "ended with code 0 after SIGTERM"),
            (exit(143, Some(15), false), Some(asked), "ended with code 143 after SIGTERM"),
            (exit(137, Some(9), false), Some(killed(40_012)), "killed after 40 s: it did not stop"),
            (exit(137, Some(9), false), Some(killed(1_512)), "killed after 1.5 s: it did not stop"),
            // The container stopped in the moment in which it was to be killed.
            (exit(0, None, false), Some(killed(10_000)), "ended with code 0 after SIGTERM"),
        ] {
            assert_eq!(describe_exit(&exit, stop.as_ref()), expected);
        }
    }
}
