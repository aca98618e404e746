//! Lists and changes *access records* (accounts, groups, permits, quotas and identity providers), and tells
//! clients their roles.

use std::collections::BTreeMap;

use tonic::Status;

use crate::{
    access::{Call, refuse, write_request::write},
    features::login::try_provider,
};
use wharf_model::{AccessKind, AccessRecord, AccessValue, Quota, StackPattern};
use wharf_proto::{
    convert::{convert_access_record, parse_access_kind},
    missing_error,
    v1::{
        self, GetRightsRequest, GetRightsResponse, ListAccessRequest, ListAccessResponse,
        RemoveAccessRequest, StoreAccessRequest, WriteResponse, access_record::Value,
    },
};
use wharf_replicated::{
    access::{
        Action, Rights, Usage, find_service_owner, list_missing_limits, list_missing_permits, measure_usage,
    },
    command::Command,
    state::State,
};

/// Lists records. Non-admin users get the permits and quotas of their stacks.
pub(super) async fn list(call: &Call, request: &ListAccessRequest) -> Result<ListAccessResponse, Status> {
    let kind = parse_access_kind(&request.kind)?;
    let rights = call.rights();
    let name = &request.name;
    let action =
        if matches!(kind, AccessKind::Permit | AccessKind::Quota) { Action::Read } else { Action::Manage };
    rights.check_anywhere(action).map_err(refuse)?;
    let state = call.read_latest().await?.state;
    // Permits and quotas apply to patterns of stack names, such as `team-*`, and so do the client's roles.
    let concerns_readable_stack =
        |stacks: &StackPattern| rights.list_patterns(Action::Read).any(|readable| readable.overlaps(stacks));
    let is_visible = |record: &AccessRecord| match &record.value {
        _ if rights.is_admin() => true,
        AccessValue::Permit(permit) => concerns_readable_stack(&permit.stacks),
        AccessValue::Quota(quota) => quota.stacks.iter().any(concerns_readable_stack),
        _ => false,
    };
    let found = state
        .access_records(kind)
        .filter(|record| (name.is_empty() || *record.name == **name) && is_visible(record));
    let records: Vec<v1::AccessRecord> = found.map(|record| convert_record(&state, rights, record)).collect();
    if records.is_empty() && !name.is_empty() {
        return Err(missing_error(kind, name));
    }
    Ok(ListAccessResponse { records })
}

/// Converts a record, and adds the current usage to a quota.
fn convert_record(state: &State, rights: &Rights, record: &AccessRecord) -> v1::AccessRecord {
    let mut converted = crate::access::views::convert_record(state, record);
    if let (AccessValue::Quota(quota), Some(Value::Quota(message))) = (&record.value, &mut converted.value) {
        message.usage = list_usage(state, rights, quota);
    }
    converted
}

/// Returns how much of a quota each service uses. The services that the client may not read are summed up in
/// one entry without a name.
fn list_usage(state: &State, rights: &Rights, quota: &Quota) -> Vec<v1::QuotaUsage> {
    let mut listed = Vec::new();
    let mut hidden_usage = Usage::default();
    let convert = |service: String, Usage { nano_cpus, memory, tasks, ports }| v1::QuotaUsage {
        service,
        nano_cpus,
        memory,
        tasks,
        ports,
        missing_limits: Vec::new(),
    };
    for (name, usage) in measure_usage(state, quota) {
        if let Some(service) = state
            .service_named(name)
            .filter(|service| rights.allows(Action::Read, find_service_owner(name, &service.spec)))
        {
            let missing_limits =
                list_missing_limits(quota, &service.spec).into_iter().map(str::to_owned).collect();
            listed.push(v1::QuotaUsage { missing_limits, ..convert(name.to_string(), usage) });
        } else {
            hidden_usage = hidden_usage.plus(usage);
        }
    }
    if hidden_usage != Usage::default() {
        listed.push(convert(String::new(), hidden_usage));
    }
    listed
}

