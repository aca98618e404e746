//! The steps with which `wharf apply`, `wharf compose up` and `wharf compose run` change a stack.

use crate::{
    cli::{Apply, ProgressMode},
    client::Client,
    failure::{Failure, Result},
    output::advise_wharf,
    registries::Registries,
    steps::{
        follow::{self, Scope, StateBeforeChange},
        routes::{fetch_routes, print_routes},
        stacks::{
            builds, directories, image_names, permits, pin, plan, published, pulled_images, standby_restarts,
        },
    },
};
use std::{collections::BTreeSet, time::Duration};
use wharf_client::{
    apply::Stack,
    images::{CurrentImages, Image, list_unpinned},
    plan::PlannedStack,
    selection::add_dependencies,
};
use wharf_model::{PullPolicy, keywords::Keyword};
use wharf_proto::{
    plans::has_changes,
    v1::{PlanStackResponse, PlannedNote, Service, Task},
};

/// Choices about images that `wharf apply` has no options for.
#[derive(Default)]
pub(crate) struct ImageChoice {
    /// True if not even a missing image is built.
    pub(crate) builds_nothing: bool,
    pub(crate) progress: ProgressMode,
    /// True if services keep their images from outside of the project, unless the user has pulled others.
    pub(crate) keeps_images: bool,
}

/// Change of a stack that is being prepared.
pub(crate) struct Change<'a> {
    client: &'a Client,
    args: &'a Apply,
    pub(crate) stack: Stack,
    /// Full names of the services that stay as they are, although no profile says so.
    left_out: BTreeSet<String>,
    /// Full names of those among them that the files no longer have.
    pub(crate) orphans: Vec<String>,
    /// Notes about images, for the plan.
    notes: Vec<PlannedNote>,
    registries: Registries,
    /// Images that the services have in the cluster.
    current: CurrentImages,
    /// State of the stack at the time of the last plan.
    present: StateBeforeChange,
}

/// Change that the cluster has accepted.
pub(crate) struct Submitted {
    scope: Scope,
    before: StateBeforeChange,
    restarting: Vec<Task>,
}

impl<'a> Change<'a> {
    /// Decrypts the secrets of a stack, and checks that the cluster supports its settings.
    pub(crate) async fn begin(client: &'a Client, args: &'a Apply, stack: Stack) -> Result<Self> {
        let stack = crate::decryption::decrypt_stack(client, stack).await?;
        let (registries, current) = pin::read_cluster(client, &stack.spec).await?;
        Ok(Change {
            client,
            args,
            stack,
            left_out: BTreeSet::new(),
            orphans: Vec::new(),
            notes: Vec::new(),
            registries,
            current,
            present: StateBeforeChange::default(),
        })
    }

    /// Leaves all services of the files as they are, except for these.
    pub(crate) fn select(&mut self, wanted: &BTreeSet<String>) {
        let others = self.stack.spec.services.keys().filter(|name| !wanted.contains(*name));
        let others = BTreeSet::from_iter(others.cloned());
        self.leave_out(&others);
    }

    /// Leaves these services as they are.
    pub(crate) fn leave_out(&mut self, names: &BTreeSet<String>) {
        self.stack.leave_out(names);
        let stack = &self.stack.spec.name;
        self.left_out.extend(names.iter().map(|name| format!("{stack}/{name}")));
    }

    /// Leaves the services that the files no longer have as they are.
    pub(crate) async fn keep_orphans(&mut self) -> Result<()> {
        let spec = &self.stack.spec;
        let is_known = |name: &String| {
            spec.services.contains_key(name)
                || spec.project.iter().any(|project| project.inactive_services.contains(name))
        };
        let mut orphans = BTreeSet::new();
        for service in follow::list_stack_services(self.client, &spec.name).await? {
            let name = service.name.split_once('/').unwrap_or_default().1.to_owned();
            // A job that labels declare follows its service.
            let is_declared = service.spec.as_ref().is_none_or(|spec| spec.declared_by.is_none());
            if is_declared && !service.removing && !is_known(&name) {
                self.orphans.push(service.name);
                orphans.insert(name);
            }
        }
        self.leave_out(&orphans);
        Ok(())
    }

