//! Fake control API with scripted responses. It records the requests.

use super::lists::{select_objects, send_updates};
use std::{
    collections::{BTreeMap, VecDeque},
    pin::Pin,
    sync::{Arc, Mutex},
};
use tokio::sync::{mpsc, watch};
use tokio_stream::{Stream, StreamExt, wrappers::ReceiverStream};
use tonic::{Request, Response, Status, Streaming};
use wharf_proto::v1::{
    self, ApplyServiceRequest, ApplyServiceResponse, ApplyStackRequest, BackupChunk, BackupRequest,
    ClientFrame, ConnectTaskRequest, CreateContainerRequest, CreateContainerResponse, CreateNetworkRequest,
    CreateVolumeRequest, DeclareNodesDownRequest, DisconnectTaskRequest, Ended, GetRequest, GetResponse,
    Interaction, Kind, LabelFileRequest, LogEntry, LogInRequest, LogOutRequest, LogsRequest,
    MoveVolumeProgress, MoveVolumeRequest, NodeImagesReply, NodeImagesRequest, Object, PlanStackRequest,
    PlanStackResponse, RemoveControllerRequest, RemoveFileRequest, RemoveNetworkRequest, RemoveNodeRequest,
    RemoveRegistryRequest, RemoveServiceRequest, RemoveStackRequest, RemoveVolumeRequest,
    RenameContainerRequest, ReplaceNodeRequest, RestartServiceRequest, RestartTasksRequest, RestoreRequest,
    RestoreResponse, RotateTokenRequest, ScaleServicesRequest, ServerFrame, SetAvailabilityRequest,
    SetControllerVotesRequest, SetNodeLabelsRequest, SetRegistryRequest, ShowTokenRequest, StoreFileRequest,
    TokenResponse, TransferLeadershipRequest, UndoRolloutRequest, Usage, UseVolumeRequest, VolumeJobProgress,
    VolumeJobRequest, WatchResponse, WriteResponse, client_frame, control_api_server::ControlApi,
    interaction::What, object, server_frame,
};

/// All objects of a cluster.
pub(crate) type Objects = Vec<Object>;

/// Change of the cluster's objects after the next write.
type OnWrite = Box<dyn Fn(&watch::Sender<Objects>) + Send>;

/// Samples of a task's resource usage.
pub(crate) type Usages = Pin<Box<dyn Stream<Item = Usage> + Send>>;

