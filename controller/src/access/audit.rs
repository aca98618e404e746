//! The audit log: who has done what, from where, and with which result.
//!
//! The audit entry of a change is attached to the change's command, so it needs no Raft entry of its own.
//! Other audit entries (logins, refusals, interactions with containers) are committed as `RecordAudit`
//! commands: before the action begins (`record_allowed`), or in batches from a queue (`record_later`).
//!
//! * `interactions`: describes what a client asks for, by names and never by values
//! * `queue`: collects refusals, so that a flood of them causes few writes
//! * `commit`: commits entries, through the leader if this controller is a follower
//!
//! The module `features::audit_log` reads and exports the entries. The *gate* is the middleware in front of
//! all gRPC services.

mod commit;
mod interactions;
mod queue;

pub(crate) use commit::{commit_before_stop, commit_queued};
pub(crate) use interactions::{describe_interaction, describe_node_images, describe_volume_job};
pub(crate) use queue::AuditQueue;

use std::{net::IpAddr, time::Duration};
use wharf_units::text::escape_value;

use tonic::{Code, Status, metadata::MetadataValue};

use crate::{
    access::gate::{Actor, Caller},
    core::Core,
};
use wharf_identity::{Identity, Role};
use wharf_model::{AuditEntry, AuditResult, MAX_DETAIL_BYTES, ids::Timestamp};
use wharf_replicated::{command::Command, state::State};

/// Size at which the user's name in an entry is truncated. The entry of a refused request has this limit for
/// its stack, object and detail, too.
const MAX_NAME_BYTES: usize = 256;
/// Actions that may begin without a committed entry if the controllers' disks are full, because they free
/// space or save data. Their entries are queued.
const EMERGENCY_ACTIONS: [&str; 5] =
    ["cluster.backup", "controller.transfer-leadership", "image.prune", "task.kill", "task.stop"];
/// Action of a connection of `wharf port-forward`.
const FORWARD_ACTION: &str = "task.port-forward";
/// Time for which the entry of a forwarded connection also stands for equal ones. A commit would take longer
/// than the rest of a new connection.
const FORWARD_ENTRY_TIME: Duration = Duration::from_secs(60);
/// Number of the newest entries among which such an entry is searched.
const MAX_SEARCHED_ENTRIES: usize = 256;
/// Header that marks a refusal which its handler has already recorded. The gate records unmarked refusals,
/// but knows only their gRPC method.
const RECORDED_HEADER: &str = "wharf-audited";

/// Returns an entry about an object of the whole cluster.
pub(crate) fn describe(action: &str, object: impl Into<String>) -> AuditEntry {
    AuditEntry::new(action, object)
}

/// Returns the entry for a command that is about to be proposed in this state, without its caller.
pub(crate) fn describe_command(state: &State, command: &Command) -> AuditEntry {
    let mut entry = command.describe(state);
    // The URL is added here, because the state machine has no parser for URLs. Only its origin is recorded,
    // because the rest can contain a key.
    if let Command::SetAuditServer { server: Some(server) } = command
        && let Ok(url) = reqwest::Url::parse(&server.url)
    {
        entry.object = url.origin().ascii_serialization();
    }
    entry
}

/// Adds the caller to an entry, and limits the texts, which can come from a request.
pub(crate) fn attribute(mut entry: AuditEntry, user: &str, address: IpAddr) -> AuditEntry {
    user.clone_into(&mut entry.user);
    if !address.is_unspecified() {
        entry.address = address.to_canonical().to_string();
    }
    limit(&mut entry.user, MAX_NAME_BYTES);
    // The other texts can be lists of names. A refused request has passed no validation, so its lists can be
    // of any length, and get a lower limit.
    let list_bytes = if entry.result == AuditResult::Refused { MAX_NAME_BYTES } else { MAX_DETAIL_BYTES };
    for text in [&mut entry.stack, &mut entry.object, &mut entry.detail] {
        limit(text, list_bytes);
    }
    entry
}

/// Truncates a text to at most `bytes` at a character boundary, and then appends `…`, which adds three bytes.
/// A text that fits gets no `…`. Invisible characters are escaped first.
fn limit(text: &mut String, bytes: usize) {
    *text = escape_value(text);
    if text.len() > bytes {
        text.truncate((0..=bytes).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0));
        text.push('…');
    }
}

/// Returns the name of a certificate's holder for entries: the node's name for an agent, the account's name
/// for a user, and otherwise the role and id in the certificate.
pub(crate) fn format_identity_name(state: &State, identity: &Identity) -> String {
    let name = match identity.role {
        Role::Agent => identity.id.parse().ok().map(|id| format!("node {}", state.node_name(id))),
        Role::User => {
            let name = state.account(&identity.id).map(|(name, _)| name);
            name.or_else(|| state.find_removed_name(&identity.id)).map(ToString::to_string)
        }
        Role::Controller | Role::Registry | Role::Admin => None,
    };
    name.unwrap_or_else(|| identity.to_string())
}

