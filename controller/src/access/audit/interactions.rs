//! Describes interactions with containers, volumes and nodes for the audit log.

use super::{FORWARD_ACTION, describe};
use wharf_model::{AuditEntry, ids::TaskId};
use wharf_proto::v1::{
    Interaction, NodeImagesRequest, VolumeJobRequest, image_action, interaction::What, node_images_request,
    volume_job_request,
};
use wharf_replicated::{
    audit::{entry_for_task, entry_for_volume},
    state::State,
};

/// Returns the entry for an interaction with this task, or `None` if it changes nothing and shows no data of
/// a container.
pub(crate) fn describe_interaction(
    state: &State,
    task: Option<TaskId>,
    interaction: &Interaction,
) -> Option<AuditEntry> {
    let path = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (action, detail) = match interaction.what.as_ref()? {
        What::Exec(exec) => ("task.exec", format_program_name(&exec.command, exec.privileged)),
        What::Tool(tool) => {
            let exec = tool.exec.as_ref()?;
            (
                "task.exec",
                format!("{} of {}", format_program_name(&exec.command, exec.privileged), tool.image),
            )
        }
        What::Probe(probe) if probe.host.is_empty() => ("task.probe", "listeners".to_owned()),
        What::Probe(probe) => ("task.probe", format!("{} port {}", probe.host, probe.port)),
        What::Attach(attach) => ("task.attach", if attach.input { "with input" } else { "" }.to_owned()),
        What::CopyOut(copy) => ("task.copy-out", path(&copy.path)),
        What::CopyIn(copy) => ("task.copy-in", path(&copy.path)),
        What::CopyVolume(request) => {
            let (action, copied) = match request.direction.as_ref()? {
                wharf_proto::v1::copy_volume::Direction::CopyOut(copy) => ("volume.copy-out", &copy.path),
                wharf_proto::v1::copy_volume::Direction::CopySaved(copy) => {
                    ("volume.copy-out", &copy.files.as_ref()?.path)
                }
                wharf_proto::v1::copy_volume::Direction::CopyIn(copy) => ("volume.copy-in", &copy.path),
            };
            return Some(entry_for_volume(state, action, &interaction.target).with_detail(path(copied)));
        }
        What::Connect(connection) => (FORWARD_ACTION, format!("port {}", connection.port)),
        What::Export(_) => ("task.export", String::new()),
        What::Commit(commit) => ("task.commit", commit.name.clone()),
        What::Start(_) => ("task.start", String::new()),
        What::Stop(_) => ("task.stop", String::new()),
        What::Kill(kill) if kill.stop.is_some() => ("task.stop", String::new()),
        What::Kill(kill) => ("task.kill", format!("signal {}", kill.signal)),
        What::Pause(pause) => (if pause.paused { "task.pause" } else { "task.unpause" }, String::new()),
        What::Update(_) => ("task.update", String::new()),
        // Without an action, the request only lists the checkpoints.
        What::Checkpoint(checkpoint) if checkpoint.action.is_none() => return None,
        What::Checkpoint(_) => ("task.checkpoint", String::new()),
        What::Build(build) => return Some(describe("image.build", &build.name)),
        What::Image(image) => return describe_image_action(image.what.as_ref()?),
        // `Run` is recorded with the command that creates its task. The others show no data of the container.
        What::Run(_)
        | What::Top(_)
        | What::Stats(_)
        | What::Diff(_)
        | What::Inspect(_)
        | What::Resize(_)
        | What::StatPath(_)
        | What::Wait(_)
        | What::DescribeNode(_) => return None,
    };
    let entry = match task {
        Some(task) => entry_for_task(state, action, task),
        None => describe(action, &interaction.target),
    };
    Some(entry.with_detail(detail))
}

fn describe_image_action(what: &image_action::What) -> Option<AuditEntry> {
    use image_action::What;
    Some(match what {
        What::Tag(tag) => describe("image.tag", &tag.name),
        What::Remove(remove) => describe("image.remove", remove.images.join(",")),
        What::Pull(pull) => describe("image.pull", &pull.name),
        What::Push(push) => describe("image.push", &push.name),
        What::Save(save) => describe("image.save", save.images.join(",")),
        What::Load(_) => describe("image.load", ""),
        What::Import(import) => describe("image.import", &import.name),
        What::Build(build) => describe("image.build", build.names.join(",")),
        What::PruneBuilds(_) => describe("image.prune-builds", ""),
        What::Inspect(_) | What::List(_) | What::Find(_) | What::Check(_) => return None,
    })
}

