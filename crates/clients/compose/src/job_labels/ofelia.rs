//! Reads the labels of ofelia, a cron daemon for Docker. They have the form `ofelia.KIND.JOB.SETTING`:
//!
//! ```text
//! ofelia.enabled: "true"
//! ofelia.job-exec.cleanup.schedule: "@daily"
//! ofelia.job-exec.cleanup.command: rm -r /tmp/cache
//! ```
//!
//! Each job becomes a scheduled service of its own, named `SERVICE-JOB`. A job that Wharf cannot run causes a
//! warning and keeps its labels, so that ofelia can still run it.

mod container;

use std::collections::BTreeMap;

use wharf_model::{Mode, Overlap, RestartCondition, RestartPolicy, Schedule, ServiceSpec, TaskTemplate};

use super::{LabelProblem, Labels, is_true, parse_schedule, split_time_zone, warn_about_utc};

/// Longest name of a service.
const MAX_NAME_LENGTH: usize = 63;

/// Service whose labels are read.
#[derive(Clone, Copy)]
pub struct LabelledService<'a> {
    /// Name within its stack.
    pub name: &'a str,
    /// Labels of the service, and labels of its containers.
    pub labels: [&'a Labels; 2],
    /// Returns the service of the same stack to which the name of a container refers.
    pub find_service: &'a dyn Fn(&str) -> Option<String>,
}

/// Jobs in the labels of one service.
#[derive(Debug, Default)]
pub struct OfeliaJobs {
    /// Specs of the jobs, by their names within the stack.
    pub jobs: BTreeMap<String, ServiceSpec>,
    /// Jobs that Wharf does not run, and differences from ofelia.
    pub warnings: Vec<LabelProblem>,
    /// Label prefix of each job in `jobs`, such as `ofelia.job-exec.cleanup.`.
    prefixes: Vec<String>,
}

impl OfeliaJobs {
    /// Removes the labels of the jobs that Wharf runs, so that ofelia does not start them a second time.
    pub fn remove_labels(&self, labels: &mut Labels) {
        labels.retain(|name, _| !self.prefixes.iter().any(|prefix| name.starts_with(prefix)));
    }
}

/// Labels of one job.
struct JobLabels<'a> {
    kind: &'a str,
    name: &'a str,
    /// Names and values of the labels that were not read yet, by their setting in lower case. A label that is
    /// still here when its job is complete causes a warning.
    unread: BTreeMap<String, (&'a str, &'a str)>,
}

impl<'a> JobLabels<'a> {
    fn format_prefix(&self) -> String {
        format!("ofelia.{}.{}.", self.kind, self.name)
    }

    /// Returns the name and the value of the label for `setting`, and marks the label as read.
    fn take(&mut self, setting: &str) -> Option<(&'a str, &'a str)> {
        self.unread.remove(setting)
    }

    fn take_value(&mut self, setting: &str) -> Option<&'a str> {
        self.take(setting).map(|(_, value)| value)
    }

    fn require(&mut self, setting: &str) -> Result<(&'a str, &'a str), LabelProblem> {
        let found = self.take(setting).filter(|(_, value)| !value.trim().is_empty());
        found.ok_or_else(|| LabelProblem::new(&(self.format_prefix() + setting), "is missing", "add it"))
    }
}

/// Returns the jobs in the labels of a service. As for ofelia, they need the label `ofelia.enabled`.
#[must_use]
pub fn parse(service: LabelledService<'_>) -> OfeliaJobs {
    let find = |label: &str| service.labels.iter().find_map(|labels| labels.get(label)).map(String::as_str);
    let mut found = OfeliaJobs::default();
    if !is_true(find("ofelia.enabled")) {
        return found;
    }
    for mut labels in group_by_job(service.labels) {
        // `ofelia.service` marks ofelia's own container. On any other container, ofelia runs the command in
        // the container with the labels, so the setting `container` is discarded.
        if labels.kind == "job-exec" && !is_true(find("ofelia.service")) {
            labels.take("container");
        }
        if let Err(problem) = add_job(service, &mut labels, &mut found) {
            let message = format!("{}, so Wharf does not run this job", problem.message);
            found.warnings.push(LabelProblem { message, ..problem });
        }
    }
    found
}

