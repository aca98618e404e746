//! Accounts, as admins read them.

use super::{Filter, SortKey, View};
use crate::core::Core;
use wharf_model::{AccessKind, AccessRecord};
use wharf_proto::v1::{self, access_record::Value};
use wharf_replicated::{
    access::{Action, Rights},
    state::State,
};

impl View for v1::AccessRecord {
    const ACTION: Action = Action::Manage;
    const ALLOWS_STALE: bool = false;

    fn select(filter: &Filter, _: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)> {
        let selected =
            state.access_records(AccessKind::Account).filter(|record| filter.selects_name(&record.name));
        selected.map(|record| (SortKey::from_name(&record.name), convert_record(state, record)))
    }

    /// Non-admin users see no accounts.
    fn restrict(&mut self, _: &State, _: &Rights) -> bool {
        false
    }
}

/// Converts an account or another record of access rights, without the hash of a secret.
pub(crate) fn convert_record(state: &State, record: &AccessRecord) -> v1::AccessRecord {
    let mut converted = v1::AccessRecord::from(record);
    if let Some(Value::Account(message)) = &mut converted.value {
        message.locked_out = state.is_account_locked_out(&message.id);
    }
    converted
}
