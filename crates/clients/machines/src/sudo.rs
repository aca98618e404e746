//! Provides the shell commands that become root on a machine with sudo, and asks the user for sudo's
//! password.
//!
//! `shell.rs` sends these commands between single quotes to the user's login shell. They have no single
//! quote, backslash or exclamation mark, so that every kind of shell passes them on unchanged. The password
//! goes to standard input.

use crate::{
    failure::Result,
    prompts::{Echo, prompt},
};
use std::io::{IsTerminal, stdin};
use tokio::sync::{Mutex, MutexGuard};

/// Exit code of the commands if sudo needs a password, or does not accept it.
pub(super) const REFUSED: i32 = 77;
/// Exit code of the commands if sudo is not installed.
pub(super) const MISSING: i32 = 78;
pub(super) const MAX_ATTEMPTS: usize = 3;
/// Checks a password without running a script. If a script followed a wrong password, sudo would take its
/// lines for further attempts.
pub(super) const TRY_PASSWORD: &str = r#"sudo -k -S -p "" true || exit 77"#;
/// Starts bash as root: directly if the user is root, and otherwise with a sudo that needs no password.
const WITHOUT_PASSWORD: &str = r#"if [ "$(id -u)" = 0 ]; then exec bash --norc -s; fi; command -v sudo >/dev/null || exit 78; sudo -n true || exit 77; exec sudo -n bash --norc -s"#;
/// Starts bash as root, with the password in the first line of the input and an empty line after it.
///
/// The loop discards the input up to that empty line. sudo may leave the password unread, for example because
/// a hardware key suffices, and bash must not run it as a command.
const WITH_PASSWORD: &str = r#"exec sudo -k -S -p "" bash --norc -c "while read -ra words && [[ -v words ]]; do :; done; exec bash --norc -s""#;

/// Password that sudo has accepted on a machine.
struct AcceptedPassword {
    machine: String,
    password: String,
}

/// The password that was accepted last.
static PREVIOUS: Mutex<Option<AcceptedPassword>> = Mutex::const_new(None);

/// Returns the command that starts a shell of root, and the input that must precede the shell's script.
pub(super) fn start_shell(password: Option<&String>) -> (&'static str, String) {
    password.map_or((WITHOUT_PASSWORD, String::new()), |password| (WITH_PASSWORD, format!("{password}\n\n")))
}

pub(super) fn can_ask() -> bool {
    stdin().is_terminal()
}

/// Prompts for the password of one machine. It holds the lock of `PREVIOUS`, so the prompts for other
/// machines wait until it is dropped.
pub(super) struct Dialog(MutexGuard<'static, Option<AcceptedPassword>>);

impl Dialog {
    pub(super) async fn begin() -> Self {
        Dialog(PREVIOUS.lock().await)
    }

    /// Asks for the password of a machine. An empty answer selects the previous machine's password. That
    /// password is never tried automatically, because a machine learns each password that is sent to it.
    pub(super) async fn ask(&self, name: &str) -> Result<String> {
        let hint = self
            .0
            .as_ref()
            .map_or_else(String::new, |previous| format!(" (Enter: as for {})", previous.machine));
        let answer = prompt(&format!("Password of sudo for {name}{hint}: "), Echo::Hidden).await?;
        match &*self.0 {
            Some(previous) if answer.is_empty() => Ok(previous.password.clone()),
            _ => Ok(answer),
        }
    }

    pub(super) fn remember(&mut self, name: &str, password: &str) {
        *self.0 = Some(AcceptedPassword { machine: name.to_owned(), password: password.to_owned() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{io::Write, os::unix::fs::PermissionsExt, process::Stdio};

    #[test]
    fn a_password_that_sudo_does_not_read_is_no_command() {
        let directory = tempfile::tempdir().unwrap();
        let (command, prefix) = start_shell(Some(&"echo secret".to_owned()));
        for reads in ["read -r _", ":"] {
            let sudo = directory.path().join("sudo");
            std::fs::write(&sudo, format!("#!/bin/sh\n{reads}\nshift 4\nexec \"$@\"\n")).unwrap();
            std::fs::set_permissions(&sudo, PermissionsExt::from_mode(0o755)).unwrap();
            let mut sh = std::process::Command::new("sh");
            sh.args(["-c", command]).env("PATH", format!("{}:/usr/bin:/bin", directory.path().display()));
            let mut child = sh.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            child.stdin.take().unwrap().write_all(format!("{prefix}echo script\n").as_bytes()).unwrap();
            assert_eq!(child.wait_with_output().unwrap().stdout, b"script\n");
        }
    }

    #[test]
    fn every_login_shell_can_quote_the_commands() {
        assert!(
            [TRY_PASSWORD, WITHOUT_PASSWORD, WITH_PASSWORD]
                .iter()
                .all(|line| !line.contains(['\'', '\\', '!']))
        );
    }
}
