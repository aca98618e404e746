//! The leader's part in the failover of volumes.
//!
//! The *writer* of a standby unit is the node that uses its volumes, and that copies their changes to a
//! *standby* node. The replicated *order* of a unit names both nodes. In a *takeover*, the standby becomes
//! the writer. The writer may write only while it has a lease, so that there are never two writers.
//!
//! * `sync`: nodes with such volumes call it periodically. They report their progress, and get their orders,
//!   which can include the writer's lease.
//! * `relay`: passes the replication stream between two nodes that cannot reach each other.
//! * `run`: the leader's loop. It proposes what [`Planner`] decides, prompts nodes that have not reported
//!   their order yet, and lets standbys pull the images that they need after a takeover.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
    time::{sleep, timeout},
};
use tonic::{Status, Streaming};

use crate::{
    core::{Core, Extension, propose::WriteError},
    leader::{
        Feature, Loops,
        dispatcher::{Sessions, require_sessions},
    },
};
use wharf_leader::standby::{
    Planner, Unit, is_home, judge_leftover, list_safe_ancestors, may_be_last_copy, must_release_writer,
    stays_plain,
};
use wharf_model::{
    NodeState, StandbyChange, StandbyPhase,
    fencing::{FENCE_TIME, Leftover, grants_lease},
    ids::{NodeId, Timestamp},
};
use wharf_proto::attach_advice;
use wharf_proto::v1::{
    self, BlobChunk, NodeImagesRequest, OpenStandby, PullNodeImage, StreamData, SyncStandbysRequest,
    SyncStandbysResponse, node_images_request, open_stream::What, stream_data::Data,
};
use wharf_replicated::{command::Command, handlers::derive_events, state::State};
use wharf_units::CommandLine;

const INTERVAL: Duration = Duration::from_millis(250);
/// Interval while a takeover waits for the end of a lease, because each delay lengthens the outage.
const TAKEOVER_INTERVAL: Duration = Duration::from_millis(50);
/// Interval while no volume has a standby.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Time after a node's first report of its volumes in which its separate report of its copies may arrive.
const COPY_REPORT_TIME: Duration = Duration::from_secs(3);
/// Longest wait for the first message of a relayed stream, which names the unit.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for the next progress message while a standby pulls an image.
const PULL_TIMEOUT: Duration = Duration::from_secs(1800);
/// Longest wait for a sign of life of a writer, which asks for its orders twice a second.
const WRITER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Hooks;

impl Feature for Hooks {
    fn spawn_loops(&self, loops: &mut Loops, core: &Arc<Core>, sessions: &Arc<Sessions>) {
        loops.spawn(run(core.clone(), sessions.clone()));
    }
}

/// What the leader of one term knows about standbys.
pub(crate) struct NodeStandbys {
    planner: Mutex<Planner>,
    /// Ports at which the nodes accept replication streams from other nodes; 0 if a node has none.
    ports: Mutex<BTreeMap<NodeId, u16>>,
}

impl Extension<Sessions> for NodeStandbys {
    fn create(sessions: &Sessions) -> Self {
        Self::new(sessions.leading_since)
    }
}

impl NodeStandbys {
    pub(crate) fn new(now: Timestamp) -> Self {
        NodeStandbys { planner: Mutex::new(Planner::new(now)), ports: Mutex::default() }
    }

    fn find_address(&self, state: &State, node: NodeId) -> Option<SocketAddr> {
        let port = self.ports.lock().get(&node).copied().filter(|port| *port != 0)?;
        Some(SocketAddr::new(state.node(node)?.description.address.parse().ok()?, port))
    }

    fn convert_order(&self, state: &State, unit: &Unit<'_>, node: NodeId) -> v1::StandbyOrder {
        let order = &unit.record.order;
        let address = order.standby.and_then(|standby| self.find_address(state, standby));
        let limits = unit
            .volumes
            .iter()
            .filter_map(|volume| Some((volume.name.to_string(), volume.spec.size_limit()?)));
        let existing = unit.volumes.iter().filter(|volume| state.expects_data_on(volume, order.writer));
        let arbiter = unit.find_active_arbiter();
        let arbiter_address = arbiter.and_then(|arbiter| self.find_address(state, arbiter));
        let required_round =
            if order.writer == node { self.planner.lock().find_required_round(state, unit) } else { None };
        v1::StandbyOrder {
            required_round: required_round.map(|time| time.0),
            arbiter: arbiter.map(|arbiter| arbiter.0),
            arbiter_address: arbiter_address.map(|address| address.to_string()).unwrap_or_default(),
            existing_volumes: existing.map(|volume| volume.name.to_string()).collect(),
            volumes: unit.volumes.iter().map(|volume| volume.name.to_string()).collect(),
            size_limits: limits.collect(),
            was_copied: unit.record.was_copied,
            joining: unit.record.joining.iter().map(ToString::to_string).collect(),
            standby_has_copy: unit.record.has_copy,
            releases_writer: order.standby == Some(node) && must_release_writer(state, node),
            grants_lease: grants_lease(order, node),
            address: address.map(|address| address.to_string()).unwrap_or_default(),
            ..v1::StandbyOrder::from(order)
        }
    }
}

