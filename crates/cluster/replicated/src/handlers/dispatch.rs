//! Finds the handler of each command.

use super::{
    access, audit, certificates, cluster, directories, files, found_directories,
    networks::{self, connections},
    nodes, proxy, registries, releases,
    rules::Handler,
    services::{self, containers, executions, run_queue, runs, single_services, stacks},
    tasks::{self, task_moves},
    volumes::{self, backups, csi, volume_data, volume_holds, volume_moves},
};
use crate::{command::Command, replay};

impl Command {
    /// Returns the rules and the effects of the command. All fields are listed, so that the compiler reports
    /// each new one: it may need a higher feature level or another right.
    pub(crate) fn find_handler(&self) -> Handler<'_> {
        match self {
            Command::InitCluster { id, ca_cert, ca_key, tokens } => {
                cluster::init(id, ca_cert, ca_key, tokens)
            }
            Command::RotateToken { role, secret, expires } => cluster::rotate_token(*role, secret, *expires),
            Command::AddController { name, address, level } => cluster::add_controller(name, address, *level),
            Command::SetControllerAddress { controller, name, address } => {
                cluster::set_controller_address(*controller, name, address)
            }
            Command::RemoveController { controller } => cluster::remove_controller(*controller),
            Command::SetControllerVotes { controller, votes } => {
                cluster::set_controller_votes(*controller, *votes)
            }
            Command::SetTimeBack { from, to } => super::time_reset::set_back(*from, *to),
            Command::ActivateCluster => cluster::activate(),
            Command::RaiseLevel { to } => cluster::raise_level(*to),
            Command::SetVault { id } => cluster::set_vault(id),

            Command::RegisterNode { description } => nodes::register(description),
            Command::RemoveNode { node, force } => nodes::remove(*node, *force),
            Command::ReplaceNode { node, by, volumes } => nodes::replace(*node, *by, *volumes),
            Command::SetAvailability { node, availability } => nodes::set_availability(*node, *availability),
            Command::RefuseNodeCopy { node, copy } => nodes::refuse_copy(*node, copy),
            Command::ForgetNodeCopies { node } => nodes::forget_copies(*node),
            Command::DrainNode { node } => nodes::drain(*node),
            Command::SetNodeLabels { node, set, remove } => nodes::set_labels(*node, set, remove),
            Command::DescribeNode { node, description } => nodes::describe(*node, description),
            Command::SetNodeStates { nodes } => nodes::set_states(nodes),

            Command::ApplyStack { spec, expected_version } => stacks::apply(spec, *expected_version),
            Command::Source { change } => super::sources::change(change),
            Command::RemoveStack { stack } => stacks::remove(stack, /* removes_data */ false),
            Command::RemoveStackWithData { stack } => stacks::remove(stack, /* removes_data */ true),
            Command::ApplyService { service, spec, expected_version } => {
                single_services::apply(service, spec, *expected_version)
            }
            Command::RemoveService { service, volumes } => services::remove(service, *volumes),
            Command::ScaleServices { replicas } => services::scale(replicas),
            Command::ScaleByLoad { service, version, replicas, reason } => {
                services::scaling::scale(*service, *version, *replicas, reason)
            }
            Command::ExplainScaling { service, obstacle, awake_reason } => {
                services::scaling::explain(*service, *obstacle, awake_reason)
            }
            Command::RestartService { service } => services::restarts::restart(service),
            Command::RestartServices { stack, services: names } => {
                services::restarts::restart_together(stack, names)
            }
            Command::SwitchServices { stack, services: names, switch } => {
                services::stops::switch(stack, names, *switch)
            }
            Command::RollBack { rollback } => releases::rollbacks::roll_back(rollback),
            Command::AdvancePoint { stack, point, news } => super::points::steps::advance(stack, point, news),
            Command::ReportProgress { stack, reports } => releases::record_progress(stack, reports),
            Command::FailRelease { service, version, message, pauses, lacks_earlier_version } => {
                releases::fail(*service, *version, message, *pauses, *lacks_earlier_version)
            }
            Command::UndoRollout { service, to } => replay::rollbacks::undo(service, *to),
            Command::PromoteRollout { service } => services::canaries::promote(service),
            Command::JudgeCanary { service, version, verdict, message, rollback } => {
                services::canaries::judge(*service, *version, *verdict, message, rollback.as_deref())
            }
            Command::SetRollout { service, to, state: next, message } => {
                services::set_rollout(*service, *to, *next, message)
            }
            Command::StartExecution { service, due } => executions::start_due(*service, *due),
            Command::QueueRun { service, values } => run_queue::queue(service, values),
            Command::CancelRuns { service, numbers } => run_queue::cancel(service, numbers),
            Command::StartWaitingRuns { service } => run_queue::start_waiting(*service),
            Command::SkipExecution { service, due, message } => executions::skip(*service, *due, message),
            Command::EndExecution { service, number, state: result, message } => {
                executions::end(*service, *number, *result, message)
            }
            Command::ForgetService { service } => services::delete(*service),
            Command::Run { name, spec, node } => runs::run(name, spec, *node),
            Command::RenameContainer { service, name } => containers::rename(*service, name),

            Command::RecordImageNews { service, version, news } => {
                services::image_updates::record(*service, *version, news)
            }
            Command::UpdateImage { service, version, image, companions } => {
                services::image_updates::update((*service, *version), companions, image)
            }
            Command::SetImageLabels { labels } => services::image_updates::set_labels(labels),

            Command::OpenConsoleSession { session, link } => {
                super::console_sessions::open(session, link.as_deref())
            }
            Command::CloseConsoleSession { hash } => super::console_sessions::close(hash),

            Command::ChangeAdoptions { change } => super::adoptions::change(change),

            Command::MoveTask { task, to } => task_moves::start(*task, *to),
            Command::EndTaskMove { task, number, complete } => task_moves::finish(*task, *number, *complete),
            Command::RestartTaskOn { task, node } => task_moves::restart_on(*task, *node),
            Command::RebalanceTask { step } => super::balance::start_move(*step),
            Command::SetBalance { settings } => super::balance::set(*settings),
            Command::ReportTasks { reports } => tasks::report(reports),
            Command::CreateTasks { tasks } => tasks::create(tasks),
            Command::PlaceTasks { placements } => tasks::place(placements),
            Command::PreemptTasks { preemptions } => tasks::preemption::preempt(preemptions),
            Command::ExplainUnplaced { reasons, waits } => tasks::explain(reasons, waits),
            Command::SetDesired { tasks } => tasks::set_desired(tasks),
            Command::SetLost { tasks } => tasks::set_lost(tasks),
            Command::RemoveTasks { tasks } => tasks::remove(tasks),
            Command::OrphanTasks { tasks } => tasks::orphan(tasks),

            Command::StoreFile { kind, name, labels, version, data, size, replace } => {
                files::store(*kind, name, labels, version, data, *size, *replace)
            }
            Command::LabelFile { kind, name, labels } => files::label(*kind, name, labels),
            Command::RemoveFile { kind, name } => files::remove(*kind, name),
            Command::StoreProjectContents { stack, contents } => super::projects::store(stack, contents),

            Command::CreateVolume { name, spec, node } => volumes::create(name, spec, *node),
            Command::RemoveVolume { name, force } => volumes::remove(name, *force),
            Command::ForgetVolumes { node, names } => volumes::confirm_deletion(*node, names),
            Command::DeleteVolume { name, force } => volumes::deleted::delete(name, *force),
            Command::UndeleteVolume { id, name } => volumes::deleted::undelete(*id, name),
            Command::EraseVolume { id } => volumes::deleted::erase(*id),
            Command::ReportDeletedVolumes { node, volumes: reported } => {
                volumes::deleted::report(*node, reported.as_deref())
            }
            Command::RemoveVolumeCopy { name, node } => volume_data::remove(name, *node),
            Command::UseVolume { name, node } => volume_data::set_node(name, *node),
            Command::AcceptPath { path, node } => super::data::accept_path(path, *node),
            Command::DismissNotice { id } => super::data::dismiss_notice(id),
            Command::ReportBuild { stack, failed_service, details } => {
                super::builds::report(stack, failed_service.as_deref(), details)
            }
            Command::ReportVolumeCopies { node, copies } => volumes::copies::report(*node, copies),
            Command::SwitchVolume { name, node } => volumes::copies::switch(name, *node),
            Command::ReportVolumes { node, held } => volume_data::report(*node, held.as_deref()),
            Command::MoveVolume { name, to } => volume_moves::start(name, *to),
            Command::EndVolumeMove { name, number, complete } => {
                volume_moves::finish(name, *number, *complete)
            }
            Command::HoldVolumes { names, number } => volume_holds::hold(names, *number),
            Command::ReleaseVolumes { number } => volume_holds::release(*number),
            Command::Standby { change } => volumes::standbys::change(change),
            Command::UpdateCsiVolume { name, csi } => csi::update(name, csi),
            Command::ForgetCsiVolume { name, identity } => csi::forget(name, identity),
            Command::RecordBackup { name, due, result, repository } => {
                backups::record(name, *due, result, repository)
            }
            Command::RecordUnfinishedWork { volumes } => backups::record_unfinished(volumes),
            Command::RecordPathMeasurement { stack, path, node, omission } => {
                super::volumes::stand_ins::record_measurement(stack, path, *node, omission)
            }
            Command::RecordRepositoryCheck { names, check } => backups::record_check(names, check),
            Command::SetClusterRepository { repository } => {
                super::cluster_repository::set(repository.as_ref())
            }
            Command::RecordStateBackup { due, result, node } => {
                super::cluster_repository::record_backup(*due, result, *node)
            }
            Command::AcceptVolumeData { name, node } => volume_data::accept(name, *node),

            Command::UseDirectories { service, slot, node } => directories::set_node(service, *slot, *node),
            Command::ReportConflicts { node, conflicts } => {
                volumes::project_directories::report_conflicts(*node, conflicts)
            }
            Command::ReportDirectories { node, reports } => directories::report(*node, reports),
            Command::ReportFoundDirectories { node, directories } => {
                found_directories::report(*node, directories)
            }

            Command::CreateNetwork { name, spec } => networks::create(name, spec),
            Command::RemoveNetwork { name } => networks::remove(name),
            Command::SetSubnetPool { pool } => networks::subnet_pool::set(*pool),
            Command::SetPrivateRanges { ranges } => networks::encryption::set_private_ranges(ranges),
            Command::ConnectTask { task, network, aliases, address } => {
                connections::connect(*task, network, aliases, *address)
            }
            Command::DisconnectTask { task, network } => connections::disconnect(*task, network),

            Command::SetRegistry { host, mirrors, plain_http, default, cache } => {
                registries::set(host, mirrors.as_ref(), *plain_http, *default, *cache)
            }
            Command::SetRegistryRoles { host, expected, roles } => {
                registries::set_roles(host, *expected, roles)
            }
            Command::RemoveRegistry { host } => registries::remove(host),
            Command::LogIn { host, login } => registries::log_in(host, login),
            Command::LogOut { host } => registries::log_out(host),

            Command::StoreAccess { name, value, expected_version } => {
                access::store(name, value, *expected_version)
            }
            Command::RemoveAccess { kind, name } => access::remove(*kind, name),

            Command::RecordAudit { entries } => audit::record(entries),
            Command::SetAuditServer { server } => audit::set_server(server.as_ref()),
            Command::ConfirmAuditDelivery { url, sequence } => audit::confirm_delivery(url, *sequence),
            Command::Notify { change } => super::notify::change(change),

            Command::RecordCertificate { role, id, address, authority } => {
                certificates::record(*role, id, address.as_deref(), authority.as_deref())
            }
            Command::RevokeCertificate { role, id } => certificates::revoke(*role, id),
            Command::StartRotation { authority, tokens } => certificates::start_rotation(authority, tokens),
            Command::FinishRotation { force } => certificates::finish_rotation(*force),

            Command::StoreProxyRecord { record } => proxy::store(record),
            Command::RemoveSiteCertificate { issuer, name } => proxy::remove_certificate(*issuer, name),
            Command::ExtendNetwork { name, nodes } => proxy::extend_network(name, nodes),
        }
    }
}
