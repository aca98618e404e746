//! The identities that have certificates of the cluster's CA ("authority"), and the rotation of that CA.
//!
//! During a rotation, both CAs are trusted, and a `CertificateHolder` records who has stored the new CA. An
//! admin can force the end of the rotation earlier. Identities without the new CA are then *locked out* until
//! they get new credentials, and the state remembers them so that users can be told.

use super::{State, domain::Domain};
use crate::event::Event;
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    AccessKind, AccessRecord, AccessValue, Account, AccountKind, CertificateHolder, HolderRole, NodeState,
    Rotation, ids::Timestamp, level::Level,
};

/// Identity that can have a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownIdentity<'a> {
    /// Role in the identity's certificate.
    pub role: HolderRole,
    /// Name for users: the name of the controller, node or account, or else the id.
    pub name: &'a str,
    /// Time since which the cluster knows it.
    pub created: Timestamp,
    /// Its record, if it has one. Only registries and admins have a record outside of a rotation.
    pub holder: Option<&'a CertificateHolder>,
    /// True if the end of the running rotation would lock it out.
    pub needs_new_authority: bool,
    /// True if the last rotation has ended without it, and it has not got new credentials since.
    pub is_locked_out: bool,
    id: String,
    /// Time at which it has got its credentials.
    admitted: Timestamp,
}

/// Returns the time at which an account has got its credentials. The reset of a token or a user sets
/// `created`, and each login `updated`.
fn find_admission(record: &AccessRecord) -> Timestamp {
    let is_login =
        matches!(&record.value, AccessValue::Account(account) if account.kind == AccountKind::Login);
    if is_login { record.updated } else { record.created }
}

impl State {
    /// Returns the record of an identity.
    #[must_use]
    pub fn certificate_holder(&self, role: HolderRole, id: &str) -> Option<&Arc<CertificateHolder>> {
        self.holders.get(&role)?.get(id)
    }

    /// Returns the records of all identities, sorted by role and id.
    pub fn certificate_holders(&self) -> impl Iterator<Item = &Arc<CertificateHolder>> {
        self.holders.values().flat_map(imbl::OrdMap::values)
    }

    /// Returns whether the certificates of an identity are revoked.
    #[must_use]
    pub fn is_revoked(&self, role: HolderRole, id: &str) -> bool {
        self.certificate_holder(role, id).is_some_and(|holder| holder.revoked.is_some())
    }

    /// Returns the ids of the revoked identities of a role.
    pub fn revoked_ids(&self, role: HolderRole) -> impl Iterator<Item = &str> {
        let holders = self.holders.get(&role).into_iter().flat_map(imbl::OrdMap::values);
        holders.filter(|holder| holder.revoked.is_some()).map(|holder| holder.id.as_str())
    }

    /// Returns the running rotation of the authority.
    #[must_use]
    pub fn rotation(&self) -> Option<&Rotation> {
        self.cluster.as_ref()?.rotation.as_deref()
    }

    /// Returns whether the last rotation has ended without the account with this id, and it has not got new
    /// credentials since.
    #[must_use]
    pub fn is_account_locked_out(&self, id: &str) -> bool {
        let record = self.account(id).and_then(|(name, _)| self.access_record(AccessKind::Account, name));
        record.is_some_and(|record| self.has_missed_rotation(HolderRole::User, id, find_admission(record)))
    }

    /// Returns whether the last rotation has locked out an identity that got its present credentials at
    /// `admitted`. New credentials change that time, and so end the lockout.
    fn has_missed_rotation(&self, role: HolderRole, id: &str, admitted: Timestamp) -> bool {
        self.cluster.as_ref().and_then(|info| info.locked_out.get(&role)?.get(id)) == Some(&admitted)
    }