/// Responses and recorded requests of a test cluster. All its controllers share them.
pub(crate) struct Script {
    /// Current objects of the cluster, which lists and watches return.
    pub(crate) objects: watch::Sender<Objects>,
    /// Response to every request for a plan.
    pub(crate) plan: Mutex<PlanStackResponse>,
    /// Errors for the next writes.
    pub(crate) write_errors: Mutex<VecDeque<Status>>,
    /// Kind and request id of every received write. The restart of a container has its name instead of an id.
    pub(crate) writes: Mutex<Vec<(&'static str, Vec<u8>)>>,
    /// Received requests to apply a stack.
    pub(crate) applied: Mutex<Vec<ApplyStackRequest>>,
    /// Kinds of the received requests for lists, without stale ones, which run in the background.
    pub(crate) listed_kinds: Mutex<Vec<Kind>>,
    /// Received requests for logs.
    pub(crate) log_requests: Mutex<Vec<LogsRequest>>,
    /// Change of the objects after the next successful write.
    pub(crate) on_write: Mutex<Option<OnWrite>>,
    /// Objects that replace the current ones once a watch has listed the tasks, so that its client sees both
    /// states.
    pub(crate) after_task_list: Mutex<Option<Objects>>,
    /// While this is set, writes are received but get no response.
    pub(crate) withholds_responses: watch::Sender<bool>,
    /// Lines of each log stream. The last stream ends normally, and the previous ones break.
    pub(crate) logs: Mutex<VecDeque<Vec<LogEntry>>>,
    /// Logs of single targets, which have precedence over `logs`.
    pub(crate) logs_of: Mutex<BTreeMap<String, Vec<LogEntry>>>,
    /// Resource usage by task.
    pub(crate) usages: Mutex<BTreeMap<String, Usages>>,
    /// Chunks or errors that a backup sends.
    pub(crate) backup: Mutex<Vec<Result<Vec<u8>, Status>>>,
    /// Answers about a paced drain, of which the last one is repeated. Without any, the cluster cannot pace a
    /// drain.
    pub(crate) drain: Mutex<VecDeque<Result<v1::DrainProgress, Status>>>,
    /// Outages in the plan of a drain at once. Without any, the cluster cannot plan a drain.
    pub(crate) outages_at_once: Mutex<Vec<v1::PlannedOutage>>,
}

impl Script {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Script {
            objects: watch::Sender::default(),
            plan: Mutex::default(),
            write_errors: Mutex::default(),
            writes: Mutex::default(),
            applied: Mutex::default(),
            listed_kinds: Mutex::default(),
            log_requests: Mutex::default(),
            on_write: Mutex::default(),
            after_task_list: Mutex::default(),
            withholds_responses: watch::Sender::default(),
            logs: Mutex::default(),
            logs_of: Mutex::default(),
            usages: Mutex::default(),
            backup: Mutex::default(),
            drain: Mutex::default(),
            outages_at_once: Mutex::default(),
        })
    }

    /// Makes the next write fail with this status.
    pub(crate) fn reject_next_write(&self, status: Status) {
        self.write_errors.lock().unwrap().push_back(status);
    }

    /// Replaces the objects of the cluster. Watches report the differences.
    pub(crate) fn set_objects(&self, objects: Objects) {
        self.objects.send_replace(objects);
    }

    /// Changes the objects after the next successful write.
    pub(crate) fn on_next_write(&self, change: impl Fn(&watch::Sender<Objects>) + Send + 'static) {
        *self.on_write.lock().unwrap() = Some(Box::new(change));
    }

    pub(crate) fn writes(&self) -> Vec<(&'static str, Vec<u8>)> {
        self.writes.lock().unwrap().clone()
    }

    /// Returns the next error that a test has set for a write.
    fn take_write_error(&self) -> Result<(), Status> {
        self.write_errors.lock().unwrap().pop_front().map_or(Ok(()), Err)
    }

    /// Records a write, and answers it as the test has defined. `kind` is the name of the write in
    /// `Script::writes`.
    async fn write(&self, kind: &'static str, id: &[u8]) -> Reply<WriteResponse> {
        self.writes.lock().unwrap().push((kind, id.to_vec()));
        let mut withholds_responses = self.withholds_responses.subscribe();
        withholds_responses
            .wait_for(|withholds_responses| !withholds_responses)
            .await
            .map_err(|_| Status::internal("the test has ended"))?;
        self.take_write_error()?;
        if let Some(change) = self.on_write.lock().unwrap().take() {
            change(&self.objects);
        }
        Ok(Response::new(WriteResponse { index: 7, version: 1, ..WriteResponse::default() }))
    }
}

type Reply<T> = Result<Response<T>, Status>;
type ReplyStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

pub(crate) struct FakeControl(pub(crate) Arc<Script>);

#[tonic::async_trait]
impl ControlApi for FakeControl {
    type WatchStream = ReplyStream<WatchResponse>;
    type LogsStream = ReplyStream<LogEntry>;
    type InteractStream = ReplyStream<ServerFrame>;
    type NodeImagesStream = ReplyStream<NodeImagesReply>;
    type BackupStream = ReplyStream<BackupChunk>;
    type MoveVolumeStream = ReplyStream<MoveVolumeProgress>;
    type MoveTaskStream = ReplyStream<MoveVolumeProgress>;
    type RunVolumeJobStream = ReplyStream<VolumeJobProgress>;
    type RunBackupJobStream = ReplyStream<VolumeJobProgress>;

    async fn plan_stack(&self, _: Request<PlanStackRequest>) -> Reply<PlanStackResponse> {
        let mut plan = self.0.plan.lock().unwrap().clone();
        plan.amendments.get_or_insert_default();
        Ok(Response::new(plan))
    }

