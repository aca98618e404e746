//! Holders of certificates, and the rotation of the authority: who has a certificate, which are revoked, and who still
//! needs the new authority.

use super::{
    Rejection, State,
    cluster::rotate_token,
    domain::Domain,
    handler::{Handler, Rules, redact_text},
};
use crate::{
    command::Command,
    event::Event,
    ids::Timestamp,
    level::Level,
    model::{
        AccessKind, AccessRecord, AccessValue, AccountKind, AuditEntry, CertificateHolder, HolderRole,
        JoinRole, NewAuthority, NodeState, Rotation,
    },
};
use std::{collections::BTreeMap, sync::Arc};

/// Identity that can have a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownIdentity<'a> {
    /// Role.
    pub role: HolderRole,
    /// Name for users: that of the controller, node or account, or else the id.
    pub name: &'a str,
    /// Time since which the cluster knows it.
    pub created: Timestamp,
    /// Its record, if it has one.
    pub holder: Option<&'a CertificateHolder>,
    /// True if the end of the running rotation would lock it out.
    pub needs_new_authority: bool,
    /// True if the last rotation has ended without it, and it has not got new credentials since.
    pub is_locked_out: bool,
    id: String,
    /// Time at which it has got its credentials.
    admitted: Timestamp,
}

/// Returns the time at which an account has got its credentials. The reset of a token sets `created`, and each login `updated`.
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

    /// Returns whether the last rotation has ended without the account with this id, and it has not got new credentials since.
    #[must_use]
    pub fn is_account_locked_out(&self, id: &str) -> bool {
        let record = self.account(id).and_then(|(name, _)| self.access_record(AccessKind::Account, name));
        record.is_some_and(|record| self.has_missed_rotation(HolderRole::User, id, find_admission(record)))
    }

    fn has_missed_rotation(&self, role: HolderRole, id: &str, admitted: Timestamp) -> bool {
        self.cluster.as_ref().and_then(|info| info.locked_out.get(&role)?.get(id)) == Some(&admitted)
    }

    /// Returns the controllers, nodes, registries, admins and accounts.
    #[must_use]
    pub fn list_identities(&self) -> Vec<KnownIdentity<'_>> {
        let describe = |role, id: &str, name, created| {
            let holder = self.certificate_holder(role, id).map(Arc::as_ref);
            let needs_new_authority =
                self.rotation().is_some() && holder.is_none_or(|holder| !holder.has_new_authority);
            let is_locked_out = self.has_missed_rotation(role, id, created);
            KnownIdentity {
                role,
                name,
                created,
                holder,
                needs_new_authority,
                is_locked_out,
                id: id.to_owned(),
                admitted: created,
            }
        };
        let mut identities = Vec::new();
        for controller in self.controllers() {
            identities.push(describe(
                HolderRole::Controller,
                &controller.id.to_string(),
                &controller.name,
                controller.joined,
            ));
        }
        for node in self.nodes() {
            let mut known = describe(HolderRole::Agent, &node.id.to_string(), &node.name, node.joined);
            // It may have got the new authority without confirming that.
            known.is_locked_out &= node.status.state != NodeState::Ready;
            identities.push(known);
        }
        for holder in self.certificate_holders().filter(|holder| holder.role.is_revocable()) {
            let mut known = describe(holder.role, &holder.id, &holder.id, holder.created);
            // A controller renews an `admin.json` that nobody has used yet.
            known.needs_new_authority &= holder.revoked.is_none() && holder.used.is_some();
            known.is_locked_out &= holder.revoked.is_none() && holder.used.is_none();
            identities.push(known);
        }
        for record in self.access_records(AccessKind::Account) {
            let AccessValue::Account(account) = &record.value else { continue };
            let mut known = describe(HolderRole::User, &account.id, &record.name, record.created);
            let is_older = self.rotation().is_some_and(|rotation| record.created < rotation.started);
            // The text of a token names its authority, so a new certificate does not help it.
            known.needs_new_authority |= account.kind == AccountKind::Token;
            known.needs_new_authority &= is_older && account.expires.is_none_or(|expires| expires > self.now);
            // A user whose code has expired has no access to lose.
            let code_end = account.secret.as_ref().and_then(|secret| secret.expires);
            known.needs_new_authority &=
                self.level < Level::SIXTH || code_end.is_none_or(|end| end > self.now);
            (known.admitted, known.is_locked_out) =
                (find_admission(record), self.is_account_locked_out(&account.id));
            identities.push(known);
        }
        identities
    }

    pub(super) fn insert_holder(&mut self, holder: Arc<CertificateHolder>) {
        self.holders.entry(holder.role).or_default().insert(holder.id.clone(), holder);
    }

    /// Replaces the authority, and deletes what only the rotation needed.
    pub(super) fn finish_rotation(&mut self) {
        let mut locked_out: BTreeMap<HolderRole, BTreeMap<String, Timestamp>> = BTreeMap::new();
        for known in self.list_identities() {
            if self.level >= Level::SIXTH && (known.needs_new_authority || known.is_locked_out) {
                locked_out.entry(known.role).or_default().insert(known.id, known.admitted);
            }
        }
        let Some(info) = &mut self.cluster else { return };
        let Some(rotation) = info.rotation.take() else { return };
        info.locked_out = locked_out;
        if info.first_authority.is_empty() {
            info.first_authority = rotation.authority.replaced_hash;
        }
        (info.ca_cert, info.ca_key) = (rotation.authority.ca_cert, rotation.authority.ca_key);
        let holders = std::mem::take(&mut self.holders);
        for holder in
            holders.values().flat_map(imbl::OrdMap::values).filter(|holder| holder.role.is_revocable())
        {
            // Whoever has missed the rotation is locked out, so the next one need not wait for it.
            let used = holder.used.clone().filter(|_| holder.has_new_authority);
            self.insert_holder(Arc::new(CertificateHolder {
                has_new_authority: false,
                used,
                ..(**holder).clone()
            }));
        }
    }
}