/// Fails if `node` is the arbiter of a writer that counts as ready, but does not answer now. The state
/// refuses the removal of that node only once the writer counts as down.
pub(crate) async fn check_arbiter_removal(core: &Core, node: NodeId) -> Result<(), Status> {
    let state = core.published.state();
    let units = state.list_standby_units().into_iter().filter(|unit| unit.find_arbiter(&state) == Some(node));
    let writers: BTreeSet<NodeId> = units.map(|unit| unit.record.order.writer).collect();
    for writer in writers {
        if state.node(writer).is_none_or(|writer| writer.status.state != NodeState::Ready) {
            continue;
        }
        let sessions = require_sessions(core)?;
        let asked = sessions.started.elapsed();
        let has_answered =
            || sessions.extension::<NodeStandbys>().planner.lock().has_request_since(writer, asked);
        while !has_answered() {
            if sessions.started.elapsed() > asked + WRITER_TIMEOUT {
                let (arbiter, writer) = (state.node_name(node), state.node_name(writer));
                let command = CommandLine::wharf(["node", "rm", &writer, "--force"]);
                let message = format!(
                    "node {arbiter} renews the lease of {writer}, which does not answer; both may only be cut off, so \
                     a standby could become a second writer; bring {writer} back; if it is switched off for good, \
                     remove it first: {command}"
                );
                return Err(attach_advice(Status::failed_precondition(message), &[command]));
            }
            sleep(TAKEOVER_INTERVAL).await;
        }
    }
    Ok(())
}

/// Takes the reports of a node, and returns its orders.
pub(crate) async fn sync(
    core: &Core,
    sessions: &Sessions,
    node: NodeId,
    request: SyncStandbysRequest,
) -> Result<SyncStandbysResponse, Status> {
    let arrived = core.proposer.now();
    let standbys = sessions.extension::<NodeStandbys>();
    standbys.planner.lock().note_request(node, sessions.started.elapsed());
    // The response can renew a lease. That is safe only if no takeover was committed before the request, so
    // the read must be linearizable.
    let state = core.read_latest().await?.state;
    // A deposed leader can read through its successor, which would not know of this lease.
    if core.raft.status.borrow().term != sessions.term() {
        return Err(Status::unavailable("this controller is not the leader"));
    }
    if state.node(node).is_none() {
        return Err(Status::permission_denied("the node was removed from the cluster"));
    }
    standbys.ports.lock().insert(node, u16::try_from(request.port).unwrap_or(0));
    // An arbiter is of use only if writers reach it without the leader.
    standbys.planner.lock().note_able_arbiter(node, request.can_arbitrate && request.port != 0);
    let mut response = SyncStandbysResponse { records_copies: true, ..SyncStandbysResponse::default() };
    if let Some(copies) = request.copies {
        response.has_all_copies = record_copies(core, &state, node, copies).await;
    }
    for volume in request.volumes.iter().filter_map(|name| state.volume(name)) {
        let rounds = list_safe_ancestors(&state, volume).to_vec();
        response.ancestors.insert(volume.name.to_string(), v1::VolumeAncestors { rounds });
    }
    for unit in state.list_standby_units() {
        if unit.record.order.writer == node || unit.record.order.standby == Some(node) {
            response.orders.push(standbys.convert_order(&state, &unit, node));
        } else if unit.find_arbiter(&state) == Some(node) {
            response.arbiter_orders.push(v1::StandbyOrder::from(&unit.record.order));
        }
    }
    for report in &request.reports {
        standbys.planner.lock().receive(&state, node, &report.unit, report.into(), arrived);
        // A copy of a unit for which the node has no order any more is a *leftover*. Tell the node that its
        // role has ended.
        let has_order = response.orders.iter().any(|order| order.unit == report.unit);
        if !has_order
            && let Some(leftover) = judge_leftover(&state, node, &report.volumes, request.keeps_copies)
        {
            let must_save = !request.keeps_copies
                && leftover == Leftover::Keep
                && may_be_last_copy(&state, node, report.epoch, &report.volumes);
            let leftover = if must_save { Leftover::Save } else { leftover };
            response.leftovers.insert(report.unit.clone(), v1::StandbyLeftover::from(leftover).into());
        }
    }
    // These come last, because they replace the report about a former role in the same unit.
    for report in &request.arbiter_reports {
        if response.arbiter_orders.iter().any(|order| order.unit == report.unit) {
            standbys.planner.lock().receive(&state, node, &report.unit, report.into(), arrived);
        }
    }
    // The node asks about volumes of which it has data. `own_volumes` are the volumes that no other node has.
    // `plain_volumes` are the `own_volumes` that belong to no unit.
    for name in request.volumes.into_iter().filter(|name| is_home(&state, node, name)) {
        if state.volume(&name).is_none_or(|volume| stays_plain(&state, volume)) {
            response.plain_volumes.push(name.clone());
        }
        response.own_volumes.push(name);
    }
    Ok(response)
}

