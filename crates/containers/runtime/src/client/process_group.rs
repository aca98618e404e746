//! Child processes whose helper processes end with them.

use std::io;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::process::{Child, Command};

/// Process group that is killed when it is dropped before its leader has been waited for.
pub(super) struct ProcessGroup {
    pub(super) leader: Child,
}

impl ProcessGroup {
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        Ok(ProcessGroup { leader: command.process_group(0).spawn()? })
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // A reaped child has no id, so the number cannot belong to another group by now.
        if let Some(pid) = self.leader.id() {
            let _ = killpg(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Stdio;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn a_dropped_group_leaves_no_helper() {
        let script = "(echo; sleep 20; echo survived) & wait";
        let mut group =
            ProcessGroup::spawn(Command::new("sh").args(["-c", script]).stdout(Stdio::piped())).unwrap();
        let mut output = group.leader.stdout.take().unwrap();
        output.read_u8().await.unwrap();
        drop(group);
        let mut rest = String::new();
        output.read_to_string(&mut rest).await.unwrap();
        assert_eq!(rest, "");
    }
}
