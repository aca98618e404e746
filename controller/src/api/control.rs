//! gRPC service for clients: `wharf`, and the endpoint of Docker's API. Requests by topic:
//!
//! * `get`, `watch`: objects of any kind, such as nodes, and their changes; `selection`: which ones a client
//!   gets
//! * `stacks`: changes of stacks and their services; `plan`: preview of a changed stack; `stack_spec`:
//!   checks of a container's spec; `undo`: the return to an earlier release
//! * `compose`: stacks that a request gives as a Compose file
//! * `single_services`, `containers`, `restart`: one service, standalone container or task
//! * `storage`, `networks`, `registries`: secrets, configs, volumes, networks and registries
//! * `sops_keys`: the keys of stacks for files that SOPS has encrypted
//! * `interact`, `logs`, `node_images`: streams between a client and agents; `task_start` waits for tasks
//!   that are about to start
//! * `job_runs`: runs of jobs with parameters
//! * `nodes`: changes of nodes; `node_down`: nodes that are lost; `drain_plan`: preview of a drain;
//!   `drain_progress`: how far it has come
//! * `removals`: what the removal of a node, a stack or volumes would lose, and the removal of nodes
//! * `members`: controllers; `time_reset`: the cluster's time; `tokens`: join tokens
//! * `access`: accounts, groups, permits and quotas; `visibility`: what a client may read;
//!   `run_owner`: the stack of its containers
//! * `node_api`: the requests that agents may send for the users of their nodes
//! * `service_or_task`: finds what a user names in a request
//!
//! Calls that belong to a feature, such as backups or rebalancing, are passed to its module.

mod access;
mod activation;
mod compose;
mod containers;
mod deleted_volumes;
mod drain_plan;
mod drain_progress;
mod get;
mod interact;
mod job_runs;
mod logs;
mod members;
mod networks;
mod node_api;
mod node_down;
mod node_images;
mod nodes;
mod plan;
mod registries;
mod registry_refill;
mod removals;
mod restart;
mod returns;
mod run_owner;
mod selection;
mod service_or_task;
mod single_services;
mod sops_keys;
mod stack_spec;
mod stacks;
mod storage;
mod task_start;
mod time_reset;
mod tokens;
mod undo;
mod visibility;
mod watch;

pub use node_api::NodeService;

use std::sync::Arc;

use tonic::{Request, Response, Status, Streaming};

use crate::{
    access::{Call, ResponseStream, audit},
    core::Core,
    features::{
        disaster::api as backup,
        image_updates::{outdated, settings as image_settings},
        rebalance::api as balance,
        volume_jobs::{api as volume_jobs, state_api as backup_jobs},
    },
};
use containers::Creator;
use wharf_proto::convert::{check_network_name, check_volume_name, parse_join_role};
use wharf_proto::v1::{
    self, ApplyServiceResponse, BackupChunk, BackupRequest, ClientFrame, CreateContainerRequest,
    CreateContainerResponse, CreateNetworkRequest, CreateVolumeRequest, GetRequest, GetResponse,
    GetRightsRequest, GetRightsResponse, ListAccessRequest, ListAccessResponse, LogEntry, MoveTaskRequest,
    MoveVolumeProgress, NodeImagesReply, NodeImagesRequest, PlanDrainRequest, PlanDrainResponse,
    PlanStackResponse, RestoreRequest, RestoreResponse, RotateTokenRequest, ServerFrame, ShowTokenRequest,
    TokenResponse, VolumeJobProgress, WatchResponse, WriteResponse,
    control_api_server::{ControlApi, ControlApiServer},
};

/// Handles requests of clients.
pub struct ControlService {
    core: Arc<Core>,
}

impl ControlService {
    /// Creates the gRPC service of this controller.
    #[must_use]
    pub fn server(core: Arc<Core>) -> ControlApiServer<Self> {
        ControlApiServer::new(ControlService { core })
    }

    /// Returns the context of a request: this controller, and the client with its rights.
    fn begin<T>(&self, request: &Request<T>) -> Result<Call, Status> {
        Call::from_request(&self.core, request)
    }
}

type ApiResult<T> = Result<Response<T>, Status>;

/// Implements `ControlApi` for [`ControlService`].
///
/// The first block is a table of the calls that only pass their request on. The line
/// `name(Request) -> Response = module::function;` becomes a method `name` that calls
/// `module::function(&call, request)`. The items after the table are copied into the `impl` unchanged.
macro_rules! implement_calls {
    ({ $($name:ident($request:ident) -> $response:ty = $module:ident::$function:ident;)* } $($other:tt)*) => {
        #[tonic::async_trait]
        impl ControlApi for ControlService {
            $(async fn $name(&self, request: Request<v1::$request>) -> ApiResult<$response> {
                $module::$function(&self.begin(&request)?, request.into_inner()).await.map(Response::new)
            })*
            $($other)*
        }
    };
}

