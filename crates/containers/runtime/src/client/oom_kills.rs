//! Notices processes of running containers that the kernel kills for lack of memory.
//!
//! The kernel counts these kills for each cgroup, and for the whole machine. Only the machine's counter is
//! polled, so an idle node reads one file, however many containers it has. That works alike on cgroup v1 and
//! v2, whose notifications differ, and would cost a descriptor for each container.

use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::watch;

use super::cgroup::read_field;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const MACHINE_COUNTERS: &str = "/proc/vmstat";

/// Receiver of the machine's counter. Polling begins with its first use, and ends when it is dropped.
#[derive(Debug, Default)]
pub(super) struct OomWatch(OnceLock<watch::Receiver<Option<u32>>>);

impl OomWatch {
    /// Waits until the counter in a cgroup's `file` differs from `known`, and returns it.
    pub(super) async fn wait_for_kills(&self, file: &Path, known: u32) -> u32 {
        let mut machine = self.0.get_or_init(start_polling).clone();
        loop {
            machine.mark_unchanged();
            if let Some(kills) = read_kills(file).filter(|kills| *kills != known) {
                return kills;
            }
            // The sender is only dropped when the program ends.
            if machine.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

fn start_polling() -> watch::Receiver<Option<u32>> {
    let (sender, receiver) = watch::channel(read_kills(Path::new(MACHINE_COUNTERS)));
    tokio::spawn(async move {
        while !sender.is_closed() {
            tokio::time::sleep(POLL_INTERVAL).await;
            let kills = read_kills(Path::new(MACHINE_COUNTERS));
            sender.send_if_modified(|known| std::mem::replace(known, kills) != kills);
        }
    });
    receiver
}

/// Reads the line `oom_kill N`, which `/proc/vmstat`, `memory.oom_control` of cgroup v1 and `memory.events`
/// of v2 all have.
fn read_kills(file: &Path) -> Option<u32> {
    let kills = read_field(&std::fs::read_to_string(file).ok()?, "oom_kill")?;
    Some(u32::try_from(kills).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counters_of_both_cgroup_versions_are_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in
            ["oom_kill_disable 0\nunder_oom 0\noom_kill 3\n", "max 9\noom 4\noom_kill 3\noom_group_kill 0\n"]
        {
            std::fs::write(file.path(), text).unwrap();
            assert_eq!(read_kills(file.path()), Some(3), "{text}");
        }
    }
}
