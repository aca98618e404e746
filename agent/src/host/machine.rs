//! Detects a shutdown of the machine. Only then does an agent that stops also stop the containers. The signal
//! that stops the agent does not show whether the machine shuts down: systemd sends the same signal to
//! restart only the agent.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

const SYSTEMCTL: &str = "systemctl";
/// State that `systemctl is-system-running` prints while the system shuts down or restarts.
const STOPPING: &[u8] = b"stopping";
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether the machine shuts down or restarts. Returns false if `systemctl` fails or does not respond
/// in time.
pub(crate) async fn is_shutting_down() -> bool {
    reports_stopping(SYSTEMCTL).await
}

async fn reports_stopping(systemctl: &str) -> bool {
    let mut command = Command::new(systemctl);
    command.arg("is-system-running").stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    match timeout(TIMEOUT, command.output()).await {
        Ok(Ok(output)) => output.stdout.trim_ascii() == STOPPING,
        Ok(Err(_)) | Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[tokio::test]
    async fn only_the_state_stopping_is_a_shutdown() {
        let dir = tempfile::tempdir().unwrap();
        for (state, expected) in [("running", false), ("degraded", false), ("stopping", true)] {
            let program = dir.path().join(state);
            // Like `systemctl`, the program may exit with an error although it prints the state.
            let script = format!("#!/bin/sh\n[ \"$*\" = is-system-running ] && echo {state}\nexit 1\n");
            std::fs::write(&program, script).unwrap();
            std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
            assert_eq!(reports_stopping(program.to_str().unwrap()).await, expected, "{state}");
        }
        assert!(!reports_stopping("/no/such/systemctl").await);
    }
}
