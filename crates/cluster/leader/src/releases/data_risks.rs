//! Checks a finished rollback: which of its effects on written data (see [`crate::data_effects`]) put that
//! data at risk.
//!
//! Most effects of a return are harmless, because the earlier release had them too. So each is compared with
//! what has really run since. The names of the services do not matter, and neither does the kind of storage.

use crate::data_effects::{DataEffect, DeclaredVolumes, EffectKind, find_started_spec, list_data_effects};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    DataId, ImageParts, Progress, Service, ServiceName, ServiceSpec, Slot, Stack, has_same_digest,
    planted_bugs::{self, Bug},
    strip_digest,
};
use wharf_replicated::{
    command::{Rollback, UnstartedImage},
    directories::find_hidden_volume,
    event::Event,
    handlers::derive_rollback,
    state::{
        State,
        dependency::{has_finished, is_one_shot},
    },
};

/// Harm that the return of a service may do to its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataRisk {
    /// Service that returns, or is removed.
    pub service: ServiceName,
    /// Data at risk.
    pub data: DataId,
    /// What would happen to it.
    pub kind: RiskKind,
    /// The same service under another name: the rollback removes one of the two, and creates the other.
    pub(super) counterpart: Option<String>,
    /// True if the service returns to data that another one has to leave first, so it cannot return alone.
    pub(super) displaces_other: bool,
}

/// Kind of a [`DataRisk`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RiskKind {
    /// Another image has started on the data, and may have converted it.
    EarlierImage {
        /// That image, for people.
        converter: String,
        /// Full name of the image to which the service returns.
        earlier: String,
    },
    /// Another service goes on writing the data, and has never shared it with the one that returns. The text
    /// names it only within its stack, because the users of this one may not know others.
    SecondWriter(String),
    /// The service has started on the data, and would go on without it.
    LeftData,
    /// The service would write the data again, and this global service would not see that.
    HiddenFrom(ServiceName),
}

impl DataRisk {
    /// Says what would happen to the data.
    #[must_use]
    pub fn describe(&self) -> String {
        let data = &self.data;
        match &self.kind {
            RiskKind::EarlierImage { converter, earlier } => {
                let earlier = match strip_digest(earlier) {
                    earlier if earlier == converter => "its earlier build",
                    earlier => earlier,
                };
                format!(
                    "{converter} has started on its data, and may have converted it; {earlier} may fail on that \
                     data, or damage it"
                )
            }
            RiskKind::SecondWriter(other) => format!("it would write to {data} together with {other}"),
            RiskKind::HiddenFrom(reader) => {
                format!("it would write to {data}, which the global service {reader} cannot see")
            }
            RiskKind::LeftData => {
                format!(
                    "it has started on {data}, and its earlier version does not get what it has written there"
                )
            }
        }
    }
}

/// Returns the risk that the service which a user has named in `rollback` takes. The other services of a
/// rollback take none.
#[must_use]
pub fn find_undo_risk(state: &State, rollback: &Rollback) -> Option<DataRisk> {
    let named = rollback.named.as_deref()?;
    let events = derive_rollback(state, rollback).ok()?;
    list_risks(state, rollback, &events).into_iter().find(|risk| *risk.service.service == *named)
}

/// Returns whether a service runs a canary that can write only to data which its old tasks use at the same
/// time. To keep such a canary would protect nothing.
#[must_use]
pub fn shares_all_data_with_canary(state: &State, service: &Service) -> bool {
    let rollout = service.rollout.as_ref().filter(|_| service.runs_canary());
    let Some(old) = rollout.and_then(|rollout| service.templates.get(&rollout.from)) else { return false };
    let of_other_slot = state.list_data_mounts(&service.name, &old.spec.container, Slot::Replica(2));
    let own = state.list_data_mounts(&service.name, &service.spec.template.container, Slot::Replica(1));
    own.iter().all(|mount| !mount.is_writable || of_other_slot.iter().any(|other| other.data == mount.data))
}

/// Returns the first risk of each service in a rollback with these `events`. For an existing service, a
/// second writer counts before the risks to which a user can consent.
pub(super) fn list_risks(state: &State, rollback: &Rollback, events: &[Event]) -> Vec<DataRisk> {
    let Some(stack) = state.stack(&rollback.spec.name) else { return Vec::new() };
    let after = state.with_events(events);
    let effects = list_data_effects(state, &after, &stack.name, &DeclaredVolumes::new());
    let check = Check::new(state, &after, stack, rollback);
    let mut risks = BTreeMap::new();
    for effect in effects.iter().filter(|effect| *effect.service.stack == *stack.name) {
        let prevails = matches!(effect.kind, EffectKind::AnotherWriter { .. })
            && state.service_named(&effect.service).is_some();
        if (prevails || !risks.contains_key(&effect.service))
            && let Some(risk) = check.judge(effect)
        {
            risks.insert(effect.service.clone(), risk);
        }
    }
    let readers = check.started.keys().filter_map(|name| check.judge_reader(name));
    let hiders = after.services_of(&stack.name).filter_map(|service| check.judge_hiding(&after, service));
    for risk in readers.chain(hiders) {
        risks.entry(risk.service.clone()).or_insert(risk);
    }
    risks.into_values().collect()
}

