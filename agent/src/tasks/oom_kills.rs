//! Counts the processes of a running container that the kernel has killed for lack of memory, such as the
//! workers of a web server, and decides whether that repeats. The functions are pure.

use std::time::{Duration, Instant};

use wharf_model::Hindrances;

/// Kills repeat if they are less than this time apart. The lack of memory ends this long after the last one.
const REPEAT_WINDOW: Duration = Duration::from_secs(3600);

/// Kills in one container.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OomKills {
    pub(crate) count: u32,
    /// Set while they repeat.
    pub(crate) lacks_memory: bool,
    /// Time at which the last one no longer counts.
    pub(crate) expires: Option<Instant>,
}

impl OomKills {
    /// Continues from the task's last status, which an earlier agent process may have stored.
    pub(crate) fn resume(last: Hindrances, now: Instant) -> Self {
        let expires = last.lacks_memory.then(|| now + REPEAT_WINDOW);
        OomKills { count: last.oom_kills, lacks_memory: last.lacks_memory, expires }
    }

    /// Records a new value of the kernel's counter.
    pub(crate) fn record(&mut self, count: u32, now: Instant) {
        let added = count.saturating_sub(self.count);
        self.count = count;
        if added > 0 {
            self.lacks_memory = added > 1 || self.expires.is_some_and(|expires| now < expires);
            self.expires = Some(now + REPEAT_WINDOW);
        }
    }

    /// Records that the time `expires` has come.
    pub(crate) fn expire(&mut self) {
        self.lacks_memory = false;
        self.expires = None;
    }

    /// Describes the kills for users; empty if there were none.
    pub(crate) fn describe(&self) -> String {
        match self.count {
            0 => String::new(),
            count => format!("the kernel has killed {count} of its processes for lack of memory"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_kills_that_are_close_together_repeat() {
        let start = Instant::now();
        let mut kills = OomKills::resume(Hindrances::default(), start);
        let mut record = |count, minutes: u64| {
            kills.record(count, start + Duration::from_secs(60 * minutes));
            kills.lacks_memory
        };
        assert_eq!([record(1, 0), record(2, 61), record(3, 120)], [false, false, true]);
        kills.expire();
        assert!(!kills.lacks_memory);
        kills.record(5, start);
        assert!(kills.lacks_memory, "two kills between two readings");
    }
}
