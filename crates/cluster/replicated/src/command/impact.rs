//! Decides for each command which checks of its effects it passes before it is proposed.

use super::{Command, Rollback};
use std::collections::BTreeSet;
use wharf_model::{ServiceSpec, ids::NodeId};

/// Effects that a command can have on the services of stacks without naming them.
#[derive(Clone, Debug)]
pub enum Impact<'a> {
    /// It changes specs in these stacks, and may start their stopped services. A loss of data needs consent,
    /// and each start needs its permits.
    Specs(BTreeSet<&'a str>),
    /// It returns to earlier specs, with the same checks.
    Return(&'a Rollback),
    /// It creates a container. Damage to the data of a database needs consent.
    Container {
        /// Name of the container.
        name: &'a str,
        /// Its settings.
        spec: &'a ServiceSpec,
        /// Its node, unless the scheduler chooses that.
        node: Option<NodeId>,
    },
    /// It may start stopped services of this stack, which need their permits.
    Starts(&'a str),
    /// None of these.
    None,
}

impl<'a> Impact<'a> {
    /// Returns the stacks in which the command may start services.
    #[must_use]
    pub fn list_stacks(&self) -> Vec<&'a str> {
        match self {
            Impact::Specs(stacks) => stacks.iter().copied().collect(),
            Impact::Starts(stack) => vec![*stack],
            Impact::Return(rollback) => vec![rollback.spec.name.as_str()],
            Impact::Container { .. } | Impact::None => Vec::new(),
        }
    }

    /// Returns whether the command has to pass the check of its losses.
    #[must_use]
    pub fn can_lose_data(&self) -> bool {
        match self {
            Impact::Specs(_) | Impact::Return(_) | Impact::Container { .. } => true,
            Impact::Starts(_) | Impact::None => false,
        }
    }
}

impl Command {
    /// Returns the impact of the command. All commands are listed, so a new one does not compile without this
    /// decision.
    #[must_use]
    pub fn find_impact(&self) -> Impact<'_> {
        match self {
            Command::ApplyStack { spec, .. } => Impact::Specs(BTreeSet::from([spec.name.as_str()])),
            Command::ApplyService { service, .. } => Impact::Specs(BTreeSet::from([&*service.stack])),
            Command::ScaleServices { replicas } => {
                Impact::Specs(replicas.iter().map(|(name, _)| &*name.stack).collect())
            }
            Command::SwitchServices { stack, .. } | Command::RestartServices { stack, .. } => {
                Impact::Starts(stack)
            }
            Command::RestartService { service } => Impact::Starts(&service.stack),
            Command::RollBack { rollback } => Impact::Return(rollback),
            Command::Run { name, spec, node } => Impact::Container { name, spec, node: *node },
            // Only a stack without releases gets this undo, and nothing tells what has run there.
            Command::UndoRollout { service, .. } => Impact::Starts(&service.stack),
            // The leader's own steps. They continue a checked change, or check their effects before they are
            // proposed. A commit passes as `ApplyStack` before it is wrapped.
            Command::Source { .. }
            | Command::UpdateImage { .. }
            | Command::ScaleByLoad { .. }
            | Command::JudgeCanary { .. }
            | Command::SetRollout { .. }
            | Command::AdvancePoint { .. } => Impact::None,
            // They go on with the stored spec of a service that is not stopped.
            Command::QueueRun { .. }
            | Command::StartExecution { .. }
            | Command::StartWaitingRuns { .. }
            | Command::PromoteRollout { .. } => Impact::None,
            // The request names what is removed or replaced, which is the consent.
            Command::RemoveStack { .. }
            | Command::RemoveStackWithData { .. }
            | Command::RemoveService { .. }
            | Command::RemoveVolume { .. }
            | Command::DeleteVolume { .. }
            | Command::EraseVolume { .. }
            | Command::RemoveVolumeCopy { .. }
            | Command::SwitchVolume { .. }
            | Command::UseVolume { .. }
            | Command::AcceptPath { .. }
            | Command::AcceptVolumeData { .. }
            | Command::UseDirectories { .. }
            | Command::RemoveNode { .. }
            | Command::ReplaceNode { .. }
            | Command::RemoveFile { .. }
            | Command::ChangeAdoptions { .. }
            | Command::Standby { .. } => Impact::None,
            // They change no spec, start no stopped service, and remove no data.
            Command::InitCluster { .. }
            | Command::RotateToken { .. }
            | Command::SetTimeBack { .. }
            | Command::ActivateCluster
            | Command::AddController { .. }
            | Command::SetControllerAddress { .. }
            | Command::RemoveController { .. }
            | Command::SetControllerVotes { .. }
            | Command::RaiseLevel { .. }
            | Command::StoreAccess { .. }
            | Command::RemoveAccess { .. }
            | Command::RecordAudit { .. }
            | Command::SetAuditServer { .. }
            | Command::ConfirmAuditDelivery { .. }
            | Command::Notify { .. }
            | Command::RecordCertificate { .. }
            | Command::RevokeCertificate { .. }
            | Command::StartRotation { .. }
            | Command::FinishRotation { .. }
            | Command::ReportProgress { .. }
            | Command::FailRelease { .. }
            | Command::RecordImageNews { .. }
            | Command::SetImageLabels { .. }
            | Command::OpenConsoleSession { .. }
            | Command::CloseConsoleSession { .. }
            | Command::RenameContainer { .. }
            | Command::SetVault { .. }
            | Command::StoreFile { .. }
            | Command::LabelFile { .. }
            | Command::StoreProjectContents { .. }
            | Command::CreateVolume { .. }
            | Command::UndeleteVolume { .. }
            | Command::ReportDeletedVolumes { .. }
            | Command::DismissNotice { .. }
            | Command::ReportBuild { .. }
            | Command::ReportVolumeCopies { .. }
            | Command::MoveVolume { .. }
            | Command::EndVolumeMove { .. }
            | Command::MoveTask { .. }
            | Command::EndTaskMove { .. }
            | Command::RestartTaskOn { .. }
            | Command::RebalanceTask { .. }
            | Command::SetBalance { .. }
            | Command::HoldVolumes { .. }
            | Command::ReleaseVolumes { .. }
            | Command::UpdateCsiVolume { .. }
            | Command::ForgetCsiVolume { .. }
            | Command::RecordBackup { .. }
            | Command::RecordUnfinishedWork { .. }
            | Command::RecordRepositoryCheck { .. }
            | Command::RecordPathMeasurement { .. }
            | Command::SetClusterRepository { .. }
            | Command::RecordStateBackup { .. }
            | Command::CreateNetwork { .. }
            | Command::RemoveNetwork { .. }
            | Command::SetSubnetPool { .. }
            | Command::SetPrivateRanges { .. }
            | Command::ConnectTask { .. }
            | Command::DisconnectTask { .. }
            | Command::SetRegistry { .. }
            | Command::SetRegistryRoles { .. }
            | Command::RemoveRegistry { .. }
            | Command::LogIn { .. }
            | Command::LogOut { .. }
            | Command::StoreProxyRecord { .. }
            | Command::RemoveSiteCertificate { .. }
            | Command::ExtendNetwork { .. }
            | Command::RegisterNode { .. }
            | Command::RefuseNodeCopy { .. }
            | Command::ForgetNodeCopies { .. }
            | Command::SetAvailability { .. }
            | Command::DrainNode { .. }
            | Command::SetNodeLabels { .. }
            | Command::DescribeNode { .. }
            | Command::SetNodeStates { .. }
            | Command::ReportTasks { .. }
            | Command::ForgetVolumes { .. }
            | Command::ReportVolumes { .. }
            | Command::ReportConflicts { .. }
            | Command::ReportDirectories { .. }
            | Command::ReportFoundDirectories { .. }
            | Command::CreateTasks { .. }
            | Command::PlaceTasks { .. }
            | Command::PreemptTasks { .. }
            | Command::ExplainUnplaced { .. }
            | Command::SetDesired { .. }
            | Command::SetLost { .. }
            | Command::RemoveTasks { .. }
            | Command::OrphanTasks { .. }
            | Command::ExplainScaling { .. }
            | Command::CancelRuns { .. }
            | Command::SkipExecution { .. }
            | Command::EndExecution { .. }
            | Command::ForgetService { .. } => Impact::None,
        }
    }
}
