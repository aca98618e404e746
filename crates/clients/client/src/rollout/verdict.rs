//! Reads the leader's verdicts on the releases that a command waits for.

use super::status::is_final;
use std::collections::BTreeMap;
use wharf_model::{Progress, ReleaseOrigin, ReleaseOutcome, TaskState};
use wharf_proto::{
    display::describe_kept,
    point_text::name_data,
    v1::{Release, ReleaseService, Stack, Task},
};

/// Releases that existed before a change, and whether each was still open.
#[derive(Clone, Debug, Default)]
pub(super) struct EarlierReleases(BTreeMap<(String, u64, u64), bool>);

impl EarlierReleases {
    pub(super) fn record(&mut self, stack: &Stack) {
        for release in &stack.releases {
            self.0.insert(identify(stack, release), release.outcome() == Some(ReleaseOutcome::Open));
        }
    }

    /// Lets the release with this number and all later ones count as new.
    pub(super) fn forget_since(&mut self, first: u64) {
        self.0.retain(|(_, number, _), _| *number < first);
    }

    /// Returns the first new release, which is the command's own if it has made one. Otherwise it is one
    /// that the command has waited for.
    fn find_own<'a>(&self, stack: &'a Stack) -> Option<&'a Release> {
        let mut own = stack.releases.iter().filter(|release| !precedes_creation(stack, release));
        own.find(|release| !self.0.contains_key(&identify(stack, release)))
    }

    /// Returns whether a release is new, or was still open. An open one no longer counts once a user has
    /// undone it, because the command itself may have done that.
    fn is_current(&self, stack: &Stack, release: &Release) -> bool {
        !precedes_creation(stack, release)
            && self
                .0
                .get(&identify(stack, release))
                .is_none_or(|was_open| *was_open && release.outcome() != Some(ReleaseOutcome::Undone))
    }
}

/// Returns whether a stack has a release from before its removal. No client could see that beforehand.
fn precedes_creation(stack: &Stack, release: &Release) -> bool {
    let removal = stack.releases.iter().rfind(|own| own.origin() == Some(ReleaseOrigin::Removal));
    removal.is_some_and(|removal| release.number <= removal.number)
}

/// The time is a part of the key, because a stack that is created again repeats its numbers.
fn identify(stack: &Stack, release: &Release) -> (String, u64, u64) {
    (stack.name.clone(), release.number, release.created)
}

/// Current releases that concern the services of a command.
pub(super) struct Verdicts<'a> {
    /// Releases whose failure would end the command, each with its stack, oldest first.
    releases: Vec<(&'a Stack, &'a Release)>,
    /// Newest release that creates or replaces the tasks of each service, with that change.
    changes: BTreeMap<&'a str, (&'a Release, &'a ReleaseService)>,
    /// Services whose last change has failed before the command, each with the number of that release.
    earlier_failures: BTreeMap<&'a str, u64>,
    /// The command's own release, if another change has replaced it before its verdict.
    superseded: Option<FailedRelease<'a>>,
}

/// Release that has failed, or was taken back.
#[derive(Clone, Copy)]
pub(super) struct FailedRelease<'a> {
    pub(super) release: &'a Release,
    /// Release that has taken it back.
    rollback: Option<&'a Release>,
    /// Release that has superseded it, with its change of the service that both have.
    successor: Option<(&'a Release, &'a ReleaseService)>,
}