    /// Gives each image its registry and its digest, after the builds that it needs.
    pub(crate) async fn prepare_images(&mut self, choice: &ImageChoice) -> Result<()> {
        let as_written = self.stack.spec.services.clone();
        let mut missing = self.build_and_pin(choice).await?;
        let project = &mut self.stack.project;
        let unbuilt =
            if choice.builds_nothing { Vec::new() } else { pin::take_buildable(&mut missing, project) };
        pin::reject_missing(&missing, project)?;
        if self.args.plan {
            self.notes.extend(unbuilt.iter().map(|service| pin::announce_build(&project.name, service)));
        } else if !unbuilt.is_empty() {
            // A build can lead a name to another registry, so all names are resolved again.
            for service in project.services.values_mut() {
                service.always_builds |= unbuilt.contains(&service.name);
            }
            self.stack.spec.services = as_written;
            let missing = self.build_and_pin(choice).await?;
            pin::reject_missing(&missing, &self.stack.project)?;
        }
        pulled_images::add_to_intent(self.client, &mut self.stack.spec, &mut self.stack.intent)
    }

    /// Runs the builds that the options and the files ask for, and pins the images. Returns the missing ones.
    async fn build_and_pin(&mut self, choice: &ImageChoice) -> Result<Vec<pin::MissingImage>> {
        let (client, args, registries) = (self.client, self.args, &self.registries);
        let Stack { spec, project, intent, .. } = &mut self.stack;
        // A move means that an image name without a registry now leads to another registry than before.
        let mut moves =
            image_names::resolve_image_names(client, registries, &self.current, spec, project, args.build)
                .await?;
        // A build pushes its image, so a mere plan only builds on request.
        let skips_builds = choice.builds_nothing || (args.plan && !args.build);
        let to_build = if skips_builds { None } else { builds::select_builds(project, args.build) };
        // A move needs no confirmation if this command builds and pushes the image itself.
        let is_built_now = |name: &String| {
            let service = to_build.as_ref().and_then(|built| built.services.get(name));
            service.is_some_and(|service| service.build.is_some())
        };
        moves.retain(|moved| !is_built_now(&moved.service));
        if args.plan {
            image_names::warn_about_moves(&moves);
        } else {
            image_names::confirm_moves(&moves, args.yes).await?;
        }
        if let Some(to_build) = &to_build {
            permits::check_before_builds(client, registries, spec, to_build).await?;
            builds::build_images(client, registries, spec, to_build, choice.progress).await?;
        }
        // Somebody else may have changed the stack during a build or a question.
        if to_build.is_some() || !moves.is_empty() {
            self.current = CurrentImages::fetch(client, &spec.name).await?;
        }
        let current = &self.current;
        if choice.keeps_images {
            let pulled = pulled_images::read(client, &spec.name)?;
            for Image { service, container } in list_unpinned(spec) {
                if intent.outside_services.iter().any(|other| other == service)
                    && !pulled.contains_key(service)
                    && container.pull_policy != PullPolicy::Always.keyword()
                    && let Some(present) = current.find(service, &container.image)
                {
                    container.image.clone_from(present);
                }
            }
        }
        let unpinned = pin::pin_stack(client, registries, current, spec, args.resolve_image).await?;
        self.notes = unpinned.notes;
        Ok(unpinned.missing)
    }

    /// Returns what the change would do.
    pub(crate) async fn plan(&mut self) -> Result<PlannedStack> {
        let args = self.args;
        self.stack.spec.skips_point = args.no_restore_point;
        let intent = plan::add_choices(self.stack.intent.clone(), args.resolve_image, args.build);
        let stacks = [self.stack.spec.name.as_str()];
        let (planned, present) = tokio::join!(
            directories::plan_in_place(self.client, &self.stack.spec, &intent, args.show_values),
            follow::record_state(self.client, &stacks)
        );
        let mut planned = planned?;
        self.present = present?;
        let changes = &planned.plan.changes;
        if changes.iter().any(|change| change.action == "remove" && self.left_out.contains(&change.service)) {
            return Err(Failure::failed(
                "this cluster cannot apply only some services yet: upgrade all controllers first",
            ));
        }
        // The cluster takes these services for those of an inactive profile, and says so.
        planned.plan.notes.retain(|note| note.kind != "compose" || !self.left_out.contains(&note.service));
        planned.plan.notes.extend(self.notes.iter().cloned());
        Ok(planned)
    }

    /// Fails if the plan has a loss that the user has not accepted.
    pub(crate) fn check_losses(&self, plan: &PlanStackResponse) -> Result<()> {
        // A renamed service would write to its data beside its former self.
        let adds_writer = plan.data_effects.iter().any(|effect| effect.kind == "another-writer");
        if adds_writer
            && !self.args.accept_loss
            && let Some(orphan) = self.orphans.first()
        {
            return Err(Failure::failed(format!(
                "nothing was changed, because two services would write the same data, while {orphan} stays although the \
                 files no longer have it; to replace it: {}; to keep it, add --accept-loss",
                advise_wharf(["compose", "up", "-d", "--remove-orphans"])
            )));
        }
        plan::check_losses(plan, self.args.accept_loss)
    }

