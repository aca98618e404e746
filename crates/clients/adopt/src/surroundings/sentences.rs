//! Says what a job would do after an adoption, and what to do about it. No sentence quotes a command line.

use wharf_units::text::quote_word;

use super::{Effect, Job, Source};

impl Job {
    /// Returns why the job forbids the adoption of its container on `node`, with the remedy.
    #[must_use]
    pub fn describe_refusal(&self, node: &str) -> Option<String> {
        self.container.as_ref()?;
        let (name, remedy) = (self.describe_source(node), self.advise());
        match &self.effect {
            Effect::Starts if self.is_attached() => Some(format!(
                "{name} runs its containers, and may start them again beside Wharf's tasks: {remedy}; then \
                 start them without it, as with docker compose up --detach"
            )),
            Effect::Starts => {
                Some(format!("{name} would start its containers again, beside Wharf's tasks: {remedy}"))
            }
            Effect::Writes { directory } => Some(format!(
                "{name} would start a second writer of {directory}: mount that read-only there, or {remedy}; \
                 on Wharf, a service with deploy.x-wharf-schedule replaces it"
            )),
            Effect::Reads { .. } | Effect::Enters | Effect::RunsService => None,
        }
    }

    /// Returns what will become of a job that does not forbid the adoption. `service` is the full name of
    /// the service that replaces its container, and `volume` the name of its volume on Wharf.
    pub(super) fn describe_harm(&self, node: &str, service: &str, volume: &str) -> String {
        let name = self.describe_source(node);
        match (&self.effect, &self.container) {
            (Effect::Starts, None) => format!(
                "{name} starts containers that it names only when it runs: if adopted ones are among them, {}",
                self.advise()
            ),
            (_, None) => format!(
                "{name} uses containers or volumes that it names only when it runs: for adopted ones, it will \
                 fail or get old data"
            ),
            (Effect::Reads { volume: old }, _) => format!(
                "{name} will get old data from Docker's volume {old}, without an error: replace it with \
                 x-wharf-backup, or after the adoption with: wharf volume backup {volume}"
            ),
            (Effect::RunsService, _) => format!(
                "{name} uses docker compose run, which will fail or get old data: replace it with a service \
                 that has deploy.x-wharf-schedule"
            ),
            _ => format!(
                "{name} uses the old container, so it will fail or get old data: change its command \
                 to: wharf exec {service} -- COMMAND"
            ),
        }
    }

    /// Returns a warning if the job reads, or may read, one of the `volumes` that Docker is about to lose.
    /// `containers` are the ids of the projects that have them.
    #[must_use]
    pub fn describe_lost_input(
        &self,
        node: &str,
        volumes: &[String],
        containers: &[String],
    ) -> Option<String> {
        let name = self.describe_source(node);
        let harm = match (&self.effect, &self.container) {
            (Effect::Reads { volume }, Some(_)) if volumes.contains(volume) => {
                format!("still reads the volume {volume}")
            }
            (Effect::RunsService, Some(id)) if containers.contains(id) => {
                "still uses docker compose run, which would create empty volumes".to_owned()
            }
            (Effect::Starts, _) | (_, Some(_)) => return None,
            (_, None) => "uses containers or volumes that it names only when it runs".to_owned(),
        };
        Some(format!("{name} {harm}: {}", self.advise()))
    }

    fn is_attached(&self) -> bool {
        matches!(self.source, Source::Process { .. } | Source::Unit { is_running: true, trigger: None, .. })
    }

    fn describe_source(&self, node: &str) -> String {
        let source = match &self.source {
            Source::Process { pid, program, unit: None } => format!("the process {pid} ({program})"),
            Source::Process { pid, program, unit: Some(unit) } => {
                format!("the process {pid} ({program}) of the unit {unit}")
            }
            Source::Unit { name, user: Some(user), .. } => format!("the unit {name} of the user {user}"),
            Source::Unit { name, .. } => format!("the unit {name}"),
            Source::Cron { file, line } => format!("the cron job in {file}:{line}"),
            Source::Script { file } => format!("the script {file}"),
        };
        let script = self.script.as_ref().map(|script| format!(", which calls {script},"));
        format!("{source} on {node}{}", script.unwrap_or_default())
    }

    fn advise(&self) -> String {
        match &self.source {
            Source::Process { .. } => "end it, and whatever repeats it".to_owned(),
            Source::Unit { name, user, trigger, is_running } => {
                let manager = if user.is_some() { " --user" } else { "" };
                // Stopping a unit that has only started the containers would take the sites down.
                let now = if *is_running || trigger.is_some() { " --now" } else { "" };
                let unit = quote_word(trigger.as_ref().unwrap_or(name));
                format!("turn it off with `systemctl{manager} disable{now} {unit}`")
            }
            Source::Cron { .. } => "remove that line".to_owned(),
            Source::Script { .. } => "remove its calls of Docker".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_readers_of_removed_volumes_are_named() {
        let job = Job {
            source: Source::Cron { file: "/etc/cron.d/backup".to_owned(), line: 1 },
            script: None,
            effect: Effect::Reads { volume: "data".to_owned() },
            container: Some("id".to_owned()),
        };
        assert_eq!(
            job.describe_lost_input("a1", &["data".to_owned()], &[]).as_deref(),
            Some("the cron job in /etc/cron.d/backup:1 on a1 still reads the volume data: remove that line")
        );
        assert_eq!(job.describe_lost_input("a1", &["logs".to_owned()], &[]), None);
        let job = Job { effect: Effect::RunsService, ..job };
        assert!(job.describe_lost_input("a1", &[], &["id".to_owned()]).is_some());
        assert_eq!(job.describe_lost_input("a1", &[], &["other".to_owned()]), None);
    }
}
