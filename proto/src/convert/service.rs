//! Conversion of services, and of the parts of a task's template besides the container.

use super::keywords::parse_keyword;
use super::{Invalid, check_labels, encode_allowed_sources, parse_allowed_sources};
use crate::{
    limits::{self, reject_if},
    v1,
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    Affinity, AllowedSources, Canary, Dependency, ImagePolicy, MAX_AFFINITIES, MAX_PRIORITY, Mode, Placement,
    Platform, Preference, Reservation, Resources, RestartPolicy, RollbackHints, ScalePolicy, Schedule,
    ServiceName, ServiceSpec, TaskTemplate, UpdateConfig,
    ids::Millis,
    keywords::Keyword,
    timetable::{ScheduleError, Timetable},
};

/// Checks the full name of a service.
///
/// # Errors
/// When a part of the name is invalid.
pub fn check_service_name(name: &ServiceName) -> Result<(), Invalid> {
    limits::check_name("stack", &name.stack)?;
    limits::check_name("service", &name.service)
}

impl TryFrom<v1::ServiceSpec> for ServiceSpec {
    type Error = Invalid;

    fn try_from(message: v1::ServiceSpec) -> Result<Self, Invalid> {
        check_labels(&message.labels)?;
        limits::check_text("posted", &message.posted)?;
        limits::check_text("base_image", &message.base_image)?;
        let template: TaskTemplate =
            message.template.ok_or_else(|| Invalid::new("template", "is missing"))?.try_into()?;
        // Only standalone containers have a lifecycle.
        if template.container.lifecycle.is_some() {
            let reason = "is only possible for single containers, not for services of stacks";
            return Err(Invalid::new("template.container.lifecycle", reason));
        }
        let mode = convert_mode(message.mode)?;
        reject_if(
            mode.is_global() && !template.placement.affinities.is_empty(),
            "template.placement.affinities",
            "are not possible for a global service, which has a task on each node",
        )?;
        // `declared_by` is the service whose labels declare this job.
        if let Some(service) = &message.declared_by {
            limits::check_name("declared_by", service)?;
        }
        // With `exec_in`, a task runs a command in the container of another service.
        if template.container.exec_in.is_some() && message.schedule.is_none() {
            return Err(Invalid::new(
                "template.container.exec_in",
                "is only possible for jobs with a schedule",
            ));
        }
        // The label has precedence: a client that changes only labels sends the previous rules back.
        let of_label = AllowedSources::from_labels(&message.labels, &template.container.labels)
            .map_err(|reason| Invalid::new("labels", reason.0))?;
        let spec = ServiceSpec {
            mode,
            canary: message.canary.map(Canary::try_from).transpose()?,
            scale: message.scale.map(|policy| Box::new(policy.into())),
            parameters: convert_parameters(message.parameters, mode, message.schedule.is_some())?,
            schedule: message.schedule.map(|schedule| convert_job_schedule(schedule, mode)).transpose()?,
            labels: message.labels,
            template,
            update: convert_update("update", message.update)?,
            rollback: convert_update("rollback", message.rollback)?,
            rollback_hints: RollbackHints {
                is_default: message.rolls_back_by_default,
                is_built: message.built,
                base_image: message.base_image,
                is_pinned: message.pinned,
                skips_point: false,
            },
            endpoint_mode: parse_keyword("endpoint_mode", &message.endpoint_mode)?,
            local_traffic: message.local_traffic,
            near_traffic: message.near_traffic,
            restart_origin: parse_keyword("restart_origin", &message.restart_origin)?,
            allowed_sources: of_label.map_or_else(|| parse_allowed_sources(&message.allowed_sources), Ok)?,
            // `run` marks the service of a single container, as of `wharf run`, which stacks cannot declare.
            run: None,
            // The cluster records the author when it accepts the change.
            author: wharf_model::Author::default(),
            depends_on: convert_dependencies(message.depends_on)?,
            // Settings that a client of Docker's API has posted. They are stored so that it reads them back
            // unchanged.
            docker_settings: message.posted,
            declared_by: message.declared_by,
            image_policy: message.image_policy.map(convert_image_policy).transpose()?,
        };
        if spec.near_traffic && spec.local_traffic {
            return Err(Invalid::new("near_traffic", "cannot be combined with local_traffic"));
        }
        check_canary_and_scale(&spec)?;
        super::lines::check_expanded_hostname(&spec)?;
        Ok(spec)
    }
}