impl<'a> Verdicts<'a> {
    /// `is_selected` takes the full name of a service.
    pub(super) fn select(
        stacks: impl IntoIterator<Item = &'a Stack>,
        earlier: &EarlierReleases,
        is_selected: impl Fn(&str) -> bool,
    ) -> Self {
        let mut verdicts = Verdicts {
            releases: Vec::new(),
            changes: BTreeMap::new(),
            earlier_failures: BTreeMap::new(),
            superseded: None,
        };
        for stack in stacks {
            if let Some(release) = earlier.find_own(stack)
                && let Some(successor) = release.find_successor(&stack.releases, &is_selected)
            {
                verdicts.superseded =
                    Some(FailedRelease { release, rollback: None, successor: Some(successor) });
            }
            for release in stack.releases.iter().filter(|release| !earlier.is_current(stack, release)) {
                let has_failed = release.outcome() == Some(ReleaseOutcome::Failed);
                for change in release.services.iter().filter(|change| change.action != "configure") {
                    if has_failed && change.progress() == Some(Progress::Failed) {
                        verdicts.earlier_failures.insert(change.name.as_str(), release.number);
                    } else {
                        verdicts.earlier_failures.remove(change.name.as_str());
                    }
                }
            }
            for release in stack.releases.iter().filter(|release| earlier.is_current(stack, release)) {
                // A failure that is not rolled back says nothing about the services that have started.
                let has_failed = release.outcome() == Some(ReleaseOutcome::Failed);
                // A return replaces the data of services that it does not change.
                let mut is_concerned = release.data_return.is_some() && release.services.is_empty();
                for change in release.services.iter().filter(|change| is_selected(&change.name)) {
                    let has_started = matches!(change.progress(), Some(Progress::Started | Progress::Done));
                    is_concerned |= !(has_failed && (has_started || change.superseded));
                    is_concerned |= change.action == "configure"
                        && release.point.as_ref().is_some_and(|point| point.has_failed);
                    if matches!(change.action.as_str(), "create" | "update") {
                        verdicts.changes.insert(change.name.as_str(), (release, change));
                    }
                }
                if is_concerned {
                    verdicts.releases.push((stack, release));
                }
            }
        }
        verdicts
    }

    /// Returns the newest release that creates or replaces the tasks of a service, with that change.
    pub(super) fn find_change(&self, service: &str) -> Option<(&'a Release, &'a ReleaseService)> {
        self.changes.get(service).copied()
    }

    /// Says what the releases do for a restore point, while their new tasks wait for that.
    pub(super) fn find_point_step(&self) -> Option<&'static str> {
        let stacks = self.releases.iter().flat_map(|(stack, _)| &stack.releases);
        let mut open = stacks.filter(|release| release.outcome() == Some(ReleaseOutcome::Open));
        open.find_map(|release| release.point.as_ref()?.describe_step(release.data_return.is_some()))
    }

    /// Returns whether a release that replaces no task still takes the steps of its restore point. No verdict
    /// on a service would show that.
    pub(super) fn awaits_point(&self) -> bool {
        self.releases.iter().any(|(_, release)| {
            release.services.iter().all(|change| change.action == "configure")
                && release.point.as_ref().is_some_and(|point| !point.step.is_empty())
        })
    }

    /// Returns the number of the release in which a service has failed before the command, if it has not
    /// worked since. A current release may remove the cause, also by changing another service.
    pub(super) fn find_earlier_failure(&self, service: &str) -> Option<u64> {
        self.earlier_failures.get(service).copied().filter(|_| self.releases.is_empty())
    }

    /// Returns the reason for such a failure, if the latest attempt has ended with an error of the program.
    pub(super) fn explain_earlier_failure(&self, service: &str, tasks: &[&Task]) -> Option<String> {
        let number = self.find_earlier_failure(service)?;
        let attempts = tasks.iter().copied().filter(|task| is_final(task) || task.started.is_some());
        let last = attempts.max_by_key(|task| task.since)?;
        (last.state() == Some(TaskState::Failed) && last.exit_code.is_some()).then(|| {
            format!("it has not worked since release {number}: {} failed: {}", last.name, last.message)
        })
    }

    /// Returns the oldest release that has failed, unless later ones have replaced its failed services.
    pub(super) fn find_failure(&self) -> Option<FailedRelease<'a>> {
        let failed = self.releases.iter().copied().find_map(|(stack, release)| {
            let is_replaced = |change: &ReleaseService| {
                change.superseded
                    || self
                        .find_change(&change.name)
                        .is_some_and(|(newest, _)| newest.number > release.number)
            };
            let is_corrected = list_failed(release).next().is_some() && list_failed(release).all(is_replaced);
            let outcome = release.outcome()?;
            let has_failed = outcome.is_taken_back() || (outcome == ReleaseOutcome::Failed && !is_corrected);
            let rollback = stack.releases.iter().find(|other| other.number == release.undone_by);
            has_failed.then_some(FailedRelease { release, rollback, successor: None })
        });
        failed.or(self.superseded)
    }
}