/// Creates or replaces a record.
pub(super) async fn store(call: &Call, request: StoreAccessRequest) -> Result<WriteResponse, Status> {
    let record = request.record.ok_or_else(|| Status::invalid_argument("record: is missing"))?;
    let mut value = convert_access_record(&record)?;
    // Clients never receive the hash of a secret, so an empty hash means "keep the stored secret". If the
    // secret has changed since the client read the record, so has the record's version, and the write fails.
    if let AccessValue::Account(account) = &mut value
        && account.secret.as_ref().is_some_and(|secret| secret.hash.is_empty())
    {
        account.secret =
            call.published.state().account(&account.id).and_then(|(_, known)| known.secret.clone());
    }
    // Clients that do not know the addresses of an account must not drop them.
    if let AccessValue::Account(account) = &mut value
        && account.addresses.is_empty()
    {
        let state = call.published.state();
        let stored = state.access_record(AccessKind::Account, &record.name);
        if let Some(AccessValue::Account(known)) = stored.map(|stored| &stored.value) {
            account.addresses.clone_from(&known.addresses);
        }
    }
    // Only admins may make the leader contact a server. For other clients, `write` below fails anyway.
    if let AccessValue::Provider(provider) = &value
        && request.try_provider
        && call.rights().is_admin()
    {
        try_provider(provider).await.map_err(|cause| {
            Status::failed_precondition(format!(
                "provider {} does not work: {cause:#}; to store it all the same, add --no-check",
                record.name
            ))
        })?;
    }
    let command =
        Command::StoreAccess { name: record.name, value: Box::new(value), expected_version: record.version };
    write(call, &request.request_id, command).await
}

pub(super) async fn remove(call: &Call, request: RemoveAccessRequest) -> Result<WriteResponse, Status> {
    let command = Command::RemoveAccess { kind: parse_access_kind(&request.kind)?, name: request.name };
    write(call, &request.request_id, command).await
}

/// Returns the roles of the client, or of another account.
pub(super) async fn get_rights(call: &Call, request: &GetRightsRequest) -> Result<GetRightsResponse, Status> {
    let state = call.read_latest().await?.state;
    let (name, account, rights) = if request.account.is_empty() {
        // A container also acts under an account, but may have fewer permissions than the account. So the
        // account's roles are shown only if the client has the account's name.
        let acting_account = call.actor.account.as_ref().and_then(|id| state.account(id));
        let account =
            acting_account.filter(|(name, _)| **name == call.actor.name).map(|(_, account)| account);
        let rights =
            account.map_or_else(|| call.rights().clone(), |account| Rights::of_account(&state, account));
        (&*call.actor.name, account, rights)
    } else {
        call.rights().check_anywhere(Action::Manage).map_err(refuse)?;
        let Some(AccessValue::Account(account)) =
            state.access_record(AccessKind::Account, &request.account).map(|record| &record.value)
        else {
            return Err(Status::not_found(format!("there is no account {}", request.account)));
        };
        (&*request.account, Some(account), Rights::of_account(&state, account))
    };
    let admin = rights.is_admin().then(|| rights.to_string());
    // The hash of the cluster's first CA identifies the cluster. It is stored only once that CA has been
    // replaced.
    let first_authority = match state.cluster().filter(|info| !info.first_authority.is_empty()) {
        Some(info) => info.first_authority.clone(),
        None => crate::core::authority::load_authority(&state)?.hashes()[0].to_string(),
    };
    // A container can have fewer permissions than its account, and must not learn about other stacks.
    let missing_permits = if request.list_missing_permits {
        call.rights().check_anywhere(Action::Manage).map_err(refuse)?;
        collect_missing_permits(&state, &rights)
    } else {
        BTreeMap::new()
    };
    Ok(GetRightsResponse {
        missing_permits,
        first_authority,
        name: name.to_owned(),
        roles: rights.grants().iter().map(ToString::to_string).chain(admin).collect(),
        groups: account.iter().flat_map(|account| account.groups.iter().cloned()).collect(),
        expires: account.and_then(|account| account.expires).map(|time| time.0),
    })
}

/// Returns the permits that somebody with these rights lacks to apply their stacks as they run now.
fn collect_missing_permits(state: &State, rights: &Rights) -> BTreeMap<String, v1::Permit> {
    let mut missing = BTreeMap::new();
    for stack in
        state.stacks().filter(|stack| !rights.is_admin() && rights.allows(Action::Deploy, &stack.name))
    {
        let spec = state.complete_spec(stack, state.list_declared_specs(&stack.name));
        let allowed: Vec<String> =
            list_missing_permits(state, rights, &spec).iter().map(ToString::to_string).collect();
        if !allowed.is_empty() {
            missing.insert(stack.name.clone(), v1::Permit { allowed });
        }
    }
    missing
}
