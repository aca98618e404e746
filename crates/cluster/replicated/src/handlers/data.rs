//! Commands with which a person decides about a volume or a path: accepts what a node has in place of missing
//! data, or dismisses a notice.

use super::{
    nodes::find_node,
    rules::{Handler, Rules},
};
use crate::{
    access::{Action, Refusal, Subject, User, find_service_owner},
    audit::entry_for_volume,
    event::Event,
    notices::has_notice,
    state::{Rejection, State},
};
use std::collections::BTreeSet;
use wharf_model::{AuditEntry, DataId, NoticeId, ids::NodeId, level::Level};
use wharf_units::text::quote_word;

/// Returns the event that lets the tasks on `node` start with what is there now.
pub(super) fn accept_present(state: &State, data: DataId, node: NodeId) -> Event {
    // Ids also grow across a restore of the state, which the node's last number outlives.
    Event::DataAccepted { data, node, number: state.next_id() }
}

/// Accepts what the node `id` has at a path whose data is missing (`wharf volume use /PATH`).
pub(crate) fn accept_path(path: &str, id: NodeId) -> Handler<'_> {
    let check = move |user: User| check_change(user, &DataId::Path(path.into()));
    let audit = move |state: &State| {
        describe(state, "volume.use", &DataId::Path(path.into())).with_detail(state.node_name(id))
    };
    Rules::for_users(Level::DATA_RECORDS, check, audit).with_effects(move |state| {
        let node = find_node(state, id)?;
        let data = DataId::Path(path.into());
        if !state.find_data(&data).is_some_and(|record| record.is_missing_on(id)) {
            return Err(Rejection::Precondition(format!(
                "no task waits for the data in {} on {}; to give a task the directory of another node, name the task, \
                 such as shop/db.1",
                quote_word(path),
                node.name
            )));
        }
        Ok(vec![accept_present(state, data, id)])
    })
}

/// Hides a notice until its cause has ended and comes again.
pub(crate) fn dismiss_notice(id: &NoticeId) -> Handler<'_> {
    let check = move |user: User| check_change(user, &id.data);
    let audit = move |state: &State| describe(state, "volume.dismiss", &id.data).with_detail(id.kind.name());
    Rules::for_users(Level::DATA_RECORDS, check, audit).with_effects(move |state| {
        if !has_notice(state, id) {
            let id = id.to_string();
            return Err(Rejection::not_found(format!(
                "there is no notice {}; to see them: wharf status",
                quote_word(&id)
            )));
        }
        Ok(vec![Event::NoticeDismissed { id: id.clone() }])
    })
}

/// Checks that a user may decide about data. A path has no owner, so the decision needs all stacks that it
/// concerns. The refusal does not say which these are, nor whether the path is known.
fn check_change(user: User, data: &DataId) -> Result<(), Refusal> {
    if let DataId::Volume(name) = data {
        return Subject::Volume(name).check_change(user.state, user.rights);
    }
    let stacks = list_concerned_stacks(user.state, data);
    if !stacks.is_empty() && stacks.iter().all(|stack| user.rights.allows(Action::Deploy, stack)) {
        return Ok(());
    }
    user.rights.check_anywhere(Action::Manage)
}

/// Returns the stacks of the services that have written data, or wait for it.
fn list_concerned_stacks<'a>(state: &'a State, data: &DataId) -> BTreeSet<&'a str> {
    let Some(record) = state.find_data(data) else { return BTreeSet::new() };
    let waiting = record.list_missing().filter_map(|node| state.find_task_waiting_for(data, node));
    let waiting = waiting.filter_map(|task| state.service(task.service));
    let writers = record.list_writers().iter().filter(|writer| !writer.is_run());
    writers
        .map(|writer| &*writer.service.stack)
        .chain(waiting.map(|service| find_service_owner(&service.name, &service.spec)))
        .collect()
}

fn describe(state: &State, action: &str, data: &DataId) -> AuditEntry {
    match data {
        DataId::Volume(name) => entry_for_volume(state, action, name),
        DataId::Path(path) => {
            let stacks = Vec::from_iter(list_concerned_stacks(state, data)).join(",");
            AuditEntry::new(action, path.to_string()).in_stack(&stacks)
        }
    }
}