impl FailedRelease<'_> {
    pub(super) fn is_rolling_back(&self) -> bool {
        // Until clients are admitted, it is open whether the data returns.
        self.release.point.as_ref().is_some_and(|point| point.step == "starting")
            || self.rollback.is_some_and(|rollback| rollback.outcome() == Some(ReleaseOutcome::Open))
    }

    /// Returns the outcome with its reason, and a line for each service that the rollback leaves as it is.
    pub(super) fn describe(&self) -> String {
        let Release { number, outcome, reason, .. } = self.release;
        let mut text = match self.release.outcome() {
            Some(ReleaseOutcome::Failed) => format!("release {number} has failed"),
            _ => format!("release {number} is {outcome}"),
        };
        if !reason.is_empty() {
            text += &format!(": {reason}");
        }
        if let Some((successor, change)) = self.successor {
            text += &format!(
                ": release {} ({}) has replaced {} before it was known to work",
                successor.number,
                wharf_proto::display::describe_origin(&[], successor),
                change.name
            );
        }
        if self.release.point.as_ref().is_some_and(|point| point.has_failed && point.taken == 0) {
            text += "\n  nothing of this release has started, and the data is unchanged";
        }
        if let Some(rollback) = self.rollback {
            text.extend(describe_returned_data(rollback));
            text.extend(rollback.kept.iter().map(|kept| format!("\n  {}", describe_kept(kept))));
            if rollback.outcome() == Some(ReleaseOutcome::Failed) {
                text += &format!("\n  the rollback has failed, too: {}", rollback.reason);
            }
        }
        text
    }
}

/// Returns the line about the data that a rollback has restored. The cluster does that only if clients were
/// held since the point.
fn describe_returned_data(rollback: &Release) -> Option<String> {
    let (returned, point) = rollback.data_return.as_ref().zip(rollback.point.as_ref())?;
    let is_restored = !point.has_failed && point.describe_step(/* is_return */ true).is_none();
    (is_restored && rollback.origin() == Some(ReleaseOrigin::Rollback)).then(|| {
        format!(
            "\n  the data from before the update is back ({}); no client has reached the new version, so no \
             confirmed write is lost",
            name_data(&returned.data)
        )
    })
}

/// Returns the reason for the outcome of a release. A rollback stores the reason of the release that has
/// failed in all that it takes back, but the others are not to blame.
#[must_use]
pub fn describe_reason(release: &Release) -> &str {
    if release.outcome() == Some(ReleaseOutcome::RolledBack) && list_failed(release).next().is_none() {
        "taken back together with a release that has failed"
    } else {
        &release.reason
    }
}

/// Returns the changes of a release whose tasks do not work.
pub(super) fn list_failed(release: &Release) -> impl Iterator<Item = &ReleaseService> {
    release.services.iter().filter(|change| change.progress() == Some(Progress::Failed))
}