implement_calls! {
    {
        plan_stack(PlanStackRequest) -> PlanStackResponse = plan::plan_stack;
        apply_stack(ApplyStackRequest) -> WriteResponse = compose::apply_stack;
        report_build(ReportBuildRequest) -> WriteResponse = stacks::report_build;
        remove_stack(RemoveStackRequest) -> WriteResponse = stacks::remove_stack;
        remove_service(RemoveServiceRequest) -> WriteResponse = stacks::remove_service;
        scale_services(ScaleServicesRequest) -> WriteResponse = stacks::scale_services;
        switch_services(SwitchServicesRequest) -> WriteResponse = stacks::switch_services;
        restart_service(RestartServiceRequest) -> WriteResponse = stacks::restart_service;
        restart_services(RestartServicesRequest) -> WriteResponse = stacks::restart_services;
        promote_rollout(PromoteRolloutRequest) -> WriteResponse = stacks::promote_rollout;
        plan_undo(PlanUndoRequest) -> v1::UndoPlan = undo::plan_undo;
        undo_rollout(UndoRolloutRequest) -> WriteResponse = undo::undo_rollout;
        restart_tasks(RestartTasksRequest) -> WriteResponse = restart::restart_tasks;
        start_run(StartRunRequest) -> WriteResponse = job_runs::start_run;
        cancel_runs(CancelRunsRequest) -> WriteResponse = job_runs::cancel_runs;
        store_file(StoreFileRequest) -> WriteResponse = storage::store_file;
        remove_file(RemoveFileRequest) -> WriteResponse = storage::remove_file;
        get_recipient(GetRecipientRequest) -> v1::GetRecipientResponse = sops_keys::get_recipient;
        unlock_file(UnlockFileRequest) -> v1::UnlockFileResponse = sops_keys::unlock_file;
        remove_volume(RemoveVolumeRequest) -> WriteResponse = storage::remove_volume;
        list_deleted_volumes(ListDeletedVolumesRequest) -> v1::DeletedVolumes = deleted_volumes::list;
        undelete_volume(UndeleteVolumeRequest) -> WriteResponse = deleted_volumes::undelete;
        erase_volume(EraseVolumeRequest) -> WriteResponse = deleted_volumes::erase;
        use_volume(UseVolumeRequest) -> WriteResponse = storage::use_volume;
        dismiss_notice(DismissNoticeRequest) -> WriteResponse = storage::dismiss_notice;
        move_volume(MoveVolumeRequest) -> Self::MoveVolumeStream = volume_jobs::move_volume;
        run_volume_job(VolumeJobRequest) -> Self::RunVolumeJobStream = volume_jobs::start_job;
        run_backup_job(BackupJobRequest) -> Self::RunBackupJobStream = backup_jobs::start_job;
        get_cluster_repository(GetClusterRepositoryRequest) -> v1::ClusterRepository = backup_jobs::read_repository;
        remove_network(RemoveNetworkRequest) -> WriteResponse = networks::remove;
        set_subnet_pool(SetSubnetPoolRequest) -> v1::SubnetPool = networks::set_pool;
        connect_task(ConnectTaskRequest) -> WriteResponse = networks::connect;
        disconnect_task(DisconnectTaskRequest) -> WriteResponse = networks::disconnect;
        set_registry(SetRegistryRequest) -> WriteResponse = registries::set;
        remove_registry(RemoveRegistryRequest) -> WriteResponse = registries::remove;
        log_in(LogInRequest) -> WriteResponse = registries::log_in;
        log_out(LogOutRequest) -> WriteResponse = registries::log_out;
        list_new_images(ListNewImagesRequest) -> v1::NewImages = outdated::list;
        set_image_updates(SetImageUpdatesRequest) -> v1::ImageUpdateSettings = image_settings::set;
        set_availability(SetAvailabilityRequest) -> WriteResponse = nodes::set_availability;
        plan_node_loss(PlanNodeLossRequest) -> v1::NodeLossPlan = plan::plan_node_loss;
        plan_rebalance(PlanRebalanceRequest) -> v1::RebalancePlan = balance::plan;
        rebalance(RebalanceRequest) -> v1::RebalanceResponse = balance::continue_plan;
        set_balance(SetBalanceRequest) -> v1::BalanceSettings = balance::set;
        set_node_labels(SetNodeLabelsRequest) -> WriteResponse = nodes::set_node_labels;
        remove_node(RemoveNodeRequest) -> WriteResponse = removals::remove_node;
        plan_removal(PlanRemovalRequest) -> v1::RemovalPlan = removals::plan_removal;
        replace_node(ReplaceNodeRequest) -> WriteResponse = nodes::replace_node;
        forget_node_copies(ForgetNodeCopiesRequest) -> WriteResponse = nodes::forget_copies;
        declare_nodes_down(DeclareNodesDownRequest) -> WriteResponse = node_down::declare_down;
        remove_controller(RemoveControllerRequest) -> WriteResponse = members::remove;
        set_controller_votes(SetControllerVotesRequest) -> WriteResponse = members::set_votes;
        reset_time(ResetTimeRequest) -> v1::ResetTimeResponse = time_reset::reset;
        activate_cluster(ActivateClusterRequest) -> WriteResponse = activation::activate;
        transfer_leadership(TransferLeadershipRequest) -> WriteResponse = members::transfer_leadership;
        logs(LogsRequest) -> Self::LogsStream = logs::send_logs;
        rename_container(RenameContainerRequest) -> WriteResponse = containers::rename;
        apply_service(ApplyServiceRequest) -> ApplyServiceResponse = single_services::apply;
        label_file(LabelFileRequest) -> WriteResponse = storage::label_file;
        store_access(StoreAccessRequest) -> WriteResponse = access::store;
        remove_access(RemoveAccessRequest) -> WriteResponse = access::remove;
    }

    type WatchStream = ResponseStream<WatchResponse>;
    type LogsStream = ResponseStream<LogEntry>;
    type InteractStream = ResponseStream<ServerFrame>;
    type NodeImagesStream = ResponseStream<NodeImagesReply>;
    type BackupStream = ResponseStream<BackupChunk>;
    type RunBackupJobStream = ResponseStream<VolumeJobProgress>;
    type MoveVolumeStream = ResponseStream<MoveVolumeProgress>;
    type MoveTaskStream = ResponseStream<MoveVolumeProgress>;
    type RunVolumeJobStream = ResponseStream<VolumeJobProgress>;

    async fn create_volume(&self, request: Request<CreateVolumeRequest>) -> ApiResult<WriteResponse> {
        check_volume_name(&request.get_ref().name)?;
        storage::create_volume(&self.begin(&request)?, request.into_inner()).await.map(Response::new)
    }

    async fn move_task(&self, request: Request<MoveTaskRequest>) -> ApiResult<Self::MoveTaskStream> {
        volume_jobs::move_task(&self.begin(&request)?, request.get_ref()).await.map(Response::new)
    }

    async fn create_network(&self, request: Request<CreateNetworkRequest>) -> ApiResult<WriteResponse> {
        check_network_name(&request.get_ref().name)?;
        networks::create(&self.begin(&request)?, request.into_inner()).await.map(Response::new)
    }

    async fn plan_drain(&self, request: Request<PlanDrainRequest>) -> ApiResult<PlanDrainResponse> {
        drain_plan::plan(&self.begin(&request)?, request.get_ref()).await.map(Response::new)
    }

    async fn get_drain(&self, request: Request<v1::GetDrainRequest>) -> ApiResult<v1::DrainProgress> {
        drain_progress::describe(&self.begin(&request)?, request.get_ref()).await.map(Response::new)
    }

    async fn show_token(&self, request: Request<ShowTokenRequest>) -> ApiResult<TokenResponse> {
        // The role is parsed first, so that the audit log's entry contains no arbitrary text from the client.
        let role = parse_join_role(&request.get_ref().role)?.to_string();
        self.begin(&request)?.record_decision(audit::describe("join-token.show", role), Ok(())).await?;
        tokens::show(&self.core, &request.into_inner()).await.map(Response::new)
    }

    async fn rotate_token(&self, request: Request<RotateTokenRequest>) -> ApiResult<TokenResponse> {
        tokens::rotate(&self.begin(&request)?, &request.into_inner()).await.map(Response::new)
    }

    async fn get(&self, request: Request<GetRequest>) -> ApiResult<GetResponse> {
        get::get(&self.core, request).await
    }

    async fn watch(&self, request: Request<GetRequest>) -> ApiResult<Self::WatchStream> {
        watch::watch(&self.core, request).await
    }

    async fn interact(&self, request: Request<Streaming<ClientFrame>>) -> ApiResult<Self::InteractStream> {
        interact::start_interaction(&self.core, request).await.map(Response::new)
    }

    async fn node_images(&self, request: Request<NodeImagesRequest>) -> ApiResult<Self::NodeImagesStream> {
        node_images::send_to_nodes(&self.begin(&request)?, &request.into_inner()).await.map(Response::new)
    }

    async fn backup(&self, request: Request<BackupRequest>) -> ApiResult<Self::BackupStream> {
        self.begin(&request)?.record_decision(audit::describe("cluster.backup", ""), Ok(())).await?;
        backup::send_backup(&self.core).await.map(Response::new)
    }

    async fn restore(&self, request: Request<Streaming<RestoreRequest>>) -> ApiResult<RestoreResponse> {
        backup::restore(&self.core, request).await.map(Response::new)
    }

    async fn create_container(
        &self,
        request: Request<CreateContainerRequest>,
    ) -> ApiResult<CreateContainerResponse> {
        let creator = Creator::ClusterClient;
        containers::create(&self.begin(&request)?, request.into_inner(), creator).await.map(Response::new)
    }

    async fn list_access(&self, request: Request<ListAccessRequest>) -> ApiResult<ListAccessResponse> {
        access::list(&self.begin(&request)?, request.get_ref()).await.map(Response::new)
    }

    async fn get_rights(&self, request: Request<GetRightsRequest>) -> ApiResult<GetRightsResponse> {
        access::get_rights(&self.begin(&request)?, request.get_ref()).await.map(Response::new)
    }
}
