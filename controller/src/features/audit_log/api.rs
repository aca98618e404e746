//! gRPC service of the audit log: users read and follow its entries, admins set the log server, and followers
//! send their entries to the leader.

use std::{sync::Arc, time::Duration};

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{
    DeliveryError,
    delivery::{ENCRYPTION_CONTEXT, check_settings},
};
use crate::{
    access::{Call, readable::list_readable_stacks, refuse, write},
    base::clock,
    core::Core,
};
use wharf_codec::decode_command;
use wharf_model::{AuditRecord, AuditServer, Blob};
use wharf_proto::v1::{
    AuditEntries, AuditEntry, AuditServerStatus, CommitRecordRequest, GetAuditServerRequest,
    ReadAuditRequest, SetAuditServerRequest, WriteResponse,
    audit_api_server::{AuditApi, AuditApiServer},
};
use wharf_replicated::{
    access::{Action, Rights, hide_foreign_names},
    command::Command,
    state::State,
};
use wharf_units::to_utc;

/// Largest number of entries in a message. The largest entries then still fit into one.
const ENTRIES_PER_MESSAGE: usize = 256;
/// Interval at which a client that follows gets new entries.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);

/// Handles requests about the audit log.
pub(crate) struct AuditService {
    core: Arc<Core>,
}

impl AuditService {
    /// Creates the gRPC service.
    pub(crate) fn server(core: Arc<Core>) -> AuditApiServer<Self> {
        AuditApiServer::new(AuditService { core }).max_decoding_message_size(32 << 20)
    }
}

pub(super) fn convert_record(state: &State, record: &AuditRecord) -> AuditEntry {
    let entry = record.entry.clone();
    let time = format!("{:.3}", to_utc(clock::to_system_time(record.at)));
    AuditEntry {
        sequence: record.sequence,
        time,
        user: entry.user,
        address: entry.address,
        action: entry.action,
        stack: entry.stack,
        object: entry.object,
        detail: entry.detail,
        result: entry.result.to_string(),
        count: entry.repeated.saturating_add(1),
        cluster: state.cluster().map(|info| info.id.clone()).unwrap_or_default(),
    }
}

fn is_selected(request: &ReadAuditRequest, AuditRecord { at, entry, .. }: &AuditRecord) -> bool {
    // Some users are recorded with their kind, as in `admin c1-0a1b2c3d` or `node a1`. The name alone matches
    // these too.
    let is_user = entry.user == request.user
        || entry.user.split_once(' ').is_some_and(|(_, name)| name == request.user);
    (request.user.is_empty() || is_user)
        && (request.stack.is_empty() || entry.stack.split(',').any(|stack| stack == request.stack))
        && request.since.is_none_or(|since| at.0 >= since)
        && request.until.is_none_or(|until| at.0 <= until)
}

/// Removes what only admins see from an entry.
fn restrict(state: &State, rights: &Rights, entry: AuditEntry) -> AuditEntry {
    if rights.is_admin() {
        return entry;
    }
    AuditEntry {
        address: String::new(),
        object: hide_foreign_names(state, rights, &entry.object),
        detail: hide_foreign_names(state, rights, &entry.detail),
        ..entry
    }
}

/// Returns the selected entries, split into messages. There is always at least one message, and the last
/// message has the position from which the client continues.
fn select_entries(state: &State, rights: &Rights, request: &ReadAuditRequest) -> Vec<AuditEntries> {
    let readable = list_readable_stacks(state, rights, Action::Logs);
    // An entry about several stacks names objects of each of them.
    let is_readable =
        |record: &AuditRecord| record.entry.stack.split(',').all(|stack| readable.allows(stack, record.at.0));
    let newest_first = state.audit_records_after(request.after).rev();
    let newest_first = newest_first.filter(|record| is_selected(request, record) && is_readable(record));
    let mut records: Vec<_> =
        newest_first.take(request.tail.map_or(usize::MAX, |tail| tail as usize)).collect();
    records.reverse();
    let create_message = |records: &[Arc<AuditRecord>]| AuditEntries {
        entries: records
            .iter()
            .map(|record| restrict(state, rights, convert_record(state, record)))
            .collect(),
        position: records.last().map_or(0, |last| last.sequence),
    };
    let mut messages: Vec<_> = records.chunks(ENTRIES_PER_MESSAGE).map(create_message).collect();
    // The final position is the end of the log, so that entries that were not selected are not examined
    // again.
    let last = messages.pop().unwrap_or_default();
    messages.push(AuditEntries { position: state.last_audit_sequence().max(request.after), ..last });
    messages
}

