//! Gives commands the form that the controllers of an older feature level can read. The proposer lowers each
//! command. An author that compares a value with the stored one, or shows it to users, lowers it before.

use super::{Command, DeploymentStep, SourceChange, TaskReport};
use crate::{
    level::Level,
    model::{
        Account, Availability, BackupResult, Blob, CanaryVerdict, ClusterRepository, DefaultBackups,
        DesiredState, Hindrances, ImageCheckResult, NotifyChange, PortBinding, ProjectContent, ProxyRecord,
        StackSpec, StandbyDelay,
    },
};
use std::sync::Arc;

impl Command {
    /// Returns the older form of a command that `level` does not have. A command without such a form stays as
    /// it is, and the proposer refuses it.
    #[must_use]
    pub fn lower_to(self, level: Level) -> Command {
        match self {
            Command::DrainNode { node } if level < Level::PACED_DRAINS => {
                Command::SetAvailability { node, availability: Availability::Drained }
            }
            Command::RemoveStackWithData { stack } if level < Level::STACK_DATA_REMOVAL => {
                Command::RemoveStack { stack }
            }
            Command::DeleteVolume { name, force } if level < Level::DELETED_VOLUMES => {
                Command::RemoveVolume { name, force }
            }
            Command::RecordBackup { name, due, result, mut repository } if level < Level::BACKUP_WARNINGS => {
                if level < Level::BACKUP_REPOSITORY_NAMES {
                    repository.clear();
                }
                Command::RecordBackup {
                    name,
                    due,
                    result: BackupResult { warnings: None, ..result },
                    repository,
                }
            }
            Command::RecordStateBackup { due, result, node } if level < Level::BACKUP_WARNINGS => {
                Command::RecordStateBackup { due, result: BackupResult { warnings: None, ..result }, node }
            }
            Command::Notify { change } if level < Level::NOTIFICATION_DETAILS => {
                Command::Notify { change: remove_notification_details(change) }
            }
            Command::Source { mut change } => {
                match &mut change {
                    // Below this level, deployments accept every loss.
                    SourceChange::Request { accepts_loss, .. } => {
                        *accepts_loss &= level >= Level::DEPLOYMENT_LOSSES;
                    }
                    SourceChange::Advance { step, .. } => lower_step(step, level),
                    _ => {}
                }
                Command::Source { change }
            }
            // Without the mark, no task can return with its node.
            Command::SetLost { tasks } if level < Level::LOST_TASKS => {
                let lost = tasks.into_iter().filter(|(_, is_lost)| *is_lost);
                Command::SetDesired { tasks: lost.map(|(task, _)| (task, DesiredState::Shutdown)).collect() }
            }
            Command::RecordImageNews { service, version, news } => {
                Command::RecordImageNews { service, version, news: lower_check_result(news, level) }
            }
            mut command => {
                clear_newer_fields(&mut command, level);
                command
            }
        }
    }
}

fn clear_newer_fields(command: &mut Command, level: Level) {
    match command {
        Command::FailRelease { lacks_earlier_version, .. } if level < Level::PAUSE_CAUSES => {
            *lacks_earlier_version = false;
        }
        Command::JudgeCanary { verdict, .. }
            if *verdict == CanaryVerdict::NoEarlierVersion && level < Level::PAUSE_CAUSES =>
        {
            *verdict = CanaryVerdict::Stuck;
        }
        Command::ExplainScaling { awake_reason, .. } if level < Level::SCALING_EXPLANATIONS => {
            awake_reason.clear();
        }
        Command::StoreProxyRecord { record: ProxyRecord::Certificate(certificate) }
            if level < Level::CERTIFICATE_POSTPONEMENTS =>
        {
            Arc::make_mut(certificate).postponements = 0;
        }
        // New settings come with the result of their first backup.
        Command::SetClusterRepository { repository: Some(repository) } if level < Level::BACKUP_WARNINGS => {
            if let Some(first) = &mut Arc::make_mut(repository).history.last_good {
                first.warnings = None;
            }
        }
        _ => {}
    }
}