/// Returns the entry for a request about the images of nodes, or `None` if it only reads.
pub(crate) fn describe_node_images(request: &NodeImagesRequest) -> Option<AuditEntry> {
    use node_images_request::What;
    let entry = match request.what.as_ref()? {
        What::Pull(pull) => describe("image.pull", &pull.name),
        What::Prune(_) => describe("image.prune", ""),
        What::Refill(refill) => describe("registry.refill", &refill.replacement),
        What::List(_) | What::Resolve(_) | What::Volumes(_) | What::Probe(_) | What::Copy(_) => return None,
    };
    Some(entry.with_detail(request.nodes.join(",")))
}

/// Returns the entry for a job with snapshots or backups, or `None` if it only lists them.
pub(crate) fn describe_volume_job(state: &State, request: &VolumeJobRequest) -> Option<AuditEntry> {
    use volume_job_request::What;
    let (action, copy) = match request.what.as_ref()? {
        What::CreateSnapshot(name) => ("volume.snapshot", name.as_str()),
        What::RemoveSnapshot(name) => ("volume.remove-snapshot", name.as_str()),
        What::RestoreSnapshot(name) => ("volume.restore-snapshot", name.as_str()),
        What::CreateBackup(_) if request.new_repository => ("volume.backup", "new repository"),
        What::CreateBackup(_) => ("volume.backup", if request.resume { "resume" } else { "" }),
        What::RestoreBackup(id) => ("volume.restore-backup", id.as_str()),
        What::RemoveBackup(id) => ("volume.remove-backup", id.as_str()),
        What::CheckRepository(_) => ("volume.check", ""),
        What::ResolveConflicts(choice) => {
            ("volume.resolve", if choice.takes_project { "project" } else { "container" })
        }
        What::CancelJob(id) => ("volume.cancel", id.as_str()),
        What::ListSnapshots(_) | What::ListBackups(_) | What::ListJobs(_) => return None,
    };
    let detail =
        if request.source.is_empty() { copy.to_owned() } else { format!("{copy} of {}", request.source) };
    // One entry names all volumes. `merge` sets its action.
    let volumes = request.names.iter().map(|name| entry_for_volume(state, "", name));
    Some(AuditEntry::merge(action, volumes).with_detail(detail))
}

/// Returns the name of a command's program, without its arguments, which can be secret.
///
/// A client can also put a whole command line, or `NAME=value`, in the place of the program. So the name ends
/// at the first character that paths seldom have: `mysql -psecret` gives `mysql`.
fn format_program_name(command: &[String], is_privileged: bool) -> String {
    let program = command.first().map_or("", String::as_str);
    let end =
        program.find(|c: char| !c.is_ascii_alphanumeric() && !"/._-+".contains(c)).unwrap_or(program.len());
    format!("{}{}", &program[..end], if is_privileged { " (privileged)" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::{Exec, Top};

    #[test]
    fn an_exec_is_recorded_without_its_arguments_and_environment() {
        let describe = |what| {
            describe_interaction(
                &State::default(),
                None,
                &Interaction { target: "shop/web".to_owned(), what: Some(what) },
            )
        };
        for (command, program) in [
            (&["/bin/mysql", "-phunter2"][..], "/bin/mysql"),
            (&["mysql -phunter2"], "mysql"),
            (&["KEY=hunter2", "sh"], "KEY"),
            (&[], ""),
        ] {
            let command = command.iter().map(ToString::to_string).collect();
            let entry = describe(What::Exec(Exec {
                command,
                env: vec!["KEY=hunter2".to_owned()],
                ..Exec::default()
            }))
            .unwrap();
            assert_eq!((&*entry.action, &*entry.object, &*entry.detail), ("task.exec", "shop/web", program));
            assert!(!format!("{entry:?}").contains("hunter2"));
        }
        assert_eq!(describe(What::Top(Top {})), None);
    }
}