    async fn apply_stack(&self, request: Request<ApplyStackRequest>) -> Reply<WriteResponse> {
        let request = request.into_inner();
        self.0.applied.lock().unwrap().push(request.clone());
        self.0.write("apply", &request.request_id).await
    }

    async fn remove_stack(&self, request: Request<RemoveStackRequest>) -> Reply<WriteResponse> {
        self.0.write("remove stack", &request.into_inner().request_id).await
    }

    async fn remove_service(&self, request: Request<RemoveServiceRequest>) -> Reply<WriteResponse> {
        self.0.write("remove service", &request.into_inner().request_id).await
    }

    async fn scale_services(&self, request: Request<ScaleServicesRequest>) -> Reply<WriteResponse> {
        self.0.write("scale", &request.into_inner().request_id).await
    }

    async fn restart_service(&self, request: Request<RestartServiceRequest>) -> Reply<WriteResponse> {
        self.0.write("restart", &request.into_inner().request_id).await
    }

    async fn restart_services(&self, request: Request<v1::RestartServicesRequest>) -> Reply<WriteResponse> {
        self.0.write("restart several", &request.into_inner().request_id).await
    }

    async fn switch_services(
        &self,
        request: Request<wharf_proto::v1::SwitchServicesRequest>,
    ) -> Reply<WriteResponse> {
        self.0.write("switch", &request.into_inner().request_id).await
    }

    async fn promote_rollout(
        &self,
        request: Request<wharf_proto::v1::PromoteRolloutRequest>,
    ) -> Reply<WriteResponse> {
        self.0.write("promote", &request.into_inner().request_id).await
    }

    async fn start_run(&self, request: Request<v1::StartRunRequest>) -> Reply<WriteResponse> {
        self.0.write("start run", &request.into_inner().request_id).await
    }

    async fn cancel_runs(&self, request: Request<v1::CancelRunsRequest>) -> Reply<WriteResponse> {
        self.0.write("cancel runs", &request.into_inner().request_id).await
    }

    async fn plan_undo(&self, _: Request<v1::PlanUndoRequest>) -> Reply<v1::UndoPlan> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn undo_rollout(&self, request: Request<UndoRolloutRequest>) -> Reply<WriteResponse> {
        self.0.write("undo", &request.into_inner().request_id).await
    }

    async fn restart_tasks(&self, request: Request<RestartTasksRequest>) -> Reply<WriteResponse> {
        self.0.write("restart tasks", &request.into_inner().request_id).await
    }

    async fn store_file(&self, request: Request<StoreFileRequest>) -> Reply<WriteResponse> {
        self.0.write("file", &request.into_inner().request_id).await
    }

    async fn remove_file(&self, request: Request<RemoveFileRequest>) -> Reply<WriteResponse> {
        self.0.write("remove file", &request.into_inner().request_id).await
    }

    async fn create_volume(&self, request: Request<CreateVolumeRequest>) -> Reply<WriteResponse> {
        self.0.write("volume", &request.into_inner().request_id).await
    }

    async fn remove_volume(&self, request: Request<RemoveVolumeRequest>) -> Reply<WriteResponse> {
        self.0.write("remove volume", &request.into_inner().request_id).await
    }

    async fn list_deleted_volumes(
        &self,
        _: Request<wharf_proto::v1::ListDeletedVolumesRequest>,
    ) -> Reply<wharf_proto::v1::DeletedVolumes> {
        Ok(Response::new(v1::DeletedVolumes::default()))
    }

    async fn undelete_volume(
        &self,
        _: Request<wharf_proto::v1::UndeleteVolumeRequest>,
    ) -> Reply<WriteResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn erase_volume(&self, _: Request<wharf_proto::v1::EraseVolumeRequest>) -> Reply<WriteResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn use_volume(&self, request: Request<UseVolumeRequest>) -> Reply<WriteResponse> {
        self.0.write("use volume", &request.into_inner().request_id).await
    }

