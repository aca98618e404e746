//! Stores and queries the records of access control: accounts, groups, permits, quotas and OpenID Connect
//! providers. Also remembers removed accounts, so that their old identity tokens stay invalid.
//!
//! A *login* is an account whose holder proves its identity with an identity token of such a provider. The
//! field `secret` of a login is not a password. It has the hash of the *subject* that the tokens must name,
//! and the issue time (`issued`) of the token with which the holder has last logged in.

use super::{
    ReconcileQueue, State,
    domain::{Domain, advance_next_id},
    redaction::redact_text,
};
use crate::event::Event;
use imbl::{OrdMap, Vector};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use wharf_model::{
    AccessKind, AccessRecord, AccessValue, Account, AccountKind, Permit, Quota, RemovedAccount, STACK_LABEL,
    ids::Timestamp,
};

/// Shortest time for which a removed account is remembered. Older entries are dropped only when another
/// account is removed. The certificates of users last as long by default.
const REMOVED_RETENTION: Duration = Duration::from_secs(90 * 24 * 3600);

/// Reason why an account ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EndCause {
    /// A command has removed or reset this very account.
    Direct,
    /// The account is a login, and ends because its provider was changed or removed.
    Provider,
}

/// Records by kind and name, with an index.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AccessRecords {
    pub(super) records: OrdMap<(AccessKind, Arc<str>), Arc<AccessRecord>>,
    /// Accounts by their ids.
    pub(super) accounts: OrdMap<Arc<str>, Arc<AccessRecord>>,
    /// Removed accounts, oldest first.
    pub(crate) removed: Vector<Arc<RemovedAccount>>,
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

    /// Returns the name that the account with this id had, if it was removed lately.
    #[must_use]
    pub fn find_removed_name(&self, id: &str) -> Option<&Arc<str>> {
        self.access.removed.iter().rev().find(|account| *account.id == *id).map(|account| &account.name)
    }

    /// Returns the time up to which a subject's identity tokens are revoked, because its account was removed.
    /// Tokens that were issued later are not affected. Returns `None` if no tokens are revoked.
    #[must_use]
    pub fn find_token_cutoff(&self, subject_hash: &str) -> Option<Timestamp> {
        let logins = self.access.removed.iter().filter_map(|account| account.login.as_ref());
        logins.filter(|login| login.hash == subject_hash).filter_map(|login| login.issued).max()
    }

    /// Adds an account that is about to be removed to the removed accounts, which exist from feature level 6
    /// on.
    ///
    /// For a login, this also stores the cutoff that `find_token_cutoff` returns:
    ///
    /// * `EndCause::Direct`: all tokens that were issued up to now are revoked.
    /// * `EndCause::Provider`: only tokens up to that of the latest login are revoked. The provider's new
    ///   rules judge later tokens.
    fn record_end_of_account(&mut self, name: &Arc<str>, cause: EndCause) {
        let record = self.access_record(AccessKind::Account, name);
        let Some(AccessValue::Account(account)) = record.map(|record| &record.value) else { return };
        // Only a login needs its `secret` kept, whose `issued` serves as the cutoff from now on.
        let mut login = if account.kind == AccountKind::Login { account.secret.clone() } else { None };
        if cause == EndCause::Direct
            && let Some(login) = &mut login
        {
            // The provider's clock may be ahead, so the latest login can be later than now.
            login.issued = login.issued.max(Some(self.now));
        }
        let ended = RemovedAccount { id: account.id.clone(), name: name.clone(), removed: self.now, login };
        let now = self.now;
        let removed = &mut self.access.removed;
        while removed.front().is_some_and(|oldest| now.duration_since(oldest.removed) > REMOVED_RETENTION) {
            removed.pop_front();
        }
        removed.push_back(Arc::new(ended));
    }

    /// Returns the labels for a network, secret or config that a stack gives up, by declaring it as external.
    /// In a cluster with accounts, a label with the stack's name is added, so that the stack's users keep
    /// their access to the object.
    pub(crate) fn add_former_stack_label(
        &self,
        labels: &BTreeMap<String, String>,
        stack: &str,
    ) -> BTreeMap<String, String> {
        let mut labels = labels.clone();
        if !self.access.accounts.is_empty() {
            labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
        }
        labels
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

/// Hides the secrets in a record.
pub(crate) fn redact_access(value: &mut AccessValue) {
    match value {
        AccessValue::Account(account) => {
            if let Some(secret) = &mut account.secret {
                redact_text(&mut secret.hash);
            }
        }
        AccessValue::Provider(provider) if !provider.client_secret.is_empty() => {
            redact_text(&mut provider.client_secret);
        }
        _ => {}
    }
}

pub(super) fn redact_removed_account(account: &mut RemovedAccount) {
    if let Some(login) = &mut account.login {
        redact_text(&mut login.hash);
    }
}

/// Events about access records. The history has none of them, because all users read it. The audit log has
/// their commands.
pub(crate) struct Accounts;

impl Domain for Accounts {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::AccessStored { record } => {
                advance_next_id(state, record.version);
                if let AccessValue::Account(account) = &record.value
                    && state.account(&account.id).is_none()
                {
                    // A reset replaces the account of this name by one with another id.
                    state.record_end_of_account(&record.name, EndCause::Direct);
                }
                state.access.insert(record.clone());
            }
            Event::AccessRemoved { kind, name, is_direct } => {
                if *kind == AccessKind::Account {
                    let cause = if *is_direct { EndCause::Direct } else { EndCause::Provider };
                    state.record_end_of_account(name, cause);
                }
                state.access.remove(*kind, name);
            }
            _ => {}
        }
    }

    fn wake(&self, queue: &mut ReconcileQueue, _: &State, event: &Event) {
        // The scheduler leaves a task without a node if it may not use a volume, or the namespaces of another
        // task (`check_late_volume`, `check_late_entry`). A new permit can allow that, so the scheduler tries
        // again.
        queue.needs_scheduling |= matches!(event, Event::AccessStored { .. });
    }
}