/// Records the copies of a node, if they have changed. Returns false if the node has to report them again,
/// for example because a volume is not known yet.
async fn record_copies(core: &Core, state: &State, node: NodeId, reports: v1::CopyReports) -> bool {
    let copies = reports.group_by_volume();
    let is_deleting =
        |name: &str| state.node(node).is_some_and(|node| node.volumes.to_delete.contains_key(name));
    let knows_all = copies.keys().all(|name| state.volume(name).is_some() && !is_deleting(name));
    let command = Command::ReportVolumeCopies { node, copies };
    let is_new = derive_events(state, &command).is_ok_and(|events| !events.is_empty());
    (!is_new || core.proposer.propose(/* request */ None, command).await.is_ok()) && knows_all
}

/// Returns whether a command gives a unit to a volume whose last writer a recovered state has to find out.
fn ends_recovery(state: &State, command: &Command) -> bool {
    let Command::Standby { change: StandbyChange::Group { volumes } } = command else { return false };
    volumes.iter().filter_map(|name| state.volume(name)).any(|volume| volume.standby_history.expects_data)
}

/// Passes messages between a writer and its standby. The first message of the writer is the id of their unit.
pub(crate) async fn relay(
    core: Arc<Core>,
    sessions: Arc<Sessions>,
    caller: NodeId,
    mut from_writer: Streaming<BlobChunk>,
    to_writer: mpsc::Sender<Result<BlobChunk, Status>>,
) -> Result<(), Status> {
    let first = timeout(FIRST_MESSAGE_TIMEOUT, from_writer.message()).await;
    let first =
        first.map_err(|_| Status::deadline_exceeded("the first message did not arrive in time"))??;
    let unit = String::from_utf8_lossy(&first.unwrap_or_default().data).into_owned();
    let order = core.published.state().find_standby_unit(&unit).map(|unit| unit.record.order.clone());
    // Only the unit's writer may send to its standby.
    let standby = order.filter(|order| order.writer == caller).and_then(|order| order.standby);
    let standby = standby.ok_or_else(|| Status::permission_denied("the node is no writer with a standby"))?;
    let opened = sessions.open_stream(standby, What::Standby(OpenStandby { unit, caller: caller.0 })).await;
    let mut stream = opened.map_err(|error| Status::unavailable(error.to_string()))?;
    let forward = async {
        while let Some(BlobChunk { data }) = from_writer.message().await? {
            if stream.outbound.send(Ok(StreamData { data: Some(Data::Bytes(data)) })).await.is_err() {
                break;
            }
        }
        Ok::<(), Status>(())
    };
    let backward = async {
        while let Some(StreamData { data: Some(Data::Bytes(data)) }) = stream.inbound.message().await? {
            if to_writer.send(Ok(BlobChunk { data })).await.is_err() {
                break;
            }
        }
        Ok::<(), Status>(())
    };
    tokio::select! {
        result = forward => result,
        result = backward => result,
    }
}