fn lower_check_result(result: ImageCheckResult, level: Level) -> ImageCheckResult {
    match result {
        ImageCheckResult::Stopped(reason) if level < Level::GUARDED_IMAGE_UPDATES => {
            ImageCheckResult::Postponed(reason)
        }
        ImageCheckResult::Examined(findings) if level < Level::IMAGE_FINDINGS => {
            // The older form cannot store the label, so it must not offer the images.
            let is_restrained = !findings.restraining_label.is_empty();
            ImageCheckResult::Found(if is_restrained { Vec::new() } else { findings.images })
        }
        result => result,
    }
}

fn remove_notification_details(change: NotifyChange) -> NotifyChange {
    match change {
        NotifyChange::Store { mut spec, replace } => {
            Arc::make_mut(&mut spec).added_by.clear();
            NotifyChange::Store { spec, replace }
        }
        NotifyChange::PartialDelivery { name, number, .. } => {
            NotifyChange::Attempt { name, result: Ok(number) }
        }
        change => change,
    }
}

fn lower_step(step: &mut DeploymentStep, level: Level) {
    match step {
        DeploymentStep::Delay { message, details, is_repetition, .. }
        | DeploymentStep::Refuse { message, details, is_repetition, .. }
            if level < Level::DEPLOYMENT_DETAILS =>
        {
            if let Some(details) = details.take().filter(|details| !details.is_empty()) {
                *message = format!("{message}\n{details}");
            }
            *is_repetition = false;
        }
        DeploymentStep::Skip { prepared }
        | DeploymentStep::Recheck { prepared }
        | DeploymentStep::Wait { prepared, .. }
        | DeploymentStep::Apply { prepared, .. }
            if level < Level::DEPLOYMENT_WARNINGS =>
        {
            prepared.warnings.clear();
        }
        _ => {}
    }
}

impl TaskReport {
    /// Removes fields that controllers of `level` do not support.
    pub fn lower_to(&mut self, level: Level) {
        if level < Level::DATA_RECORDS {
            self.data.clear();
        }
        if level < Level::TASK_HINDRANCES {
            self.hindrances = Hindrances::default();
        }
        if level < Level::IMAGE_VOLUMES {
            self.image_volumes = None;
        }
        if level < Level::SIXTH {
            self.unhealthy = false;
        }
        if level < Level::FIFTH {
            self.node_trouble = false;
            self.never_started = false;
            self.exposed_port = None;
        }
        if level < Level::FOURTH {
            self.container = None;
            for port in &mut self.ports {
                port.binding = PortBinding::default();
            }
        }
        if level < Level::THIRD {
            if let Some(exit) = &mut self.exit {
                exit.signal = None;
            }
            self.paused = false;
            self.addresses = Vec::new();
        }
    }
}

impl StackSpec {
    /// Removes settings that controllers of `level` do not support, if the stack works without them.
    pub fn lower_to(&mut self, level: Level) {
        self.is_update &= level >= Level::MARKED_UPDATES;
        self.hides_pins &= level >= Level::PINNED_IMAGES;
        for service in self.services.values_mut() {
            service.lower_to(level);
        }
        for directory in self.volumes.values_mut().filter_map(|volume| volume.directory.as_mut()) {
            if directory.is_file && level < Level::PROJECT_FILE_VOLUMES {
                Arc::make_mut(directory).is_file = false;
            }
        }
    }
}

impl Account {
    /// Removes fields that controllers of `level` do not support, if a login works without them.
    pub fn lower_to(&mut self, level: Level) {
        if level < Level::LOGIN_ISSUE_TIMES
            && let Some(secret) = &mut self.secret
        {
            secret.issued = None;
        }
    }
}

impl ClusterRepository {
    /// Removes fields that controllers of `level` do not support.
    pub fn lower_to(&mut self, level: Level) {
        if level < Level::DEFAULT_BACKUPS {
            self.default_backups = DefaultBackups::Undecided;
        }
    }
}

impl ProjectContent {
    /// Removes fields that controllers of `level` do not support.
    pub fn lower_to(&mut self, level: Level) {
        if level < Level::DATA_RECORDS {
            self.outline = Blob::default();
        }
    }
}

impl StandbyDelay {
    pub(crate) fn lower_to(&mut self, level: Level) {
        if level < Level::DELAY_CAUSES {
            self.cause = None;
        }
    }
}