/// Returns whether the leader has yet to give its verdict on a service of a release. It goes on judging after
/// the failure of another service.
pub(super) fn is_pending(release: &Release, change: &ReleaseService) -> bool {
    matches!(release.outcome(), Some(ReleaseOutcome::Open | ReleaseOutcome::Failed))
        && !change.superseded
        && !matches!(change.progress(), Some(Progress::Done | Progress::Failed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::KeptService;

    fn create_release(number: u64, outcome: &str, progress: &str) -> Release {
        let change = ReleaseService {
            name: "shop/web".to_owned(),
            action: "update".to_owned(),
            progress: progress.to_owned(),
            ..ReleaseService::default()
        };
        Release { number, outcome: outcome.to_owned(), services: vec![change], ..Release::default() }
    }

    fn describe_failure(before: Vec<Release>, after: Vec<Release>) -> Option<String> {
        let mut earlier = EarlierReleases::default();
        earlier.record(&Stack { releases: before, ..Stack::default() });
        let stack = Stack { releases: after, ..Stack::default() };
        Verdicts::select([&stack], &earlier, |_| true).find_failure().map(|failed| failed.describe())
    }

    #[test]
    fn only_the_failure_of_a_current_release_counts() {
        let open = || create_release(2, "open", "started");
        let failed = || create_release(2, "failed", "failed");
        assert_eq!(describe_failure(vec![open()], vec![failed()]).unwrap(), "release 2 has failed");
        assert_eq!(describe_failure(vec![failed()], vec![failed()]), None);
        assert_eq!(
            describe_failure(vec![open()], vec![failed(), create_release(3, "open", "waiting")]),
            None
        );
        assert_eq!(describe_failure(vec![open()], vec![create_release(2, "undone", "started")]), None);
    }

    #[test]
    fn the_failure_of_another_service_does_not_end_the_wait_for_one_that_has_started() {
        let mut release = create_release(2, "failed", "started");
        let db = ReleaseService {
            name: "shop/db".to_owned(),
            progress: "failed".to_owned(),
            ..ReleaseService::default()
        };
        release.services.push(db);
        assert!(is_pending(&release, &release.services[0]));
        let stack = Stack { releases: vec![release], ..Stack::default() };
        let earlier = EarlierReleases::default();
        assert!(Verdicts::select([&stack], &earlier, |name| name == "shop/web").find_failure().is_none());
        assert!(Verdicts::select([&stack], &earlier, |_| true).find_failure().is_some());
    }

    #[test]
    fn an_earlier_failure_lasts_until_something_changes() {
        let failed = create_release(1, "failed", "failed");
        let mut earlier = EarlierReleases::default();
        earlier.record(&Stack { releases: vec![failed.clone()], ..Stack::default() });
        let explain = |releases: Vec<Release>, tasks: &[&Task]| {
            let stack = Stack { releases, ..Stack::default() };
            Verdicts::select([&stack], &earlier, |_| true).explain_earlier_failure("shop/web", tasks)
        };
        let crash = Task {
            name: "shop/web.1".to_owned(),
            state: "failed".to_owned(),
            message: "exit code 3".to_owned(),
            exit_code: Some(3),
            ..Task::default()
        };
        let waiting = Task { state: "ready".to_owned(), since: 1, ..Task::default() };
        let reason = explain(vec![failed.clone()], &[&crash, &waiting]).unwrap();
        assert_eq!(reason, "it has not worked since release 1: shop/web.1 failed: exit code 3");
        let retry = Task { state: "complete".to_owned(), since: 1, ..Task::default() };
        assert_eq!(explain(vec![failed.clone()], &[&crash, &retry]), None);
        assert_eq!(explain(vec![create_release(1, "failed", "done")], &[&crash]), None);
        assert_eq!(explain(vec![failed, create_release(2, "open", "waiting")], &[&crash]), None);
    }

    #[test]
    fn a_command_fails_if_another_change_supersedes_its_own_release() {
        let mut first = create_release(2, "superseded", "waiting");
        first.services[0].superseded = true;
        let second =
            |origin: &str| Release { origin: origin.to_owned(), ..create_release(3, "open", "waiting") };
        assert_eq!(
            describe_failure(Vec::new(), vec![first.clone(), second("apply")]).unwrap(),
            "release 2 is superseded: release 3 (apply) has replaced shop/web before it was known to work"
        );
        assert_eq!(describe_failure(Vec::new(), vec![first.clone(), second("restart")]), None);
        let earlier = vec![create_release(2, "open", "waiting")];
        assert_eq!(describe_failure(earlier, vec![first, second("apply")]), None);
    }

    #[test]
    fn a_rollback_names_what_stays() {
        let failed =
            Release { undone_by: 3, reason: "why".to_owned(), ..create_release(2, "rolled back", "failed") };
        let kept = vec![KeptService {
            name: "shop/db".to_owned(),
            reason: "it has data".to_owned(),
            fate: String::new(),
        }];
        let text =
            describe_failure(Vec::new(), vec![failed, Release { kept, ..create_release(3, "good", "done") }]);
        assert_eq!(text.unwrap(), "release 2 is rolled back: why\n  shop/db stays, because it has data");
    }
}