/// Returns the present image of a service, if it may only get the spec `restored` because that image has not
/// started yet.
pub(super) fn find_unstarted_image(
    state: &State,
    stack: &Stack,
    service: &Service,
    restored: Option<&ServiceSpec>,
) -> Option<UnstartedImage> {
    let name = &*service.name.service;
    let (release, change) = stack.list_changes(name).find(|(_, change)| change.replaces_tasks)?;
    let (spec, image) = (&*service.spec, get_image(&service.spec));
    let is_waiting =
        change.progress == Progress::Waiting && !state.may_have_run(service, image, release.created);
    if !is_waiting || is_job(state, &service.name, spec) {
        return None;
    }
    let list_data = |other: &ServiceSpec| state.list_writable_data(&service.name, other, &[spec]);
    let data = list_data(spec);
    let matters = restored.is_none_or(|restored| {
        can_convert(spec, restored, /* is_renamed */ false) || list_data(restored) != data
    });
    (matters && !data.is_empty()).then(|| UnstartedImage {
        service: name.to_owned(),
        image: image.to_owned(),
        since: release.created,
    })
}

/// Spec of a service, with the data that it can write and the paths of that data.
struct Writer<'a> {
    spec: &'a ServiceSpec,
    data: BTreeMap<DataId, Arc<str>>,
}

/// The services of a stack as they have run, and as a rollback leaves them. Jobs are left out, because one
/// that returns does not run.
struct Check<'a> {
    state: &'a State,
    stack: &'a Stack,
    /// The last spec of each service that may have started, also if the service has been removed.
    started: BTreeMap<&'a str, Writer<'a>>,
    restored: BTreeMap<&'a str, Writer<'a>>,
    /// Existing services that the rollback takes off data on which they have started.
    leaving: BTreeMap<DataId, &'a str>,
    /// Services that the rollback creates again, by the repository of their image and the path of their data.
    revived: BTreeMap<(&'a str, Arc<str>), &'a str>,
    /// Data that a restored service can write.
    kept_data: BTreeSet<DataId>,
}