/// Returns the service to which Docker's name of a container or service refers. In the stack `shop`, the
/// names `web`, `shop_web` and `shop-web-1` all refer to `web`. `exists` tells whether the stack has a
/// service.
pub fn find_named_service(stack: &str, container: &str, exists: impl Fn(&str) -> bool) -> Option<String> {
    let in_stack = container.strip_prefix(stack).and_then(|rest| rest.strip_prefix(['-', '_']));
    let without_number = in_stack.and_then(|rest| rest.strip_suffix('1')?.strip_suffix(['-', '_']));
    [Some(container), in_stack, without_number]
        .into_iter()
        .flatten()
        .find(|name| exists(name))
        .map(str::to_owned)
}

fn group_by_job(labels: [&Labels; 2]) -> impl Iterator<Item = JobLabels<'_>> {
    let mut jobs = BTreeMap::new();
    for (label, value) in labels.into_iter().flatten() {
        if let ["ofelia", kind, name, setting] = label.splitn(4, '.').collect::<Vec<_>>()[..] {
            let job = jobs.entry((kind, name)).or_insert(JobLabels { kind, name, unread: BTreeMap::new() });
            job.unread.insert(setting.to_ascii_lowercase(), (label.as_str(), value.as_str()));
        }
    }
    jobs.into_values()
}

/// Parses a schedule as ofelia 0.3 does: the second comes first, and the weekday may be missing. Warns if
/// cron would read it differently.
fn parse_times(label: &str, text: &str) -> Result<(Schedule, Option<LabelProblem>), LabelProblem> {
    let written = split_time_zone(text).cron;
    let [second, minute, hour, day, month] = written.split_whitespace().collect::<Vec<_>>()[..] else {
        return Ok((parse_schedule(label, text)?, None));
    };
    // Five fields are ambiguous. Try the meaning of version 0.3 by adding a weekday. If that is invalid, the
    // schedule was written for 0.4, whose five fields begin with the minute.
    let Ok(times) = parse_schedule(label, &format!("{text} *")) else {
        return Ok((parse_schedule(label, text)?, None));
    };
    let message = format!(
        "has five fields, which mean second {second}, minute {minute}, hour {hour}, day {day} and month {month}, as in ofelia 0.3"
    );
    let hint = "cron and ofelia 0.4 begin with the minute: for that, add \"0 \" before the fields; to keep these times, add \" *\" after them";
    Ok((times, Some(LabelProblem::new(label, message, hint))))
}

/// Converts the labels of one job to a scheduled service, and adds the service and its warnings to `found`.
/// After an error, `found` is unchanged.
fn add_job(
    service: LabelledService<'_>,
    labels: &mut JobLabels<'_>,
    found: &mut OfeliaJobs,
) -> Result<(), LabelProblem> {
    let (label, text) = labels.require("schedule")?;
    let container = match labels.kind {
        "job-exec" => container::parse_exec(service, labels)?,
        "job-run" | "job-service-run" => container::parse_run(labels)?,
        kind => {
            let hint = "use job-exec or job-run, or keep ofelia for it";
            return Err(LabelProblem::new(label, format!("{kind} is not supported"), hint));
        }
    };
    let (times, ambiguity_warning) = parse_times(label, text)?;
    let replace_invalid = |c: char| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' };
    let name = format!("{}-{}", service.name, labels.name.chars().map(replace_invalid).collect::<String>());
    if name.len() > MAX_NAME_LENGTH
        || found.jobs.contains_key(&name)
        || (service.find_service)(&name).is_some()
    {
        let message = format!("the name {name} is taken or longer than {MAX_NAME_LENGTH} characters");
        return Err(LabelProblem::new(label, message, "rename the job"));
    }
    // ofelia lets runs overlap by default, which Wharf does not offer. `Wait` comes closest: a run that is
    // due starts when the previous run has ended, instead of being skipped.
    let overlap = if is_true(labels.take_value("no-overlap")) { Overlap::Skip } else { Overlap::Wait };
    found.warnings.extend(ambiguity_warning);
    found.warnings.extend(warn_about_utc(label, &times, "ofelia"));
    let hint = "Wharf runs the job without it; results are in wharf get jobs and wharf events";
    found
        .warnings
        .extend(labels.unread.values().map(|(label, _)| LabelProblem::new(label, "has no effect", hint)));
    let restart = RestartPolicy { condition: RestartCondition::None, ..RestartPolicy::default() };
    let spec = ServiceSpec {
        mode: Mode::ReplicatedJob { completions: 1, concurrent: 1 },
        template: TaskTemplate { container, restart, ..TaskTemplate::default() },
        schedule: Some(Schedule { overlap, ..times }),
        declared_by: Some(service.name.to_owned()),
        ..ServiceSpec::default()
    };
    found.jobs.insert(name, spec);
    found.prefixes.push(labels.format_prefix());
    Ok(())
}