/// Commits an entry.
///
/// # Errors
/// When no leader commits it in time.
async fn record(core: &Core, entry: AuditEntry) -> Result<(), Status> {
    let committed = commit::commit(core, Command::RecordAudit { entries: vec![entry] }).await;
    committed.map_err(|status| {
        Status::new(status.code(), format!("cannot write the audit log: {}", status.message()))
    })
}

/// Returns whether the log has a recent entry that equals `entry`.
fn has_recent_entry(state: &State, entry: &AuditEntry, now: Timestamp) -> bool {
    let mut newest = state.audit_records_after(0).rev().take(MAX_SEARCHED_ENTRIES);
    newest.any(|record| record.at > now.minus(FORWARD_ENTRY_TIME) && record.entry == *entry)
}

/// Commits the entry of an action that is about to begin. Equal forwarded connections share an entry.
///
/// # Errors
/// When the action must not begin without its entry.
pub(crate) async fn record_allowed(core: &Core, entry: AuditEntry) -> Result<(), Status> {
    let entry = AuditEntry { result: AuditResult::Allowed, ..entry };
    if entry.action == FORWARD_ACTION
        && has_recent_entry(&core.published.state(), &entry, core.proposer.now())
    {
        return Ok(());
    }
    match record(core, entry.clone()).await {
        Err(status)
            if status.code() == Code::ResourceExhausted && EMERGENCY_ACTIONS.contains(&&*entry.action) =>
        {
            record_later(core, entry);
            Ok(())
        }
        result => result,
    }
}

/// Queues an entry. It is committed within about a second, or as soon as that is possible.
pub(crate) fn record_later(core: &Core, entry: AuditEntry) {
    core.extension::<AuditQueue>().add(entry);
}

/// Commits an entry now if that is possible, and else later. Admins must be able to log in while the
/// controllers' disks are full.
pub(crate) async fn record_or_queue(core: &Core, entry: AuditEntry) {
    if record(core, entry.clone()).await.is_err() {
        record_later(core, entry);
    }
}

/// Records the failure of a request, and returns its error with `RECORDED_HEADER`. The text of the error is
/// not recorded, because it can quote values. `Unavailable` is not recorded at all, because the client
/// repeats the request.
pub(crate) fn record_failure(
    core: &Core,
    entry: AuditEntry,
    (user, address): (&str, IpAddr),
    mut status: Status,
) -> Status {
    let result = match status.code() {
        Code::Unavailable => return status,
        Code::PermissionDenied | Code::Unauthenticated => AuditResult::Refused,
        Code::NotFound => AuditResult::NotFound,
        Code::Aborted | Code::AlreadyExists => AuditResult::Conflict,
        _ => AuditResult::Failed,
    };
    record_later(core, attribute(AuditEntry { result, ..entry }, user, address));
    status.metadata_mut().insert(RECORDED_HEADER, MetadataValue::from_static("1"));
    status
}

/// Records a login. `method` is how the caller has tried to log in, such as `token`.
///
/// `outcome` is the name of the account after a success, and a name with the error after a failure. That name
/// must be empty unless the caller has proved it, because unverified input may be a secret.
pub(crate) async fn record_login(
    core: &Core,
    address: IpAddr,
    method: &str,
    outcome: Result<&str, (&str, &Status)>,
) {
    let entry = describe("login", method);
    match outcome {
        Ok(account) => record_or_queue(core, attribute(entry, account, address)).await,
        Err((name, status)) => {
            record_failure(core, entry, (name, address), status.clone());
        }
    }
}

/// Records that the call of a method was refused, and returns the error.
pub(crate) fn record_refused_call(
    core: &Core,
    caller: &Caller,
    actor: Option<&Actor>,
    path: &str,
    status: Status,
) -> Status {
    let identity =
        || caller.identity().map(|identity| format_identity_name(&core.published.state(), identity));
    let user = actor.map(|actor| actor.name.to_string()).or_else(identity).unwrap_or_default();
    // Anybody can send any path, and must not be able to write texts into the log with it. So its last part
    // is recorded only if it looks like the name of a method.
    let method = path
        .rsplit('/')
        .next()
        .filter(|method| method.len() <= 32 && method.bytes().all(|byte| byte.is_ascii_alphabetic()));
    record_failure(
        core,
        describe("call", method.unwrap_or_default()),
        (&user, caller.remote_address().ip()),
        status,
    )
}

/// Returns the refusal in the headers of a response, unless it has an entry already.
pub(crate) fn find_unrecorded_refusal(headers: &http::HeaderMap) -> Option<Status> {
    if headers.contains_key(RECORDED_HEADER) {
        return None;
    }
    let status = Status::from_header_map(headers)?;
    matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated).then_some(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_a_refused_request_are_short_and_stay_on_one_line() {
        let entry = AuditEntry {
            result: AuditResult::Refused,
            ..describe("stack.remove", format!("a\n{}", "ä".repeat(5000)))
        };
        let entry = attribute(entry, "alice", "::ffff:127.0.0.2".parse().unwrap());
        assert!(entry.object.starts_with(r"a\nä") && entry.object.len() < 300, "{}", entry.object);
        assert_eq!((&*entry.user, &*entry.address), ("alice", "127.0.0.2"));
    }
}