impl<'a> Check<'a> {
    fn new(state: &'a State, after: &State, stack: &'a Stack, rollback: &'a Rollback) -> Self {
        let mut check = Check {
            state,
            stack,
            started: BTreeMap::new(),
            restored: BTreeMap::new(),
            leaving: BTreeMap::new(),
            revived: BTreeMap::new(),
            kept_data: BTreeSet::new(),
        };
        let changed = stack.releases.iter().flat_map(|release| release.services.keys());
        let names: BTreeSet<&str> =
            changed.chain(rollback.spec.services.keys()).map(String::as_str).collect();
        for name in names {
            let service = ServiceName::new(&stack.name, name);
            let specs = [find_started_spec(state, stack, &service), rollback.spec.services.get(name)];
            // Fewer replicas are no risk, so both specs are compared in the same slots.
            let sizes = Vec::from_iter(specs.into_iter().flatten());
            let describe = |known: &State, spec: Option<&'a ServiceSpec>| {
                let spec = spec.filter(|spec| !is_job(state, &service, spec))?;
                Some(Writer { spec, data: known.list_writable_data(&service, spec, &sizes) })
            };
            check.add(name, describe(state, specs[0]), describe(after, specs[1]));
        }
        check
    }

    fn add(&mut self, name: &'a str, started: Option<Writer<'a>>, restored: Option<Writer<'a>>) {
        if self.state.service_named(&ServiceName::new(&self.stack.name, name)).is_some() {
            let had = started.iter().flat_map(|started| started.data.keys());
            let left = had.filter(|data| restored.as_ref().is_none_or(|own| !own.data.contains_key(*data)));
            self.leaving.extend(left.map(|data| (data.clone(), name)));
        } else if let Some(restored) = &restored {
            let repository = get_repository(restored.spec);
            self.revived.extend(restored.data.values().map(|target| ((repository, target.clone()), name)));
        }
        self.kept_data.extend(restored.iter().flat_map(|restored| restored.data.keys().cloned()));
        self.started.extend(started.map(|started| (name, started)));
        self.restored.extend(restored.map(|restored| (name, restored)));
    }

    fn judge(&self, effect: &DataEffect) -> Option<DataRisk> {
        let (kind, counterpart) = match &effect.kind {
            EffectKind::AnotherWriter { other } => {
                let is_known = other.stack == effect.service.stack;
                let name = if is_known { other.to_string() } else { "a service of another stack".to_owned() };
                self.is_second_writer(effect, other).then_some((RiskKind::SecondWriter(name), None))?
            }
            EffectKind::AnotherImage { before, after } if self.is_tool_of_server(effect, before, after) => {
                let converter = strip_digest(before).to_owned();
                (RiskKind::EarlierImage { converter, earlier: after.to_string() }, None)
            }
            EffectKind::AnotherImage { .. } => self.find_conversion(effect)?,
            _ if effect.cuts_off() => self.find_left_data(effect)?,
            // The earlier release had as many tasks, and a rollback ends no backup and no standby.
            _ => return None,
        };
        let name = &*effect.service.service;
        let mut regained = self.restored.get(name).into_iter().flat_map(|restored| restored.data.keys());
        let displaces_other = regained.any(|data| self.leaving.contains_key(data));
        Some(DataRisk {
            service: effect.service.clone(),
            data: effect.data.clone(),
            kind,
            counterpart,
            displaces_other,
        })
    }

    /// Returns the risk of a service that returns to only reading the data which another image of it has
    /// written. A reader has no effect on data, but may misread it.
    fn judge_reader(&self, name: &str) -> Option<DataRisk> {
        let service = ServiceName::new(&self.stack.name, name);
        let (started, restored) = (self.started.get(name)?, self.restored.get(name)?.spec);
        if !can_convert(started.spec, restored, /* is_renamed */ false) {
            return None;
        }
        let node = if restored.mode.is_global() { self.state.nodes().next() } else { None };
        let slot = node.map_or(Slot::Replica(1), |node| Slot::Node(node.id));
        let mounts = self.state.list_data_mounts(&service, &restored.template.container, slot);
        let mut read = mounts.into_iter().filter(|mount| !mount.is_writable).map(|mount| mount.data);
        let data = read.find(|data| started.data.contains_key(data) && self.state.may_be_written(data))?;
        let kind = RiskKind::EarlierImage {
            converter: describe_image(started.spec, restored),
            earlier: get_image(restored).to_owned(),
        };
        Some(DataRisk { service, data, kind, counterpart: None, displaces_other: false })
    }

    /// Returns the risk of a service whose return makes a path of the project writable again, while a global
    /// service keeps only the project's files there.
    fn judge_hiding(&self, after: &State, restored: &Service) -> Option<DataRisk> {
        if self.state.service(restored.id)?.template_version == restored.template_version {
            return None;
        }
        let (volume, reader) = find_hidden_volume(self.stack, after, restored)?;
        Some(DataRisk {
            service: restored.name.clone(),
            data: DataId::parse(&volume.name),
            kind: RiskKind::HiddenFrom(reader.name.clone()),
            counterpart: None,
            displaces_other: false,
        })
    }

    /// Returns false if `other` could already write the data when the returning service last had it.
    fn is_second_writer(&self, effect: &DataEffect, other: &ServiceName) -> bool {
        let Check { state, stack, .. } = *self;
        let writes = |service: &ServiceName, spec: &ServiceSpec| {
            let own = state.list_writable_data(service, spec, &[spec]);
            own.keys().any(|own| state.is_same_data(own, &effect.data))
        };
        let is_own_stack = other.stack == effect.service.stack;
        let present = state.service_named(other).map(|present| &*present.spec);
        let is_server = if is_own_stack {
            self.restored.contains_key(&*other.service)
        } else {
            present.is_some_and(|spec| !is_job(state, other, spec))
        };
        if !is_server || !self.restored.contains_key(&*effect.service.service) {
            return false;
        }
        let parting = stack.list_changes(&effect.service.service).find(|(_, change)| {
            change.before.as_deref().is_some_and(|before| writes(&effect.service, before))
        });
        let Some((parting, _)) = parting else { return true };
        let changes =
            state.stack(&other.stack).into_iter().flat_map(|stack| stack.list_changes(&other.service));
        let since = changes.take_while(|(release, _)| {
            if is_own_stack { release.number >= parting.number } else { release.created >= parting.created }
        });
        let earlier = since.last().map_or(present, |(_, change)| change.before.as_deref());
        earlier.is_none_or(|earlier| !writes(other, earlier))
    }

    /// Returns whether a job would leave the image `present` of a server that goes on writing the same data.
    /// The rollback does not run the job, but its schedule or a restart does. A job that has not completed
    /// has to return, because others may wait for it.
    fn is_tool_of_server(&self, effect: &DataEffect, present: &str, earlier: &str) -> bool {
        let is_its_server = |server: &Writer<'_>| {
            server.data.contains_key(&effect.data)
                && !server.spec.rollback_hints.is_built
                && !is_other_image(get_image(server.spec), present)
        };
        let job = self.state.service_named(&effect.service);
        job.is_some_and(|job| job.spec.has_runs() || has_finished(self.state, job))
            && !self.restored.contains_key(&*effect.service.service)
            && is_other_image(present, earlier)
            && self.restored.values().any(is_its_server)
    }

    /// Returns the risk of an earlier image, with the service that has the data under another name.
    fn find_conversion(&self, effect: &DataEffect) -> Option<(RiskKind, Option<String>)> {
        let name = &*effect.service.service;
        let restored = self.restored.get(name)?.spec;
        let own = self.started.get(name).filter(|started| started.data.contains_key(&effect.data));
        let has_it_now = own.is_some() && self.state.service_named(&effect.service).is_some();
        let holder = self.leaving.get(&effect.data).copied().filter(|_| !has_it_now);
        let earlier = get_image(restored).to_owned();
        // The last writer may be gone, or belong to another stack.
        let recorded = self.state.find_data(&effect.data).and_then(|record| record.find_last_writer());
        if let Some(writer) = recorded.filter(|_| !has_it_now && holder.is_none())
            && !writer.is_run()
            && own.is_none_or(|own| *get_image(own.spec) != *writer.image)
            && self.state.is_same_repository(&writer.image, &earlier)
            && !restored.rollback_hints.is_built
        {
            let converter = strip_digest(&writer.image).to_owned();
            return is_other_image(&writer.image, &earlier)
                .then_some((RiskKind::EarlierImage { converter, earlier }, None));
        }
        let started = holder.and_then(|holder| self.started.get(holder)).or(own)?.spec;
        let kind = RiskKind::EarlierImage { converter: describe_image(started, restored), earlier };
        can_convert(started, restored, /* is_renamed */ holder.is_some())
            .then(|| (kind, holder.map(str::to_owned)))
    }

    /// Returns the risk that a service goes on without data on which it has started. A new service may simply
    /// be removed, unless it has replaced one that would return.
    fn find_left_data(&self, effect: &DataEffect) -> Option<(RiskKind, Option<String>)> {
        let name = &*effect.service.service;
        let present = self.state.service_named(&effect.service)?;
        let started = self.started.get(name)?;
        let target = started.data.get(&effect.data)?;
        let is_abandoned = !self.kept_data.contains(&effect.data);
        let Some(restored) = self.restored.get(name) else {
            let replaced = self.revived.get(&(get_repository(started.spec), target.clone()))?;
            return is_abandoned.then(|| (RiskKind::LeftData, Some((*replaced).to_owned())));
        };
        // The effect is about the present spec. If that has not started, the earlier one may fit the data.
        let differs =
            !restored.data.contains_key(&effect.data) || started.spec.template == present.spec.template;
        // A service may give up a mount of data that others go on using.
        let is_cut_off = is_abandoned || restored.spec.template.container.has_mount_at(target);
        (differs && is_cut_off).then_some((RiskKind::LeftData, None))
    }
}

