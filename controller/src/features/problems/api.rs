//! Serves the list of problems. Only the leader keeps the list. The controller that receives a request
//! fetches the unfiltered list from the leader, and then removes the problems that its caller may not see.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::PublishedProblems;
use crate::{
    access::{Call, refuse},
    core::Core,
    features::projects::find_apply_options,
};
use wharf_diagnosis::list_notices;
use wharf_problems::{NO_BACKUP_NOTICE, select_problems};
use wharf_proto::remedies::RemedyKind;
use wharf_proto::v1::{
    ListProblemsRequest, Problem, Problems, Remedy,
    metrics_api_client::MetricsApiClient,
    problem_api_server::{ProblemApi, ProblemApiServer},
};
use wharf_replicated::{
    access::{Action, Rights, hide_foreign_names},
    state::State,
};
use wharf_units::CommandLine;

/// Longest wait for the next round (one update of the list by `rounds::run`), which includes the latest
/// changes. After this time, the request is answered with the previous list.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for the leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Largest size of the list in bytes.
const MAX_LIST_BYTES: usize = 256 << 20;

/// Handles the requests of clients.
pub(crate) struct ProblemService(Arc<Core>);

impl ProblemService {
    /// Creates the gRPC service.
    pub(crate) fn server(core: Arc<Core>) -> ProblemApiServer<Self> {
        ProblemApiServer::new(ProblemService(core))
    }
}

#[tonic::async_trait]
impl ProblemApi for ProblemService {
    async fn list_problems(
        &self,
        request: Request<ListProblemsRequest>,
    ) -> Result<Response<Problems>, Status> {
        let call = Call::from_request(&self.0, &request)?;
        call.rights().check_anywhere(Action::Read).map_err(refuse)?;
        // A former leader must not answer with its last list, so confirm with Raft that this controller is up
        // to date.
        self.0.read_latest().await?;
        let stack = request.get_ref().stack.clone();
        let all = collect_problems(&self.0, request.into_inner()).await?;
        let state = self.0.published.state();
        let mut problems = select_problems(&all.problems, call.rights(), &stack);
        for problem in &mut problems {
            problem.reason = hide_foreign_names(&state, call.rights(), &problem.reason);
        }
        name_files_in_remedies(&call, &state, &mut problems);
        let notices = list_notices(&state, call.rights(), &stack);
        // Clients of feature level 9 read this notice from a field of its own.
        let summary = notices.iter().find(|notice| notice.kind == NO_BACKUP_NOTICE);
        let without_backup = summary.map(|notice| notice.text.clone()).unwrap_or_default();
        Ok(Response::new(Problems { problems, without_backup, notices, ..all }))
    }
}

/// Lets the remedies that deploy a Compose file name the files of the stack's last apply. Only those who may
/// deploy the stack may read its project.
fn name_files_in_remedies(call: &Call, state: &State, problems: &mut [Problem]) {
    let mut known: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for Problem { stack, remedies, .. } in problems {
        if !call.rights().allows(Action::Deploy, stack) {
            continue;
        }
        for remedy in remedies.iter_mut().filter(|remedy| remedy.kind() == RemedyKind::Apply) {
            let options =
                known.entry(stack.clone()).or_insert_with(|| find_apply_options(call, state, stack));
            let command = CommandLine::new(remedy.words.clone()).args(options.iter().map(String::as_str));
            *remedy = Remedy::of_kind(RemedyKind::Apply, remedy.text.clone(), &command);
        }
    }
}

/// Returns the leader's problems for the stack of the request, or for all stacks. It checks no permissions.
pub(crate) async fn collect_problems(core: &Core, request: ListProblemsRequest) -> Result<Problems, Status> {
    let leader = core.leadership.borrow().leader.ok_or_else(describe_election)?;
    if leader == core.id.0 {
        return read_own_problems(core, &request).await;
    }
    // `MetricsApi` is the service that controllers call on each other. Its handler calls `read_own_problems`.
    let mut client =
        MetricsApiClient::new(core.peers.channel(leader)?).max_decoding_message_size(MAX_LIST_BYTES);
    match timeout(LEADER_TIMEOUT, client.collect_problems(request)).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        _ => Err(describe_election()),
    }
}

/// Returns the list that this controller keeps as the leader. It selects with `Rights::ADMIN`, because the
/// controller that has received the request applies the caller's permissions.
pub(crate) async fn read_own_problems(
    core: &Core,
    request: &ListProblemsRequest,
) -> Result<Problems, Status> {
    let stack = request.stack.as_str();
    if request.past {
        let problems =
            select_problems(&core.extension::<PublishedProblems>().past.lock().list(), &Rights::ADMIN, stack);
        return Ok(Problems { problems, ..Problems::default() });
    }
    // A timeout is ignored, because the previous list is better than none.
    let _ = timeout(ROUND_TIMEOUT, core.extension::<PublishedProblems>().request_round()).await;
    let list = core.extension::<PublishedProblems>().list.borrow().clone().ok_or_else(describe_election)?;
    let state = core.published.state();
    let now = core.proposer.now();
    let mut problems = select_problems(&list.problems, &Rights::ADMIN, stack);
    for problem in &mut problems {
        problem.silenced_until = wharf_notify::find_silence(&state, problem, now).map_or(0, |end| end.0);
    }
    let incomplete =
        if list.is_complete { "" } else { "the leader is new, and has not checked everything yet" };
    Ok(Problems { problems, incomplete: incomplete.to_owned(), ..Problems::default() })
}

fn describe_election() -> Status {
    Status::unavailable("the leader is changing; try again")
}