/// Checks the settings for canary rollouts and autoscaling, which depend on the rest of the spec.
fn check_canary_and_scale(spec: &ServiceSpec) -> Result<(), Invalid> {
    if let Some(canary) = &spec.canary {
        canary.check(spec).map_err(|reason| Invalid::new("canary", reason.0))?;
    }
    spec.check_scale().map_err(|reason| Invalid::new("scale", reason.0))?;
    let is_too_large = spec.scale.as_ref().is_some_and(|policy| policy.max > limits::MAX_REPLICAS);
    if is_too_large {
        return Err(Invalid::new("scale.max", format!("at most {} are allowed", limits::MAX_REPLICAS)));
    }
    Ok(())
}

/// Converts the settings of a rollout or rollback. Returns the defaults if there are none.
fn convert_update(field: &str, message: Option<v1::UpdateConfig>) -> Result<UpdateConfig, Invalid> {
    let Some(message) = message else { return Ok(UpdateConfig::default()) };
    UpdateConfig::try_from(message).map_err(|error| error.within(field))
}

impl TryFrom<v1::Canary> for Canary {
    type Error = Invalid;

    fn try_from(message: v1::Canary) -> Result<Self, Invalid> {
        let v1::Canary { share, blue_green, duration, min_requests, auto_promote } = message;
        let duration = limits::check_duration("canary.duration", duration)?;
        Ok(Canary { share, blue_green, duration, min_requests, auto_promote })
    }
}

impl From<Canary> for v1::Canary {
    fn from(Canary { share, blue_green, duration, min_requests, auto_promote }: Canary) -> Self {
        v1::Canary { share, blue_green, duration: duration.0, min_requests, auto_promote }
    }
}

impl From<v1::ScalePolicy> for ScalePolicy {
    fn from(message: v1::ScalePolicy) -> Self {
        let v1::ScalePolicy { min, max, nano_cpus, memory, milli_requests, cooldown, suspended } = message;
        ScalePolicy { min, max, nano_cpus, memory, milli_requests, cooldown: Millis(cooldown), suspended }
    }
}

impl From<&ScalePolicy> for v1::ScalePolicy {
    fn from(policy: &ScalePolicy) -> Self {
        let ScalePolicy { min, max, nano_cpus, memory, milli_requests, cooldown, suspended } = *policy;
        v1::ScalePolicy { min, max, nano_cpus, memory, milli_requests, cooldown: cooldown.0, suspended }
    }
}

/// Checks the parameters of a job: the names of environment variables that a user sets each time that the job
/// is run.
fn convert_parameters(
    names: Vec<String>,
    mode: Mode,
    has_schedule: bool,
) -> Result<BTreeSet<String>, Invalid> {
    const FIELD: &str = "parameters";
    let is_possible = matches!(mode, Mode::ReplicatedJob { .. }) && !has_schedule;
    reject_if(
        !names.is_empty() && !is_possible,
        FIELD,
        "are only possible for replicated jobs without a schedule",
    )?;
    limits::check_count(FIELD, names.len())?;
    for name in &names {
        wharf_model::check_parameter_name(name).map_err(|reason| Invalid::new(FIELD, reason.0))?;
    }
    Ok(names.into_iter().collect())
}

fn convert_job_schedule(message: v1::Schedule, mode: Mode) -> Result<Schedule, Invalid> {
    reject_if(!mode.is_job(), "schedule", "is only possible for jobs")?;
    convert_schedule(message)
}

pub(super) fn convert_schedule(message: v1::Schedule) -> Result<Schedule, Invalid> {
    let v1::Schedule { cron, time_zone, overlap, start_deadline, suspended } = message;
    let schedule = Schedule {
        cron,
        time_zone,
        overlap: parse_keyword("schedule.overlap", &overlap)?,
        start_deadline: start_deadline.map(Millis),
        suspended,
    };
    match Timetable::parse(&schedule) {
        Ok(_) => Ok(schedule),
        Err(error @ ScheduleError::TimeZone) => Err(Invalid::new("schedule.time_zone", error.to_string())),
        Err(error) => Err(Invalid::new("schedule.cron", error.to_string())),
    }
}