    /// Uploads the data that the plan needs, and applies it. Also restarts the unchanged services that
    /// `needs_restart` selects.
    pub(crate) async fn submit(
        &self,
        planned: PlannedStack,
        yes: bool,
        needs_restart: impl Fn(&Service) -> bool,
    ) -> Result<Submitted> {
        let (client, stack) = (self.client, self.stack.spec.name.as_str());
        let PlannedStack { mut spec, plan } = planned;
        wharf_client::project::create_directories(&spec, &plan.missing_directories)?;
        directories::upload_data(client, &mut spec, &plan.uploads, yes).await?;
        let names = Vec::from_iter(spec.services.keys().map(|name| format!("{stack}/{name}")));
        let scope = if self.left_out.is_empty() { Scope::for_stack(&spec) } else { Scope::Services(names) };
        // The wait ignores the failures in the state before the change. A question or an upload can take any
        // time, so the state of the plan is too old then.
        let follows_plan_at_once = plan.uploads.is_empty() && (yes || !has_changes(&plan));
        let mut before = if follows_plan_at_once {
            self.present.clone()
        } else {
            follow::record_state(client, &[stack]).await?
        };
        let restarted = plan::list_restarts(&before.services, &self.stack.spec, &plan, needs_restart);
        let (early, late): (Vec<_>, Vec<_>) =
            restarted.into_iter().partition(|name| self.must_restart_first(name, &plan));
        if !early.is_empty() {
            self.restart(&early).await?;
            before = follow::record_state(client, &[stack]).await?;
        }
        // That release is the only change that the stack may have had since the plan.
        let version = plan.version + u64::from(!early.is_empty());
        let restarting = standby_restarts::list_affected_tasks(client, stack, &plan).await?;
        client.apply_stack_with(spec, version, self.args.accept_loss).await?;
        pulled_images::forget(client, &self.stack.spec)?;
        self.restart(&late).await?;
        Ok(Submitted { scope, before, restarting })
    }

    /// Returns whether a changed service depends on this unchanged one, and could start while it restarts.
    /// If it depends on a changed service itself, it has to follow that one.
    fn must_restart_first(&self, service: &str, plan: &PlanStackResponse) -> bool {
        let shorten = |name: &str| name.split_once('/').unwrap_or_default().1.to_owned();
        let changed = plan.changes.iter().filter(|change| change.action != "unchanged");
        let changed = Vec::from_iter(changed.map(|change| shorten(&change.service)));
        let (project, service) = (&self.stack.project, shorten(service));
        add_dependencies(project, &changed).contains(&service)
            && !add_dependencies(project, &[service]).iter().any(|needed| changed.contains(needed))
    }

    async fn restart(&self, services: &[String]) -> Result<()> {
        self.client.restart_services(services).await?;
        for name in services {
            eprintln!("{name}: starting it again, with unchanged settings");
        }
        Ok(())
    }

    /// Prints a plan, with the restarts that [`Change::submit`] adds to it.
    pub(crate) fn print_plan(
        &self,
        plan: &PlanStackResponse,
        needs_restart: impl Fn(&Service) -> bool,
    ) -> Result<()> {
        let mut shown = plan.clone();
        shown.has_unshown_loss &= !self.args.accept_loss;
        plan::add_restarts(&self.present.services, &self.stack.spec, &mut shown, needs_restart);
        plan::print_plan(&self.stack.spec.name, &shown)?;
        if !self.args.build {
            plan::mention_unbuilt_code(&shown, &self.stack.project);
        }
        Ok(())
    }

    /// Waits until the services of the change run.
    pub(crate) async fn wait(&self, submitted: &Submitted, timeout: Duration) -> Result<()> {
        let (client, spec) = (self.client, &self.stack.spec);
        let Submitted { scope, before, restarting } = submitted;
        follow::wait_until_running(client, scope, before, timeout).await?;
        standby_restarts::wait_for_restarts(client, &spec.name, scope, restarting, timeout).await?;
        if spec.project.as_ref().is_some_and(|project| !project.mounts.is_empty()) {
            directories::print_conflicts(client, &spec.name).await;
        }
        Ok(())
    }

    /// Prints the ports and routes at which the stack can be reached.
    pub(crate) async fn print_addresses(&self) -> Result<()> {
        let (client, stack) = (self.client, self.stack.spec.name.as_str());
        let (printed, routes) =
            tokio::join!(published::print_published_ports(client, stack), fetch_routes(client, stack));
        printed?;
        print_routes(client, stack, routes).await
    }
}
