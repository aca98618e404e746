//! Progress of services on standard error: a bar for each service on a terminal, or else lines of text.

use crate::output::{advise_wharf, describe_next_run};
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use std::{
    collections::BTreeMap,
    io::{IsTerminal, stderr},
    time::{Duration, Instant},
};
use wharf_client::rollout::{Progress, ServiceStatus, count_reached};
use wharf_model::Activity;
use wharf_proto::v1::{Service, Task};
use wharf_units::text::clean_output_line;

/// Minimum time between two progress lines of a service.
const MIN_LINE_INTERVAL: Duration = Duration::from_secs(1);

/// Display of the progress of services on standard error.
pub struct Display {
    /// `None` if standard error is not a terminal. Then lines are printed instead.
    bars: Option<MultiProgress>,
    services: BTreeMap<String, ServiceDisplay>,
}

struct ServiceDisplay {
    bar: ProgressBar,
    /// Last printed line.
    line: String,
    printed_at: Option<Instant>,
}

impl Display {
    pub fn new() -> Self {
        Display { bars: stderr().is_terminal().then(MultiProgress::new), services: BTreeMap::new() }
    }

    pub fn report(&mut self, progress: Progress<'_>) {
        match progress {
            Progress::Status(service, status) => self.show(service, status),
            Progress::Removed(name) => self.remove(name),
            Progress::Unhealthy(task) => self.warn_about_check(task),
        }
    }

    /// Updates the status of a service.
    fn show(&mut self, service: &Service, status: &ServiceStatus) {
        let is_pending = matches!(status, ServiceStatus::Pending(_));
        // A job that runs by schedule or on request, and has no run to wait for.
        let is_idle_job = service.has_runs() && !is_pending;
        // A service that is scaled to zero until it is needed.
        let is_asleep = service.activity() == Some(Activity::Asleep);
        // These services want no tasks, so there is no progress to show.
        let has_progress = !service.removing && !is_idle_job && !is_asleep && service.stopped == 0;
        let note = describe_status(service, status, is_idle_job, is_asleep);
        let bars = self.bars.as_ref();
        let shown = self.services.entry(service.name.clone()).or_insert_with(|| ServiceDisplay {
            bar: bars.map_or_else(ProgressBar::hidden, |bars| bars.add(create_bar(&service.name))),
            line: String::new(),
            printed_at: None,
        });
        if !has_progress {
            shown.bar.set_style(create_style("{prefix:24} {wide_msg}"));
        }
        shown.bar.set_length(u64::from(service.desired));
        shown.bar.set_position(u64::from(count_reached(service)));
        shown.bar.set_message(note.clone());
        if bars.is_some() {
            return;
        }
        let count = if has_progress {
            format!("{} of {} ", count_reached(service), service.desired)
        } else {
            String::new()
        };
        let line = format!("{}: {count}{note}", service.name);
        let line = line.trim_end();
        // A pending service changes often, so its lines are limited. The final status is always printed.
        let is_too_soon = is_pending && shown.printed_at.is_some_and(|at| at.elapsed() < MIN_LINE_INTERVAL);
        if shown.line != line && !is_too_soon {
            eprintln!("{line}");
            line.clone_into(&mut shown.line);
            shown.printed_at = Some(Instant::now());
        }
    }

    /// Says that a task fails its health check. A bar would cut off the output of the check, so it gets a
    /// line of its own.
    fn warn_about_check(&self, task: &Task) {
        let Task { name, message, .. } = task;
        let line =
            format!("warning: {name} fails its health check, and goes on: {}", clean_output_line(message));
        match &self.bars {
            Some(bars) => bars.suspend(|| eprintln!("{line}")),
            None => eprintln!("{line}"),
        }
    }

    /// Removes a service that no longer exists.
    fn remove(&mut self, name: &str) {
        if let Some(shown) = self.services.remove(name) {
            shown.bar.finish_and_clear();
        }
        if self.bars.is_none() {
            eprintln!("{name}: removed");
        }
    }

    /// Stops updating the bars, and leaves them on the terminal.
    pub fn finish(&self) {
        for shown in self.services.values() {
            shown.bar.abandon();
        }
    }
}

/// Returns the text after the counts of a service. `is_idle_job` is true for a job that has no run to wait
/// for.
fn describe_status(service: &Service, status: &ServiceStatus, is_idle_job: bool, is_asleep: bool) -> String {
    let awaits_promotion = service.rollout.as_ref().is_some_and(|rollout| rollout.awaits_promotion);
    match status {
        ServiceStatus::Done if service.removing => {
            "removed, except for tasks on a node that is down".to_owned()
        }
        ServiceStatus::Done if service.stopped != 0 => {
            format!("stopped; to start it: {}", advise_wharf(["start", &service.name]))
        }
        ServiceStatus::Done if is_idle_job => match service.runs.last() {
            // A scheduled job also shows the result of its last run.
            Some(run) if service.parameters().is_empty() => {
                format!("run {} {}; {}", run.number, run.state, describe_next_run(service))
            }
            _ => describe_next_run(service),
        },
        ServiceStatus::Done if awaits_promotion => {
            format!("the update waits for: {}", advise_wharf(["rollout", "promote", &service.name]))
        }
        ServiceStatus::Done if service.preempted > 0 => {
            format!("({} displaced by a service with a higher priority, without a node)", service.preempted)
        }
        ServiceStatus::Done if is_asleep => "asleep".to_owned(),
        ServiceStatus::Done => String::new(),
        ServiceStatus::Pending(reason) if is_asleep && reason.is_empty() => "falling asleep".to_owned(),
        ServiceStatus::Pending(reason) => clean_output_line(reason),
        // The error message has the reason.
        ServiceStatus::Failed(_) => "failed".to_owned(),
    }
}

fn create_bar(name: &str) -> ProgressBar {
    let style = create_style("{prefix:24} [{bar:10}] {pos}/{len} {wide_msg}");
    ProgressBar::new(0).with_style(style).with_prefix(name.to_owned())
}

fn create_style(template: &str) -> ProgressStyle {
    let style = ProgressStyle::with_template(template);
    style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> ")
}