    async fn report_build(&self, _: Request<wharf_proto::v1::ReportBuildRequest>) -> Reply<WriteResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn get_cluster_repository(
        &self,
        _: Request<wharf_proto::v1::GetClusterRepositoryRequest>,
    ) -> Reply<wharf_proto::v1::ClusterRepository> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn dismiss_notice(
        &self,
        request: Request<wharf_proto::v1::DismissNoticeRequest>,
    ) -> Reply<WriteResponse> {
        self.0.write("dismiss notice", &request.into_inner().request_id).await
    }

    async fn move_volume(&self, _: Request<MoveVolumeRequest>) -> Reply<Self::MoveVolumeStream> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn move_task(&self, _: Request<wharf_proto::v1::MoveTaskRequest>) -> Reply<Self::MoveTaskStream> {
        Err(Status::failed_precondition("task shop/web.1 cannot move with its memory: it has a terminal"))
    }

    async fn run_backup_job(
        &self,
        _: Request<wharf_proto::v1::BackupJobRequest>,
    ) -> Reply<Self::RunBackupJobStream> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn run_volume_job(&self, _: Request<VolumeJobRequest>) -> Reply<Self::RunVolumeJobStream> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn create_network(&self, request: Request<CreateNetworkRequest>) -> Reply<WriteResponse> {
        self.0.write("network", &request.into_inner().request_id).await
    }

    async fn remove_network(&self, request: Request<RemoveNetworkRequest>) -> Reply<WriteResponse> {
        self.0.write("remove network", &request.into_inner().request_id).await
    }

    async fn connect_task(&self, request: Request<ConnectTaskRequest>) -> Reply<WriteResponse> {
        let request = request.into_inner();
        let aliases = if request.aliases.is_empty() { "connect" } else { "connect with aliases" };
        self.0.write(aliases, &request.request_id).await
    }

    async fn disconnect_task(&self, request: Request<DisconnectTaskRequest>) -> Reply<WriteResponse> {
        self.0.write("disconnect", &request.into_inner().request_id).await
    }

    async fn set_registry(&self, request: Request<SetRegistryRequest>) -> Reply<WriteResponse> {
        self.0.write("registry", &request.into_inner().request_id).await
    }

    async fn remove_registry(&self, request: Request<RemoveRegistryRequest>) -> Reply<WriteResponse> {
        self.0.write("remove registry", &request.into_inner().request_id).await
    }

    async fn log_in(&self, request: Request<LogInRequest>) -> Reply<WriteResponse> {
        self.0.write("log in", &request.into_inner().request_id).await
    }

    async fn log_out(&self, request: Request<LogOutRequest>) -> Reply<WriteResponse> {
        self.0.write("log out", &request.into_inner().request_id).await
    }

    async fn plan_removal(&self, request: Request<v1::PlanRemovalRequest>) -> Reply<v1::RemovalPlan> {
        if let Some(v1::plan_removal_request::Target::Node(removal)) = request.into_inner().target
            && removal.node == "unplannable"
        {
            return Err(Status::internal("the planning has failed"));
        }
        Ok(Response::new(v1::RemovalPlan::default()))
    }

    async fn plan_drain(&self, request: Request<v1::PlanDrainRequest>) -> Reply<v1::PlanDrainResponse> {
        let at_once = self.0.outages_at_once.lock().unwrap().clone();
        if at_once.is_empty() {
            return Err(Status::unimplemented("not supported by the fake controller"));
        }
        let outages = if request.into_inner().is_paced { Vec::new() } else { at_once };
        Ok(Response::new(v1::PlanDrainResponse { outages, ..v1::PlanDrainResponse::default() }))
    }

    async fn plan_node_loss(&self, _: Request<v1::PlanNodeLossRequest>) -> Reply<v1::NodeLossPlan> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn plan_rebalance(&self, _: Request<v1::PlanRebalanceRequest>) -> Reply<v1::RebalancePlan> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn rebalance(&self, _: Request<v1::RebalanceRequest>) -> Reply<v1::RebalanceResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn activate_cluster(&self, _: Request<v1::ActivateClusterRequest>) -> Reply<v1::WriteResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn reset_time(&self, _: Request<v1::ResetTimeRequest>) -> Reply<v1::ResetTimeResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn set_subnet_pool(&self, _: Request<v1::SetSubnetPoolRequest>) -> Reply<v1::SubnetPool> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn set_balance(&self, _: Request<v1::SetBalanceRequest>) -> Reply<v1::BalanceSettings> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn set_availability(&self, request: Request<SetAvailabilityRequest>) -> Reply<WriteResponse> {
        let request = request.into_inner();
        let is_paced = request.is_paced && !self.0.drain.lock().unwrap().is_empty();
        let response =
            self.0.write(if is_paced { "paced drain" } else { "availability" }, &request.request_id).await?;
        Ok(Response::new(WriteResponse { is_paced, ..response.into_inner() }))
    }