    /// Returns the controllers, nodes, registries, admins and accounts.
    #[must_use]
    pub fn list_identities(&self) -> Vec<KnownIdentity<'_>> {
        let mut identities = Vec::new();
        for controller in self.controllers() {
            let id = controller.id.to_string();
            identities.push(self.describe_identity(
                HolderRole::Controller,
                &id,
                &controller.name,
                controller.joined,
            ));
        }
        for node in self.nodes() {
            let mut identity =
                self.describe_identity(HolderRole::Agent, &node.id.to_string(), &node.name, node.joined);
            // A ready node is evidently not locked out. It has got the new authority without confirming that.
            if node.status.state == NodeState::Ready {
                identity.is_locked_out = false;
            }
            identities.push(identity);
        }
        // The revocable roles are registries and admins, which the state knows only by their records.
        for holder in self.certificate_holders().filter(|holder| holder.role.is_revocable()) {
            let mut identity = self.describe_identity(holder.role, &holder.id, &holder.id, holder.created);
            let is_valid = holder.revoked.is_none();
            // A rotation does not wait for a certificate that nobody has used, such as a new `admin.json`,
            // which a controller renews itself.
            identity.needs_new_authority &= is_valid && holder.used.is_some();
            // `finish_rotation` clears `used` for those that it locks out, so a later use shows new
            // credentials.
            identity.is_locked_out &= is_valid && holder.used.is_none();
            identities.push(identity);
        }
        for record in self.access_records(AccessKind::Account) {
            let AccessValue::Account(account) = &record.value else { continue };
            let mut identity =
                self.describe_identity(HolderRole::User, &account.id, &record.name, record.created);
            // The text of a token names its authority, so a new certificate does not help a token.
            let depends_on_old_authority = identity.needs_new_authority || account.kind == AccountKind::Token;
            // Only an account from before the rotation that still has access can be locked out by it.
            let predates_rotation = self.rotation().is_some_and(|rotation| record.created < rotation.started);
            identity.needs_new_authority =
                depends_on_old_authority && predates_rotation && self.has_unexpired_access(account);
            identity.admitted = find_admission(record);
            identity.is_locked_out = self.is_account_locked_out(&account.id);
            identities.push(identity);
        }
        identities
    }

    /// Describes an identity by the rules that all roles share. `list_identities` adds the exceptions of each
    /// role.
    fn describe_identity<'a>(
        &'a self,
        role: HolderRole,
        id: &str,
        name: &'a str,
        created: Timestamp,
    ) -> KnownIdentity<'a> {
        let holder = self.certificate_holder(role, id).map(Arc::as_ref);
        KnownIdentity {
            role,
            name,
            created,
            holder,
            needs_new_authority: self.rotation().is_some()
                && holder.is_none_or(|holder| !holder.has_new_authority),
            is_locked_out: self.has_missed_rotation(role, id, created),
            id: id.to_owned(),
            admitted: created,
        }
    }

    /// Returns whether an account has access to lose: it has not expired, and neither has its secret, such as
    /// a user's one-time code. The secret only counts from feature level 6 on.
    fn has_unexpired_access(&self, account: &Account) -> bool {
        let code_end = account.secret.as_ref().and_then(|secret| secret.expires);
        account.expires.is_none_or(|expires| expires > self.now)
            && (self.level < Level::LOCKOUT_TRACKING || code_end.is_none_or(|end| end > self.now))
    }

    pub(super) fn insert_holder(&mut self, holder: Arc<CertificateHolder>) {
        self.holders.entry(holder.role).or_default().insert(holder.id.clone(), holder);
    }

    /// Replaces the authority, records who is locked out (from feature level 6 on), and deletes the records
    /// that only the rotation needed.
    pub(super) fn finish_rotation(&mut self) {
        let mut locked_out: BTreeMap<HolderRole, BTreeMap<String, Timestamp>> = BTreeMap::new();
        for identity in self.list_identities() {
            if identity.needs_new_authority || identity.is_locked_out {
                locked_out.entry(identity.role).or_default().insert(identity.id, identity.admitted);
            }
        }
        let Some(info) = &mut self.cluster else { return };
        let Some(rotation) = info.rotation.take() else { return };
        info.locked_out = locked_out;
        // Docker's API derives the cluster's id from the first authority, so its hash is kept.
        if info.first_authority.is_empty() {
            info.first_authority = rotation.authority.replaced_hash;
        }
        info.ca_cert = rotation.authority.ca_cert;
        info.ca_key = rotation.authority.ca_key;
        let holders = std::mem::take(&mut self.holders);
        for holder in
            holders.values().flat_map(imbl::OrdMap::values).filter(|holder| holder.role.is_revocable())
        {
            // Whoever has missed the rotation is locked out. Its certificate counts as unused, so that the
            // next rotation does not wait for it.
            let used = if holder.has_new_authority { holder.used.clone() } else { None };
            self.insert_holder(Arc::new(CertificateHolder {
                has_new_authority: false,
                used,
                ..(**holder).clone()
            }));
        }
    }
}

/// Events about holders and the authority.
pub(crate) struct Certificates;

impl Domain for Certificates {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::HolderRecorded { holder } => state.insert_holder(holder.clone()),
            Event::RotationStarted { rotation } => {
                if let Some(info) = &mut state.cluster {
                    info.rotation = Some(rotation.clone());
                }
            }
            Event::RotationFinished => state.finish_rotation(),
            _ => {}
        }
    }
}
