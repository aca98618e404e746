//! Effects of events, the results of replicated commands, on the dispatcher: what it has to send to agents,
//! and which nodes it monitors. The outbox of a session marks what its agent has to be sent.

use std::sync::Arc;

use super::{
    DispatcherState, EndReason, JOIN_TIMEOUT, draining::DrainingTasks, endpoints::list_holdable_services,
    list_controller_addresses, networks::NetworkIndex, node_tasks::NodeTasks, start_order::WaitingTasks,
};
use wharf_model::{
    DeletionOrder, Mode, NodeState, PortMode, RestartPolicy, ServiceName, Task,
    ids::{NodeId, ServiceId, TaskId},
};
use wharf_replicated::{event::Event, state::State};

impl DispatcherState {
    /// Processes an applied event. The `match` has no wildcard, so that a new event does not compile until
    /// somebody has decided whether agents must learn of it.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn observe(&mut self, state: &State, event: &Event) {
        // The move of a task changes the assignments of both nodes.
        if let Some((task, [from, to])) = self.node_tasks.apply_move(event) {
            self.mark_task_changed(from, task);
            self.mark_task_changed(to, task);
        }
        if let Some((node, task)) = self.node_tasks.apply_event(event) {
            self.mark_task_changed(node, task);
        }
        self.observe_networks(state, event);
        self.observe_machine_addresses(state, event);
        self.observe_proxies(state, event);
        self.observe_floating_address(state, event);
        self.observe_image_volumes(state, event);
        self.observe_default_restarts(state, event);
        for (node, task) in self.waiting.apply_event(state, event) {
            self.mark_task_changed(node, task);
        }
        match event {
            Event::NodeRegistered { node } => {
                self.failure_detector.expect_first_session(node.id, JOIN_TIMEOUT.max(self.node_timeout()));
                self.set_node_count(self.node_count + 1);
                self.mark_reboot_plans_changed(state);
            }
            Event::NodeRemoved { node } => {
                self.failure_detector.remove(*node);
                self.duplicate_agents.remove(*node);
                self.returning_nodes.remove(*node);
                self.end_session(*node, EndReason::Removed);
                self.set_node_count(self.node_count.saturating_sub(1));
                self.mark_reboot_plans_changed(state);
            }
            Event::NodeCopiesSet { node, copies } if copies.is_empty() => {
                self.duplicate_agents.forget_refusal(*node);
            }
            // The node was declared down or unknown. If its agent still responds, it becomes ready again.
            Event::NodeStateChanged { node, state: to, .. } if *to != NodeState::Ready => {
                self.observe_node_state(*node, *to);
            }
            // Tasks are sent again after these two events, because the assignment contains the service's
            // name, and the source addresses that may reach its host ports.
            Event::ServiceRenamed { id, .. } => self.mark_tasks_changed(state, *id),
            Event::ServiceUpdated { id, rollout, .. }
                if may_change_allowed_sources(state, *id, rollout.is_some()) =>
            {
                self.mark_tasks_changed(state, *id);
            }
            Event::PointChanged { stack, .. } | Event::ReleaseBegan { stack, .. } => {
                for service in list_holdable_services(state, stack) {
                    self.mark_tasks_changed(state, service);
                }
            }
            // A label says what the isolated containers of a node may reach.
            Event::NodeLabelled { node, .. } if state.is_silent() => {
                self.update_outbox(*node, |outbox| outbox.all_networks = true);
                for task in Vec::from_iter(self.node_tasks.tasks_of(*node)) {
                    self.mark_task_changed(*node, task);
                }
            }
            // This ends the isolation of containers. Writers of shared storage wait for it on their nodes.
            Event::ClusterActivated => {
                self.update_all_outboxes(|outbox| outbox.all_networks = true);
                state.services().for_each(|service| self.mark_tasks_changed(state, service.id));
            }
            Event::VolumeRemoving { name } => {
                let homes = state.volume(name).into_iter().flat_map(|volume| volume.data.list_homes());
                for node in Vec::from_iter(homes) {
                    self.update_outbox(node, |outbox| outbox.volumes_to_delete = true);
                }
            }
            // After a restore of the cluster, `Session::take_messages` holds the assignment back until this
            // report. The assignment is in the outbox already, so only mark the session as having messages to
            // send.
            Event::VolumesReported { node, .. } => self.update_outbox(*node, |_| {}),
            Event::VolumeDeletionRequested { node, .. } => {
                self.update_outbox(*node, |outbox| outbox.volumes_to_delete = true);
            }
            Event::DeletedVolumeChanged { record, .. } if record.order != DeletionOrder::Keep => {
                for node in record.nodes.keys() {
                    self.update_outbox(*node, |outbox| outbox.volumes_to_delete = true);
                }
            }
            // The node may have waited with a return until the name is free.
            Event::VolumeDeletionConfirmed { name, node } if state.list_returns(name).next().is_some() => {
                self.update_outbox(*node, |outbox| outbox.volumes_to_delete = true);
            }
            // Agents repeat their findings when they learn that the state records them.
            Event::LevelRaised { .. } => {
                self.node_updates.retry_descriptions();
                for task in state.tasks().filter(|task| !task.is_final()) {
                    let Some(node) = task.node else { continue };
                    self.mark_task_changed(node, task.id);
                }
            }
            // The assignment has the acceptance. Only the tasks that it concerns are sent again.
            Event::DataAccepted { node, .. } => {
                for task in Vec::from_iter(self.node_tasks.tasks_of(*node)) {
                    self.mark_task_changed(*node, task);
                }
            }
            Event::RegistryRecorded { .. } | Event::RegistryRemoved { .. } => {
                self.update_all_outboxes(|outbox| outbox.registry_settings = true);
            }
            // The settings name the revoked registries.
            Event::HolderRecorded { holder } if holder.revoked.is_some() => {
                self.update_all_outboxes(|outbox| outbox.registry_settings = true);
            }
            Event::ControllerRecorded { .. } | Event::ControllerRemoved { .. } => {
                self.update_controllers(state);
            }
            // The observers above handle these events.
            Event::AccessStored { .. }
            | Event::ImageMountChanged { .. }
            | Event::AccessRemoved { .. }
            | Event::ProxyRecordStored { .. }
            | Event::SiteCertificateRemoved { .. }
            | Event::SourceRecorded { .. }
            | Event::SourceRemoved { .. }
            | Event::ServiceCreated { .. }
            | Event::ServiceUpdated { .. }
            | Event::ServiceRemoving { .. }
            | Event::ServiceRemoved { .. }
            | Event::RolloutChanged { .. }
            | Event::ServiceScaled { .. }
            | Event::ServiceSwitched { .. }
            | Event::NodeDescribed { .. }
            | Event::NodeStateChanged { .. }
            | Event::AvailabilityChanged { .. }
            | Event::NodeLabelled { .. }
            | Event::NetworkRecorded { .. }
            | Event::NodeSubnetAssigned { .. }
            | Event::NodeSubnetReleased { .. }
            | Event::NetworkJoined { .. }
            | Event::NetworkLeft { .. }
            | Event::NetworkRemoved { .. }
            | Event::TaskPlaced { .. }
            | Event::TaskMoving { .. }
            | Event::TaskMoved { .. }
            | Event::TaskDesired { .. }
            | Event::TaskLost { .. }
            | Event::TaskReported { .. }
            | Event::TaskEnded { .. }
            | Event::TaskConnected { .. }
            | Event::TaskDisconnected { .. }
            | Event::TaskRemoved { .. } => {}
            // These events cause no message by themselves.
            Event::ClusterInitialized { .. }
            | Event::TokenRotated { .. }
            | Event::TimeSetBack { .. }
            | Event::AuditRecorded { .. }
            | Event::AuditServerSet { .. }
            | Event::TargetRecorded { .. }
            | Event::TargetRemoved { .. }
            | Event::SilencesSet { .. }
            | Event::HolderRecorded { .. }
            | Event::RotationStarted { .. }
            | Event::RotationFinished
            | Event::DeploymentChanged { .. }
            | Event::StackUpdated { .. }
            | Event::StackRemoved { .. }
            | Event::ReleaseProgressed { .. }
            | Event::ReleaseEnded { .. }
            | Event::ReleaseAccepted { .. }
            | Event::RunSkipped { .. }
            | Event::TemplateCredited { .. }
            | Event::RollbackAccepted { .. }
            | Event::DefaultRollbackSet { .. }
            | Event::ImagePinSet { .. }
            | Event::ExecutionRecorded { .. }
            | Event::UnplacedExplained { .. }
            | Event::ScalingExplained { .. }
            | Event::ImageHistoryChanged { .. }
            | Event::ImageLabelsSet { .. }
            | Event::TaskRebalancing { .. }
            | Event::BalanceSet { .. }
            | Event::AdoptionRecorded { .. }
            | Event::AdoptionEnded { .. }
            | Event::ConsoleSessionOpened { .. }
            | Event::ConsoleSessionEnded { .. }
            | Event::NodeRenamed { .. }
            | Event::NodeCopiesSet { .. }
            | Event::FileStored { .. }
            | Event::FilePruned { .. }
            | Event::FileRemoved { .. }
            | Event::ProjectContentsStored { .. }
            | Event::ProjectApplied { .. }
            | Event::VaultSet { .. }
            | Event::SubnetPoolSet { .. }
            | Event::PrivateRangesSet { .. }
            | Event::PlainPeersAdded { .. }
            | Event::PlainPeersRemoved { .. }
            | Event::VolumeRecorded { .. }
            | Event::VolumePlaced { .. }
            | Event::VolumeReserved { .. }
            | Event::VolumeUsed { .. }
            | Event::VolumeMissing { .. }
            | Event::VolumeDeletedOnNode { .. }
            | Event::VolumeRemoved { .. }
            | Event::DeletedVolumeChanged { .. }
            | Event::VolumeUndeleted { .. }
            | Event::DeletionSupportChanged { .. }
            | Event::VolumeFound { .. }
            | Event::VolumeUnplaced { .. }
            | Event::VolumeDeletionConfirmed { .. }
            | Event::VolumeConflictsChanged { .. }
            | Event::VolumeMoving { .. }
            | Event::VolumeHeld { .. }
            | Event::VolumeCopiesReported { .. }
            | Event::StandbyChanged { .. }
            | Event::StandbyPromoted { .. }
            | Event::CsiVolumeChanged { .. }
            | Event::BackupRecorded { .. }
            | Event::UnfinishedWorkChanged { .. }
            | Event::RepositoryUsed { .. }
            | Event::RepositoryChecked { .. }
            | Event::AdminBackupsKept { .. }
            | Event::StandInCreated { .. }
            | Event::PathMeasured { .. }
            | Event::ImagePinHidden { .. }
            | Event::BackupsPaused { .. }
            | Event::DataObserved { .. }
            | Event::NoticeDismissed { .. }
            | Event::BuildReported { .. }
            | Event::DirectoryAssigned { .. }
            | Event::DirectoryReleased { .. }
            | Event::NetworkRemoving { .. }
            | Event::ClusterRepositorySet { .. }
            | Event::StateBackupRecorded { .. }
            | Event::TaskCreated { .. }
            | Event::TaskPending { .. }
            | Event::TaskPreempted { .. }
            | Event::CapacityClaimed { .. } => {}
        }
    }

    /// Marks the tasks whose image volumes an event may change.
    fn observe_image_volumes(&mut self, state: &State, event: &Event) {
        let mut tasks: Vec<&Arc<Task>> = Vec::new();
        if let Event::ImageMountChanged { mount: Some(mount), .. } = event {
            for service in state.list_namesakes(&mount.service) {
                tasks.extend(state.slot_tasks(service.id, mount.slot));
            }
        }
        // The number of replicas decides whether the data is kept. With 0, the earlier number still counts.
        if let Event::ServiceUpdated { id, spec, .. } = event
            && matches!(spec.mode, Mode::Replicated { replicas: 1.. })
        {
            tasks
                .extend(state.tasks_of(*id).filter(|task| task.status.has_image_volumes && task.is_wanted()));
        }
        for task in tasks {
            let Some(node) = task.node else { continue };
            self.mark_task_changed(node, task.id);
        }
    }

    /// Marks the tasks whose default restart policy may have another meaning now, because their service has
    /// gained or lost its second replica, or has a new dependent.
    fn observe_default_restarts(&mut self, state: &State, event: &Event) {
        let (Event::ServiceCreated { id, .. } | Event::ServiceUpdated { id, .. }) = event else { return };
        let Some(service) = state.service(*id) else { return };
        let names = service.spec.depends_on.keys().map(|name| ServiceName::new(&service.name.stack, name));
        for other in names.filter_map(|name| state.service_named(&name)).chain([service]) {
            let is_or_was_single = other.spec.mode == Mode::Replicated { replicas: 1 }
                || state.slots_of(other.id).nth(1).is_none();
            if is_or_was_single && other.spec.template.restart == RestartPolicy::without_key() {
                self.mark_tasks_changed(state, other.id);
            }
        }
    }

    fn mark_task_changed(&mut self, node: NodeId, task: TaskId) {
        self.update_outbox(node, |outbox| {
            outbox.changed_tasks.insert(task);
        });
    }

    /// Sends the tasks again if their node has become the only one, or is no longer.
    fn mark_reboot_plans_changed(&mut self, state: &State) {
        if self.node_count <= 2 {
            state.services().for_each(|service| self.mark_tasks_changed(state, service.id));
        }
    }

    pub(super) fn mark_tasks_changed(&mut self, state: &State, service: ServiceId) {
        for task in state.tasks_of(service) {
            let Some(node) = task.node else { continue };
            self.mark_task_changed(node, task.id);
        }
    }

    /// Rebuilds the dispatcher's view from `state` and sends full assignments, because events may have been
    /// missed.
    pub fn resync(&mut self, state: &State) {
        self.node_updates.retry_descriptions();
        self.machine_addresses = state.list_machine_addresses();
        self.resync_proxies();
        self.update_floating_parts(state);
        self.node_tasks = NodeTasks::from_state(state);
        self.waiting = WaitingTasks::from_state(state);
        let expected_nodes = self.networks.expected_nodes().clone();
        self.networks = NetworkIndex::from_state(state, expected_nodes);
        self.draining = DrainingTasks::from_state(state, &self.networks);
        let is_removed = |node: &NodeId| state.node(*node).is_none();
        let removed: Vec<NodeId> = self.sessions.keys().copied().filter(is_removed).collect();
        for node in removed {
            self.failure_detector.remove(node);
            self.end_session(node, EndReason::Removed);
        }
        self.set_node_count(state.nodes().count());
        let timeout = JOIN_TIMEOUT.max(self.node_timeout());
        for node in state.nodes().filter(|node| node.awaits_first_session()) {
            self.failure_detector.expect_first_session(node.id, timeout);
        }
        self.update_all_outboxes(|outbox| outbox.full_assignment = true);
        // A missed event may have made a connected node `down` or `unknown`. It becomes ready again.
        for node in self.sessions.keys() {
            self.node_updates.mark_responding(*node);
        }
        self.update_controllers(state);
    }

    /// Sends the controllers' addresses to all agents if they have changed.
    fn update_controllers(&mut self, state: &State) {
        let addresses = list_controller_addresses(state);
        if self.controllers != addresses {
            self.controllers = addresses;
            self.update_all_outboxes(|outbox| outbox.controller_addresses = true);
        }
    }
}

/// Returns whether an update of a service may change the source addresses that may reach its host ports.
fn may_change_allowed_sources(state: &State, id: ServiceId, has_new_template: bool) -> bool {
    let templates = || state.service(id).into_iter().flat_map(|service| service.templates.values());
    let mut ports = templates().flat_map(|template| &template.spec.container.ports);
    if !ports.any(|port| port.mode == PortMode::Host) {
        return false;
    }
    // An update that keeps the template may have removed rules, which the state no longer shows.
    // Any update may end the inheritance of a database's port.
    if !has_new_template
        || state.service(id).is_some_and(|service| !service.spec.list_unlimited_database_ports().is_empty())
    {
        return true;
    }
    // The old templates still have their rules. If no template has any, nothing has changed.
    templates().any(|template| !template.allowed_sources.is_empty())
}