impl From<&Schedule> for v1::Schedule {
    fn from(schedule: &Schedule) -> Self {
        v1::Schedule {
            cron: schedule.cron.clone(),
            time_zone: schedule.time_zone.clone(),
            overlap: schedule.overlap.keyword().to_owned(),
            start_deadline: schedule.start_deadline.map(|deadline| deadline.0),
            suspended: schedule.suspended,
        }
    }
}

fn convert_image_policy(message: v1::ImagePolicy) -> Result<Box<ImagePolicy>, Invalid> {
    let v1::ImagePolicy { follow, interval, min_age, window, time_zone, report_only, file_tag } = message;
    limits::check_texts("image_policy", [&window, &file_tag].into_iter())?;
    let (interval, min_age) = (Millis(interval), Millis(min_age));
    let policy = ImagePolicy { follow, interval, min_age, window, time_zone, report_only, file_tag };
    policy.check().map_err(|(field, reason)| Invalid::new(field, reason.0).within("image_policy"))?;
    Ok(Box::new(policy))
}

impl From<&ImagePolicy> for v1::ImagePolicy {
    fn from(policy: &ImagePolicy) -> Self {
        let ImagePolicy { follow, interval, min_age, window, time_zone, report_only, file_tag } =
            policy.clone();
        let (interval, min_age) = (interval.0, min_age.0);
        v1::ImagePolicy { follow, interval, min_age, window, time_zone, report_only, file_tag }
    }
}

fn convert_dependencies(
    message: BTreeMap<String, v1::Dependency>,
) -> Result<BTreeMap<String, Dependency>, Invalid> {
    limits::check_count("depends_on", message.len())?;
    let checked = message.into_iter().map(|(name, other)| {
        limits::check_name("depends_on", &name)?;
        let condition = parse_keyword("depends_on.condition", &other.condition)?;
        Ok((name, Dependency { condition, required: !other.optional, restart: other.restart }))
    });
    checked.collect()
}

impl From<&Dependency> for v1::Dependency {
    fn from(dependency: &Dependency) -> Self {
        v1::Dependency {
            condition: dependency.condition.keyword().to_owned(),
            optional: !dependency.required,
            restart: dependency.restart,
        }
    }
}

fn convert_mode(message: Option<v1::service_spec::Mode>) -> Result<Mode, Invalid> {
    use v1::service_spec::Mode as Message;
    let check_replicas = |value: u32| {
        if value > limits::MAX_REPLICAS {
            return Err(Invalid::new(
                "mode",
                format!("{value} replicas; at most {} are allowed", limits::MAX_REPLICAS),
            ));
        }
        Ok(value)
    };
    Ok(match message {
        None => Mode::default(),
        Some(Message::Replicated(mode)) => Mode::Replicated { replicas: check_replicas(mode.replicas)? },
        Some(Message::Global(_)) => Mode::Global,
        Some(Message::GlobalJob(_)) => Mode::GlobalJob,
        Some(Message::ReplicatedJob(mode)) => {
            let completions = check_replicas(mode.completions)?;
            // 0 runs all at once.
            let concurrent = if mode.concurrent == 0 { completions } else { mode.concurrent };
            Mode::ReplicatedJob { completions, concurrent }
        }
    })
}