/// Sends stored entries, and then new ones if the client follows.
async fn send_entries(
    core: &Core,
    rights: &Rights,
    mut request: ReadAuditRequest,
    client: &mpsc::Sender<Result<AuditEntries, Status>>,
) {
    loop {
        let messages = select_entries(&core.published.state(), rights, &request);
        for message in messages {
            request.after = message.position;
            if client.send(Ok(message)).await.is_err() {
                return;
            }
        }
        if !request.follow {
            return;
        }
        // `tail` limits only the stored entries.
        request.tail = None;
        // Wait for new entries.
        while core.published.state().last_audit_sequence() <= request.after {
            if request.until.is_some_and(|until| clock::now().0 > until) || client.is_closed() {
                return;
            }
            if core.stopping.is_cancelled() || core.leadership.borrow().leader.is_none() {
                let error = Status::unavailable("this controller gets no new entries; try another one");
                // Fails only if the client has disconnected.
                let _ = client.send(Err(error)).await;
                return;
            }
            tokio::time::sleep(FOLLOW_INTERVAL).await;
        }
    }
}

#[tonic::async_trait]
impl AuditApi for AuditService {
    type ReadAuditStream = ReceiverStream<Result<AuditEntries, Status>>;

    async fn read_audit(
        &self,
        request: Request<ReadAuditRequest>,
    ) -> Result<Response<Self::ReadAuditStream>, Status> {
        let rights = Call::from_request(&self.core, &request)?.rights().clone();
        match request.get_ref().stack.as_str() {
            "" if !rights.is_admin() => {
                return Err(Status::permission_denied(
                    "only an admin may read the whole audit log; for a stack of yours: wharf audit --stack STACK",
                ));
            }
            stack => rights.check(Action::Logs, stack).map_err(refuse)?,
        }
        self.core.read_latest().await?;
        let (client, stream) = mpsc::channel(2);
        let core = self.core.clone();
        tokio::spawn(async move { send_entries(&core, &rights, request.into_inner(), &client).await });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn set_audit_server(
        &self,
        request: Request<SetAuditServerRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let call = Call::from_request(&self.core, &request)?;
        let SetAuditServerRequest { request_id, url, ca_pem, authorization } = request.into_inner();
        let encrypt = || {
            let key = call.vault.key_for_new_data(&call.published.state())?;
            let encrypted = key.encrypt(ENCRYPTION_CONTEXT, authorization.as_bytes());
            encrypted
                .map(Blob::from)
                .map_err(|error| Status::internal(format!("cannot encrypt the authorization: {error}")))
        };
        // An empty URL removes the log server.
        let server = if url.is_empty() {
            None
        } else {
            check_settings(&url, &ca_pem, &authorization)
                .map_err(|error| Status::invalid_argument(format!("{error:#}")))?;
            Some(AuditServer {
                url,
                ca_pem,
                authorization: (!authorization.is_empty()).then(encrypt).transpose()?,
                delivered: 0,
            })
        };
        let response = write(&call, &request_id, Command::SetAuditServer { server }).await?;
        // The last error concerned the previous settings.
        self.core.extension::<DeliveryError>().0.lock().take();
        Ok(Response::new(response))
    }

    async fn get_audit_server(
        &self,
        _: Request<GetAuditServerRequest>,
    ) -> Result<Response<AuditServerStatus>, Status> {
        let state = self.core.read_latest().await?.state;
        let status = state.audit_server().map(|server| AuditServerStatus {
            url: server.url.clone(),
            waiting: state.audit_records_after(server.delivered).count() as u64,
            problem: self.core.extension::<DeliveryError>().0.lock().clone().unwrap_or_default(),
        });
        Ok(Response::new(status.unwrap_or_default()))
    }

    /// Commits an audit entry or a certificate's record for a follower, which cannot propose commands itself.
    async fn commit_record(
        &self,
        request: Request<CommitRecordRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let caller = crate::access::gate::Caller::from_extensions(&request)?;
        let sender = caller.identity().and_then(|identity| identity.id.parse().ok());
        if sender.is_none_or(|id| self.core.published.state().controller(id).is_none()) {
            return Err(Status::permission_denied(
                "only a controller of this cluster can write to its audit log",
            ));
        }
        let command = decode_command(&request.get_ref().command, self.core.max_feature_level)
            .map(|envelope| envelope.command);
        let Ok(command @ (Command::RecordAudit { .. } | Command::RecordCertificate { .. })) = command else {
            return Err(Status::invalid_argument("command: must be RecordAudit or RecordCertificate"));
        };
        let index = self.core.proposer.propose(/* request */ None, command).await?.index;
        Ok(Response::new(WriteResponse { index, ..WriteResponse::default() }))
    }
}