/// Largest number of holders that an error names.
const MAX_NAMED_HOLDERS: usize = 5;

fn find_or_create(state: &State, role: HolderRole, id: &str) -> CertificateHolder {
    let create = || CertificateHolder {
        role,
        id: id.to_owned(),
        created: state.now(),
        used: None,
        revoked: None,
        has_new_authority: false,
    };
    state.certificate_holder(role, id).map_or_else(create, |holder| (**holder).clone())
}

pub(crate) fn record<'a>(
    role: HolderRole,
    id: &'a str,
    address: Option<&'a str>,
    authority: Option<&'a str>,
) -> Handler<'a> {
    Rules::for_controllers(Level::FIFTH).with_events(move |state| {
        let is_new = state.rotation().is_some_and(|rotation| Some(&*rotation.authority.hash) == authority);
        if !role.is_revocable() && !is_new {
            return Vec::new();
        }
        let mut holder = find_or_create(state, role, id);
        holder.has_new_authority |= is_new;
        if let Some(address) = address {
            holder.used = Some((state.now(), address.to_owned()));
        }
        vec![Event::HolderRecorded { holder: Arc::new(holder) }]
    })
}

pub(crate) fn revoke(role: HolderRole, id: &str) -> Handler<'_> {
    let audit = move |_: &State| AuditEntry::new("certificate.revoke", format!("{role} {id}"));
    Rules::for_admins(Level::FIFTH, audit).with_effects(move |state| {
        if !role.is_revocable() {
            return Err(Rejection::Invalid(format!(
                "only the certificates of admins and registries are revoked; to lock out {role} {id}, remove it from the cluster"
            )));
        }
        let mut holder = find_or_create(state, role, id);
        holder.revoked.get_or_insert(state.now());
        Ok(vec![Event::HolderRecorded { holder: Arc::new(holder) }])
    })
}

pub(crate) fn start_rotation<'a>(
    authority: &'a NewAuthority,
    tokens: &'a BTreeMap<JoinRole, String>,
) -> Handler<'a> {
    let audit = move |_: &State| AuditEntry::new("authority.rotate", &authority.hash);
    let redact = |command: &mut Command| {
        if let Command::StartRotation { authority, tokens } = command {
            redact_text(&mut authority.ca_key);
            tokens.values_mut().for_each(redact_text);
        }
    };
    let rules = Rules::for_admins(Level::FIFTH, audit).with_secrets(redact);
    rules.with_effects(move |state| {
        if state.rotation().is_some() {
            return Err(Rejection::Conflict(
                "a rotation of the authority is running; `wharf certificate ls` shows its state".to_owned(),
            ));
        }
        let rotation = Box::new(Rotation { authority: authority.clone(), started: state.now() });
        let mut events = vec![Event::RotationStarted { rotation }];
        // Whoever has the old key from a backup also has the old secrets, and could join with them afterwards.
        for (role, secret) in tokens {
            events.extend(
                rotate_token(*role, secret, state.token(*role).and_then(|token| token.expires))
                    .derive_events(state)?,
            );
        }
        Ok(events)
    })
}

pub(crate) fn finish_rotation(force: bool) -> Handler<'static> {
    let audit = move |_: &State| {
        AuditEntry::new("authority.finish-rotation", "").with_detail(if force { "forced" } else { "" })
    };
    Rules::for_admins(Level::FIFTH, audit).with_effects(move |state| {
        if state.rotation().is_none() {
            return Err(Rejection::Precondition(
                "no rotation of the authority is running; to start one: wharf certificate rotate-authority"
                    .to_owned(),
            ));
        }
        let identities = state.list_identities();
        let waiting: Vec<String> = identities
            .iter()
            .filter(|known| known.needs_new_authority)
            .map(|known| format!("{} {}", known.role, known.name))
            .collect();
        if !waiting.is_empty() && !force {
            let more = if waiting.len() > MAX_NAMED_HOLDERS { " and others" } else { "" };
            return Err(Rejection::Precondition(format!(
                "the new authority is still unknown to {}{more}; see `wharf certificate ls`, or lock them out with --force",
                waiting[..waiting.len().min(MAX_NAMED_HOLDERS)].join(", ")
            )));
        }
        // A stolen certificate of the old authority may have logged a browser in.
        Ok([Event::RotationFinished].into_iter().chain(super::console_sessions::end_all(state)).collect())
    })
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