impl From<&ServiceSpec> for v1::ServiceSpec {
    fn from(service: &ServiceSpec) -> Self {
        use v1::service_spec::Mode as Message;
        let mode = match service.mode {
            Mode::Replicated { replicas } => Message::Replicated(v1::Replicated { replicas }),
            Mode::Global => Message::Global(v1::Global {}),
            Mode::GlobalJob => Message::GlobalJob(v1::GlobalJob {}),
            Mode::ReplicatedJob { completions, concurrent } => {
                Message::ReplicatedJob(v1::ReplicatedJob { completions, concurrent })
            }
        };
        v1::ServiceSpec {
            mode: Some(mode),
            scale: service.scale.as_deref().map(Into::into),
            declared_by: service.declared_by.clone(),
            parameters: service.parameters.iter().cloned().collect(),
            image_policy: service.image_policy.as_deref().map(Into::into),
            labels: service.labels.clone(),
            template: Some((&service.template).into()),
            update: Some((&service.update).into()),
            rollback: Some((&service.rollback).into()),
            rolls_back_by_default: service.rollback_hints.is_default,
            built: service.rollback_hints.is_built,
            base_image: service.rollback_hints.base_image.clone(),
            pinned: service.rollback_hints.is_pinned,
            canary: service.canary.map(Into::into),
            endpoint_mode: service.endpoint_mode.keyword().to_owned(),
            local_traffic: service.local_traffic,
            near_traffic: service.near_traffic,
            restart_origin: service.restart_origin.keyword().to_owned(),
            allowed_sources: encode_allowed_sources(&service.allowed_sources),
            depends_on: service.depends_on.iter().map(|(name, other)| (name.clone(), other.into())).collect(),
            posted: service.docker_settings.clone(),
            schedule: service.schedule.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<v1::TaskTemplate> for TaskTemplate {
    type Error = Invalid;

    fn try_from(message: v1::TaskTemplate) -> Result<Self, Invalid> {
        let container = message.container.ok_or_else(|| Invalid::new("container", "is missing"))?;
        let restart = message.restart.map_or_else(|| Ok(RestartPolicy::default()), TryInto::try_into);
        let placement = message.placement.map_or_else(|| Ok(Placement::default()), TryInto::try_into);
        Ok(TaskTemplate {
            container: container.try_into()?,
            resources: message.resources.map(Resources::from).unwrap_or_default(),
            restart: restart.map_err(|error: Invalid| error.within("restart_policy"))?,
            placement: placement.map_err(|error: Invalid| error.within("placement"))?,
            restarted: message.restarted,
            recreated: message.recreated,
        })
    }
}

impl From<&TaskTemplate> for v1::TaskTemplate {
    fn from(template: &TaskTemplate) -> Self {
        v1::TaskTemplate {
            container: Some((&template.container).into()),
            resources: Some((&template.resources).into()),
            restart: Some((&template.restart).into()),
            placement: Some((&template.placement).into()),
            restarted: template.restarted,
            recreated: template.recreated,
        }
    }
}

impl From<v1::Resources> for Resources {
    fn from(message: v1::Resources) -> Self {
        let reservation = |message: Option<v1::Reservation>| Reservation::from(message.unwrap_or_default());
        Resources {
            limits: reservation(message.limits),
            pids_limit: message.pids_limit,
            reservations: reservation(message.reservations),
        }
    }
}

impl From<&Resources> for v1::Resources {
    fn from(resources: &Resources) -> Self {
        v1::Resources {
            limits: Some(resources.limits.into()),
            pids_limit: resources.pids_limit,
            reservations: Some(resources.reservations.into()),
        }
    }
}

impl From<v1::Reservation> for Reservation {
    fn from(message: v1::Reservation) -> Self {
        Reservation { nano_cpus: message.nano_cpus, memory: message.memory }
    }
}

impl From<Reservation> for v1::Reservation {
    fn from(reservation: Reservation) -> Self {
        v1::Reservation { nano_cpus: reservation.nano_cpus, memory: reservation.memory }
    }
}

impl TryFrom<v1::RestartPolicy> for RestartPolicy {
    type Error = Invalid;

    fn try_from(message: v1::RestartPolicy) -> Result<Self, Invalid> {
        Ok(RestartPolicy {
            condition: parse_keyword("condition", &message.condition)?,
            delay: limits::check_duration("delay", message.delay)?,
            max_attempts: message.max_attempts,
            window: limits::check_duration("window", message.window)?,
        })
    }
}

impl From<&RestartPolicy> for v1::RestartPolicy {
    fn from(policy: &RestartPolicy) -> Self {
        v1::RestartPolicy {
            condition: policy.condition.keyword().to_owned(),
            delay: policy.delay.0,
            max_attempts: policy.max_attempts,
            window: policy.window.0,
        }
    }
}

impl TryFrom<v1::Placement> for Placement {
    type Error = Invalid;

    fn try_from(message: v1::Placement) -> Result<Self, Invalid> {
        limits::check_texts("constraints", message.constraints.iter())?;
        limits::check_texts("preferences", message.spread.iter())?;
        limits::check_count("platforms", message.platforms.len())?;
        for platform in &message.platforms {
            limits::check_text("platforms", &platform.os)?;
            limits::check_text("platforms", &platform.architecture)?;
        }
        reject_if(
            !(-MAX_PRIORITY..=MAX_PRIORITY).contains(&message.priority),
            "priority",
            format_args!("must lie between -{MAX_PRIORITY} and {MAX_PRIORITY}"),
        )?;
        reject_if(
            message.affinities.len() > MAX_AFFINITIES,
            "affinities",
            format_args!("at most {MAX_AFFINITIES} are allowed"),
        )?;
        let constraints = message.constraints.iter().map(|text| text.parse());
        let preferences = message.spread.iter().map(|text| text.parse().map(|spread| Preference { spread }));
        Ok(Placement {
            constraints: constraints
                .collect::<Result<_, _>>()
                .map_err(|error| Invalid::new("constraints", error))?,
            preferences: preferences
                .collect::<Result<_, _>>()
                .map_err(|error| Invalid::new("preferences", error))?,
            max_replicas_per_node: message.max_replicas_per_node,
            platforms: message.platforms.into_iter().map(Platform::from).collect(),
            strategy: parse_keyword("strategy", &message.strategy)?,
            priority: message.priority,
            affinities: message.affinities.iter().map(convert_affinity).collect::<Result<_, _>>()?,
        })
    }
}

fn convert_affinity(message: &v1::Affinity) -> Result<Affinity, Invalid> {
    let distance = parse_keyword("affinities.distance", &message.distance)?;
    let affinity = Affinity::new(distance, &message.service, !message.preferred);
    for name in affinity.stack.iter().chain([&affinity.service]) {
        limits::check_name("affinities.service", name)?;
    }
    Ok(affinity)
}

impl From<&Affinity> for v1::Affinity {
    fn from(affinity: &Affinity) -> Self {
        v1::Affinity {
            distance: affinity.distance.keyword().to_owned(),
            service: affinity.format_name(),
            preferred: !affinity.required,
        }
    }
}

impl From<&Placement> for v1::Placement {
    fn from(placement: &Placement) -> Self {
        v1::Placement {
            constraints: placement.constraints.iter().map(ToString::to_string).collect(),
            spread: placement.preferences.iter().map(|preference| preference.spread.to_string()).collect(),
            max_replicas_per_node: placement.max_replicas_per_node,
            platforms: placement.platforms.iter().map(v1::Platform::from).collect(),
            strategy: placement.strategy.keyword().to_owned(),
            priority: placement.priority,
            affinities: placement.affinities.iter().map(v1::Affinity::from).collect(),
        }
    }
}

impl TryFrom<v1::UpdateConfig> for UpdateConfig {
    type Error = Invalid;

    fn try_from(message: v1::UpdateConfig) -> Result<Self, Invalid> {
        // The ratio is in parts per million.
        reject_if(message.max_failure_ppm > 1_000_000, "max_failure_ratio", "must lie between 0 and 1")?;
        let mut config = UpdateConfig {
            parallelism: message.parallelism,
            delay: limits::check_duration("delay", message.delay)?,
            failure_action: parse_keyword("failure_action", &message.failure_action)?,
            monitor: limits::check_duration("monitor", message.monitor)?,
            max_failure_ppm: message.max_failure_ppm,
            order: parse_keyword("order", &message.order)?,
            chose_default_monitor: false,
            start_deadline: Some(limits::check_duration("start_deadline", message.start_deadline)?)
                .filter(|deadline| !deadline.is_zero()),
        };
        // A monitoring time that the user has chosen delays the next batch, but the default time does not. So
        // the model has to record the choice even if it equals the default.
        if message.monitor_chosen {
            config.choose_monitor(config.monitor);
        }
        Ok(config)
    }
}

impl From<&UpdateConfig> for v1::UpdateConfig {
    fn from(config: &UpdateConfig) -> Self {
        v1::UpdateConfig {
            parallelism: config.parallelism,
            delay: config.delay.0,
            failure_action: config.failure_action.keyword().to_owned(),
            monitor: config.monitor.0,
            max_failure_ppm: config.max_failure_ppm,
            order: config.order.keyword().to_owned(),
            monitor_chosen: config.has_chosen_monitor(),
            start_deadline: config.start_deadline.map_or(0, |deadline| deadline.0),
        }
    }
}
