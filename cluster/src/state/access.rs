//! Accounts, groups, permits, quotas and providers in the state, and queries for them.

use super::State;
use crate::{
    access::STACK_LABEL,
    model::{AccessKind, AccessRecord, AccessValue, Account, Permit, Quota},
};
use imbl::OrdMap;
use std::{collections::BTreeMap, sync::Arc};

/// Records by kind and name, with an index.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct AccessRecords {
    pub(super) records: OrdMap<(AccessKind, Arc<str>), Arc<AccessRecord>>,
    /// Accounts by their ids.
    accounts: OrdMap<Arc<str>, Arc<AccessRecord>>,
}

impl AccessRecords {
    pub(super) fn insert(&mut self, record: Arc<AccessRecord>) {
        let kind = record.value.kind();
        self.remove(kind, &record.name);
        if let AccessValue::Account(account) = &record.value {
            self.accounts.insert(account.id.clone(), record.clone());
        }
        self.records.insert((kind, record.name.clone()), record);
    }

    pub(super) fn remove(&mut self, kind: AccessKind, name: &Arc<str>) {
        if let Some(record) = self.records.remove(&(kind, name.clone()))
            && let AccessValue::Account(account) = &record.value
        {
            self.accounts.remove(&account.id);
        }
    }
}

impl State {
    /// Returns the record of a kind with this name.
    #[must_use]
    pub fn access_record(&self, kind: AccessKind, name: &str) -> Option<&Arc<AccessRecord>> {
        self.access.records.get(&(kind, Arc::from(name)))
    }

    /// Returns the records of a kind, sorted by name.
    pub fn access_records(&self, kind: AccessKind) -> impl Iterator<Item = &Arc<AccessRecord>> {
        let records = self.access.records.range((kind, Arc::from(""))..);
        records.take_while(move |((other, _), _)| *other == kind).map(|(_, record)| record)
    }

    /// Returns the account with this id, and its name.
    #[must_use]
    pub fn account(&self, id: &str) -> Option<(&Arc<str>, &Account)> {
        let record = self.access.accounts.get(id)?;
        match &record.value {
            AccessValue::Account(account) => Some((&record.name, account)),
            _ => None,
        }
    }

    /// Returns the labels of an object that its stack declares as external from now on. In a cluster with users, they name the
    /// stack, so that its users keep their access.
    pub(super) fn label_released(
        &self,
        labels: &BTreeMap<String, String>,
        stack: &str,
    ) -> BTreeMap<String, String> {
        let owner = (!self.access.accounts.is_empty()).then(|| (STACK_LABEL.to_owned(), stack.to_owned()));
        labels.clone().into_iter().chain(owner).collect()
    }

    /// Returns all permits.
    pub fn permits(&self) -> impl Iterator<Item = &Permit> {
        self.access_records(AccessKind::Permit).filter_map(|record| match &record.value {
            AccessValue::Permit(permit) => Some(permit),
            _ => None,
        })
    }

    /// Returns all quotas with their names.
    pub fn quotas(&self) -> impl Iterator<Item = (&str, &Quota)> {
        self.access_records(AccessKind::Quota).filter_map(|record| match &record.value {
            AccessValue::Quota(quota) => Some((&*record.name, quota)),
            _ => None,
        })
    }
}