/// Runs while this controller leads.
async fn run(core: Arc<Core>, sessions: Arc<Sessions>) -> Result<(), WriteError> {
    let mut background = JoinSet::new();
    let mut wakes: BTreeMap<NodeId, AbortHandle> = BTreeMap::new();
    // Each pull is requested once, when it first appears.
    let mut requested_pulls = BTreeSet::new();
    let mut last_awaited = core.proposer.now();
    loop {
        while background.try_join_next().is_some() {}
        let state = core.published.state();
        let now = core.proposer.now();
        sessions.extension::<NodeStandbys>().planner.lock().note_term_age(sessions.started.elapsed());
        let mut commands = sessions.extension::<NodeStandbys>().planner.lock().decide(&state, now);
        if state.nodes().any(|node| node.volumes.awaits_report && node.description.keeps_standbys) {
            last_awaited = now;
        }
        if now.duration_since(last_awaited) < COPY_REPORT_TIME {
            commands.retain(|command| !ends_recovery(&state, command));
        }
        let units = state.list_standby_units();
        wakes.retain(|_, wake| !wake.is_finished());
        for node in list_silent_nodes(&sessions, &units, now) {
            wakes.entry(node).or_insert_with(|| background.spawn(wake_node(sessions.clone(), node)));
        }
        let pulls = list_pulls(&state, &units);
        for Pull { node, image, .. } in pulls.difference(&requested_pulls) {
            background.spawn(pull_image(sessions.clone(), *node, image.clone()));
        }
        requested_pulls = pulls;
        let is_idle = units.is_empty() && commands.is_empty();
        let is_urgent = units.iter().any(|unit| {
            unit.record.order.phase == StandbyPhase::Takeover
                && now.duration_since(unit.record.since) < FENCE_TIME
        });
        let interval = if is_urgent { TAKEOVER_INTERVAL } else { INTERVAL };
        drop(units);
        drop(state);
        core.proposer.propose_all(commands).await?;
        sleep(if is_idle { IDLE_INTERVAL } else { interval }).await;
    }
}

/// Returns the connected nodes that have not recently reported that they follow their current order.
fn list_silent_nodes(sessions: &Sessions, units: &[Unit<'_>], now: Timestamp) -> BTreeSet<NodeId> {
    let mut silent = BTreeSet::new();
    for unit in units {
        let order = &unit.record.order;
        let planner = sessions.extension::<NodeStandbys>().planner.lock();
        let arbiter = unit.record.arbiter.map(|arbiter| arbiter.node);
        let nodes = order.standby.into_iter().chain([order.writer]).chain(arbiter);
        silent.extend(nodes.filter(|node| !planner.is_followed(order, *node, now)));
    }
    silent.retain(|node| sessions.is_responding(*node));
    silent
}

/// Prompts a node to call `sync`, by opening an empty standby stream to it.
async fn wake_node(sessions: Arc<Sessions>, node: NodeId) {
    // An error is ignored, because the loop repeats this while the node stays silent. The sleep limits the
    // rate of these repetitions.
    let stream = sessions.open_stream(node, What::Standby(OpenStandby::default())).await;
    sleep(IDLE_INTERVAL).await;
    drop(stream);
}

/// Image that a standby needs, so that it can start its tasks quickly after a takeover.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Pull {
    node: NodeId,
    /// A takeover changes the version of the order. The pull is then requested again, in case the node has
    /// deleted the image.
    order_version: u64,
    image: String,
}

/// Returns the images of the services that use the units, for each standby that has a complete copy.
fn list_pulls(state: &State, units: &[Unit<'_>]) -> BTreeSet<Pull> {
    let mut pulls = BTreeSet::new();
    for unit in units.iter().filter(|unit| unit.record.has_copy) {
        let Some(standby) = unit.record.order.standby else { continue };
        let users = unit.volumes.iter().flat_map(|volume| state.services_using_volume(&volume.name));
        // One-off containers (`is_run`) are left out.
        let services =
            users.filter_map(|name| state.service_named(&name)).filter(|service| !service.is_run());
        let images = services.map(|service| service.spec.template.container.image.clone());
        pulls.extend(images.map(|image| Pull {
            node: standby,
            order_version: unit.record.order.version,
            image,
        }));
    }
    pulls
}

/// Lets a node pull an image. Errors are ignored: the task later pulls the image itself, and reports a
/// failure.
async fn pull_image(sessions: Arc<Sessions>, node: NodeId, name: String) {
    let what = Some(node_images_request::What::Pull(PullNodeImage { name }));
    let request = What::Images(NodeImagesRequest { what, nodes: Vec::new() });
    if let Ok(mut stream) = sessions.open_stream(node, request).await {
        while let Ok(Ok(Some(_))) = timeout(PULL_TIMEOUT, stream.inbound.message()).await {}
    }
}