    async fn get_drain(&self, _: Request<v1::GetDrainRequest>) -> Reply<v1::DrainProgress> {
        let mut answers = self.0.drain.lock().unwrap();
        let answer = if answers.len() > 1 { answers.pop_front() } else { answers.front().cloned() };
        answer
            .unwrap_or_else(|| Err(Status::unimplemented("not supported by the fake controller")))
            .map(Response::new)
    }

    async fn set_node_labels(&self, request: Request<SetNodeLabelsRequest>) -> Reply<WriteResponse> {
        self.0.write("labels", &request.into_inner().request_id).await
    }

    async fn remove_node(&self, request: Request<RemoveNodeRequest>) -> Reply<WriteResponse> {
        self.0.write("remove node", &request.into_inner().request_id).await
    }

    async fn replace_node(&self, request: Request<ReplaceNodeRequest>) -> Reply<WriteResponse> {
        self.0.write("replace node", &request.into_inner().request_id).await
    }

    async fn forget_node_copies(
        &self,
        request: Request<v1::ForgetNodeCopiesRequest>,
    ) -> Reply<WriteResponse> {
        self.0.write("forget node copies", &request.into_inner().request_id).await
    }

    async fn declare_nodes_down(&self, request: Request<DeclareNodesDownRequest>) -> Reply<WriteResponse> {
        self.0.write("declare nodes down", &request.into_inner().request_id).await
    }

    async fn remove_controller(&self, request: Request<RemoveControllerRequest>) -> Reply<WriteResponse> {
        self.0.write("remove controller", &request.into_inner().request_id).await
    }

    async fn set_controller_votes(
        &self,
        request: Request<SetControllerVotesRequest>,
    ) -> Reply<WriteResponse> {
        let request = request.into_inner();
        let kind = if request.votes { "promote" } else { "demote" };
        self.0.write(kind, &request.request_id).await
    }

    async fn transfer_leadership(&self, request: Request<TransferLeadershipRequest>) -> Reply<WriteResponse> {
        self.0.write("transfer", &request.into_inner().request_id).await
    }

    async fn show_token(&self, request: Request<ShowTokenRequest>) -> Reply<TokenResponse> {
        let token = format!("wharf-{}-secret", request.into_inner().role);
        Ok(Response::new(TokenResponse { token, expires: None }))
    }

    async fn rotate_token(&self, _: Request<RotateTokenRequest>) -> Reply<TokenResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn get(&self, request: Request<GetRequest>) -> Reply<GetResponse> {
        let request = request.into_inner();
        if !request.stale {
            self.0.listed_kinds.lock().unwrap().push(request.kind());
        }
        let is_being_removed = |object: &Object| {
            let Some(object::Object::Service(found)) = &object.object else { return false };
            found.removing && found.name == request.service
        };
        if self.0.objects.borrow().iter().any(is_being_removed) {
            return Err(wharf_proto::missing_error("service", &request.service));
        }
        let found = select_objects(&self.0.objects.borrow(), &request);
        if found.is_empty() && !request.names.is_empty() {
            let kind = format!("{:?}", request.kind()).to_lowercase();
            return Err(wharf_proto::missing_error(kind, &request.names[0]));
        }
        Ok(Response::new(GetResponse { objects: found.into_values().collect(), index: 1 }))
    }

    async fn watch(&self, request: Request<GetRequest>) -> Reply<Self::WatchStream> {
        let (client, stream) = mpsc::channel(16);
        tokio::spawn(send_updates(self.0.clone(), request.into_inner(), client));
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }

    async fn interact(&self, request: Request<Streaming<ClientFrame>>) -> Reply<Self::InteractStream> {
        let first = request.into_inner().message().await?.and_then(|frame| frame.frame);
        let Some(client_frame::Frame::Begin(Interaction { target, what: Some(what) })) = first else {
            return Err(Status::invalid_argument("the first frame must contain an interaction"));
        };
        match what {
            What::Stats(_) => {}
            What::Stop(stop) if stop.restart => {
                self.0.writes.lock().unwrap().push(("restart container", target.into_bytes()));
                let ended = server_frame::Frame::Ended(Ended::default()).into();
                return Ok(Response::new(Box::pin(tokio_stream::once(Ok(ended)))));
            }
            _ => return Err(Status::unimplemented("not supported by the fake controller")),
        }
        let Some(usages) = self.0.usages.lock().unwrap().remove(&target) else {
            return Err(wharf_proto::missing_error("task", target));
        };
        let frames = usages.map(|usage| Ok(server_frame::Frame::Usage(usage).into()));
        // The session continues until the client closes it.
        Ok(Response::new(Box::pin(frames.chain(tokio_stream::pending()))))
    }

    async fn node_images(&self, _: Request<NodeImagesRequest>) -> Reply<Self::NodeImagesStream> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn logs(&self, request: Request<LogsRequest>) -> Reply<Self::LogsStream> {
        let request = request.into_inner();
        let logs_of_target = self.0.logs_of.lock().unwrap().get(&request.target).cloned();
        self.0.log_requests.lock().unwrap().push(request);
        if let Some(entries) = logs_of_target {
            return Ok(Response::new(Box::pin(tokio_stream::iter(entries.into_iter().map(Ok)))));
        }
        // All streams but the last one break, as if their controller stopped.
        let mut streams = self.0.logs.lock().unwrap();
        let mut entries: Vec<_> = streams.pop_front().unwrap_or_default().into_iter().map(Ok).collect();
        if !streams.is_empty() {
            entries.push(Err(Status::unavailable("this controller is stopping")));
        }
        Ok(Response::new(Box::pin(tokio_stream::iter(entries))))
    }

    async fn backup(&self, _: Request<BackupRequest>) -> Reply<Self::BackupStream> {
        let chunks = self.0.backup.lock().unwrap().clone();
        let chunks: Vec<_> =
            chunks.into_iter().map(|chunk| chunk.map(|data| BackupChunk { data: data.into() })).collect();
        Ok(Response::new(Box::pin(tokio_stream::iter(chunks))))
    }

    /// Only records the request, and rejects it.
    async fn restore(&self, _: Request<Streaming<RestoreRequest>>) -> Reply<RestoreResponse> {
        self.0.writes.lock().unwrap().push(("restore", Vec::new()));
        self.0.take_write_error()?;
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn create_container(&self, _: Request<CreateContainerRequest>) -> Reply<CreateContainerResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn rename_container(&self, _: Request<RenameContainerRequest>) -> Reply<WriteResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn apply_service(&self, _: Request<ApplyServiceRequest>) -> Reply<ApplyServiceResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn get_recipient(&self, _: Request<v1::GetRecipientRequest>) -> Reply<v1::GetRecipientResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn unlock_file(&self, _: Request<v1::UnlockFileRequest>) -> Reply<v1::UnlockFileResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn list_new_images(&self, _: Request<v1::ListNewImagesRequest>) -> Reply<v1::NewImages> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn set_image_updates(
        &self,
        _: Request<v1::SetImageUpdatesRequest>,
    ) -> Reply<v1::ImageUpdateSettings> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn label_file(&self, _: Request<LabelFileRequest>) -> Reply<WriteResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn list_access(&self, _: Request<v1::ListAccessRequest>) -> Reply<v1::ListAccessResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn store_access(&self, _: Request<v1::StoreAccessRequest>) -> Reply<WriteResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn remove_access(&self, _: Request<v1::RemoveAccessRequest>) -> Reply<WriteResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn get_rights(&self, _: Request<v1::GetRightsRequest>) -> Reply<v1::GetRightsResponse> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }
}
