//! Finds the programs of a machine that start a container, or use its data.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::effects::{Call, find_path_effect};
use super::scripts::{Command, Shell};
use super::{Effect, Job, Machine, Source, Subject, schedules};

/// Process of the machine. It may contain secrets.
#[derive(Default)]
pub struct Process {
    /// Its id.
    pub pid: i32,
    /// Id of its parent.
    pub parent: i32,
    /// Name of its program.
    pub program: String,
    /// Its command line.
    pub words: Vec<String>,
    /// Its variables, and its working directory as `PWD`.
    pub variables: Vec<(String, String)>,
    /// Service of systemd to which it belongs.
    pub unit: Option<String>,
    /// Files and directories that it has open.
    pub open_files: Vec<PathBuf>,
}

/// Returns what `processes`, the units and the jobs of cron would do to the `subjects`. `units` is the output
/// of [`SHOW_UNITS`](super::SHOW_UNITS).
#[must_use]
pub fn find_jobs(
    machine: &dyn Machine,
    processes: &[Process],
    units: &str,
    subjects: &[Subject],
) -> Vec<Job> {
    let mut jobs = BTreeSet::new();
    for schedule in schedules::list(machine, units) {
        let commands = schedule.shell.list_commands(machine, &schedule.text);
        for command in &commands {
            for (container, effect) in list_effects(machine, command, &commands, subjects) {
                let (source, script) = (schedule.source.clone(), command.script.clone());
                jobs.insert(Job { source, script, effect, container });
            }
        }
    }
    let mut found = Vec::new();
    for process in processes {
        found.extend(examine_process(machine, process, subjects).into_iter().map(|job| (process, job)));
    }
    // The remedy for a unit also ends its processes, and Compose is a child of `docker`.
    let is_covered = |process: &Process, job: &Job| {
        let is_same = |other: &Job| other.container == job.container && other.effect == job.effect;
        let is_its_unit = |other: &Job| matches!(&other.source, Source::Unit { name, is_running: true, .. } if Some(name) == process.unit.as_ref());
        jobs.iter().any(|other| is_same(other) && is_its_unit(other))
            || found.iter().any(|(parent, other)| parent.pid == process.parent && is_same(other))
    };
    let remaining = found.iter().filter(|(process, job)| !is_covered(process, job));
    let remaining = Vec::from_iter(remaining.map(|(_, job)| job.clone()));
    jobs.into_iter().chain(remaining).collect()
}

/// Returns the effects of one of the commands `all` of a job, each with the id of its container.
fn list_effects(
    machine: &dyn Machine,
    command: &Command,
    all: &[Command],
    subjects: &[Subject],
) -> Vec<(Option<String>, Effect)> {
    let call = Call::parse(command, machine);
    let mut effects = Vec::new();
    for subject in subjects {
        let effect = call.as_ref().and_then(|call| call.find_effect(subject, machine));
        let effect = effect.or_else(|| find_path_effect(command, subject));
        effects.extend(effect.map(|effect| (Some(subject.id.clone()), effect)));
    }
    if !effects.is_empty() {
        return effects;
    }
    let Some(effect) = call.and_then(|call| call.find_vague_effect()) else { return effects };
    let loops = all.iter().filter(|other| other.words.first().is_some_and(|word| word == "for"));
    let items = Vec::from_iter(loops.flat_map(|other| other.words.iter().skip(3)));
    for subject in subjects {
        let id = Some(subject.id.clone());
        let is_listed = |item: &&String| {
            let directory = subject.project_directory.as_deref();
            subject.has_name(item) || subject.project == **item || directory == Some(Path::new(item))
        };
        if items.iter().any(is_listed) {
            effects.push((id, effect.clone()));
        } else if let Some((name, _)) = subject.volumes.iter().find(|(name, _)| items.contains(&name)) {
            effects.push((id, Effect::Reads { volume: name.clone() }));
        }
    }
    if effects.is_empty() {
        effects.push((None, effect));
    }
    effects
}

fn examine_process(machine: &dyn Machine, process: &Process, subjects: &[Subject]) -> Vec<Job> {
    let mut shell = Shell::default();
    for (name, value) in &process.variables {
        shell.set(name, value);
    }
    let command = shell.create_command(process.words.clone());
    let call = Call::parse(&command, machine).filter(Call::is_attached);
    let mut jobs = Vec::new();
    for subject in subjects {
        let effect = call.as_ref().and_then(|call| call.find_effect(subject, machine));
        let is_open =
            |data: &Path| data.is_absolute() && process.open_files.iter().any(|it| it.starts_with(data));
        let open = subject.volumes.iter().find(|(_, data)| is_open(data));
        let reads = open.map(|(name, _)| Effect::Reads { volume: name.clone() });
        if let Some(effect) = effect.filter(|effect| *effect == Effect::Starts).or(reads) {
            let (program, unit) = (process.program.clone(), process.unit.clone());
            let source = Source::Process { pid: process.pid, program, unit };
            jobs.push(Job { source, script: None, effect, container: Some(subject.id.clone()) });
        }
    }
    jobs
}