/// Returns whether the image of `started` may have left data that the image of `restored` cannot read. The
/// project's own build has not, because its migrations have to suit the previous release anyway. That does
/// not hold for the programs of another base image. If the service `is_renamed`, so is its build.
fn can_convert(started: &ServiceSpec, restored: &ServiceSpec, is_renamed: bool) -> bool {
    // `wharf update --image` keeps the hints, whatever image it names.
    let is_own_build = started.rollback_hints.is_built
        && (is_renamed || get_repository(started) == get_repository(restored))
        && !started.rollback_hints.has_other_base(&restored.rollback_hints);
    is_other_image(get_image(started), get_image(restored)) && !is_own_build
}

fn is_other_image(first: &str, second: &str) -> bool {
    first != second && !has_same_digest(first, second) && !planted_bugs::is_active(Bug::ConversionIgnored)
}

/// Names the image of `started` so that people can tell it from that of `restored`.
fn describe_image(started: &ServiceSpec, restored: &ServiceSpec) -> String {
    if started.rollback_hints.has_other_base(&restored.rollback_hints) {
        return format!("a build from {}", started.rollback_hints.base_image);
    }
    strip_digest(get_image(started)).to_owned()
}

fn is_job(state: &State, name: &ServiceName, spec: &ServiceSpec) -> bool {
    spec.mode.is_job() || state.service_named(name).is_some_and(|service| is_one_shot(state, service))
}

fn get_image(spec: &ServiceSpec) -> &str {
    &spec.template.container.image
}

fn get_repository(spec: &ServiceSpec) -> &str {
    ImageParts::split(get_image(spec)).repository
}
