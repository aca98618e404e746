//! Decides which commit each stack of a *source*, a Git repository from which the cluster deploys, should
//! run. The input is the output of `git ls-remote`.
//!
//! The main stack follows one branch, or the highest tag in a range. Each other branch that matches the
//! source's pattern gets a *preview* stack, up to a limit.

use super::{previews::compute_preview_names, settings::is_reference};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{Revision, Source, SourceSpec, versions::VersionRange};
use wharf_replicated::{
    access::{Action, Rights},
    command::{PollResult, SourceChange},
    state::State,
};
use wharf_units::matches_pattern;

const BRANCHES: &str = "refs/heads/";
const TAGS: &str = "refs/tags/";
/// Largest number of branches without a preview that users see.
const MAX_SKIPPED_BRANCHES: usize = 20;

/// Branches and tags of a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// Full name of the default branch.
    pub head: Option<String>,
    /// Commits by the full names of their references.
    pub commits: BTreeMap<String, String>,
}

impl Listing {
    /// Parses the output of `git ls-remote --symref`. Leaves out lines that name no usable reference.
    #[must_use]
    pub fn parse(output: &str) -> Self {
        let mut listing = Listing::default();
        let is_commit =
            |id: &str| matches!(id.len(), 40 | 64) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        for (value, name) in output.lines().filter_map(|line| line.split_once('\t')) {
            // The commit of an annotated tag follows the tag itself, with this suffix.
            let name = name.strip_suffix("^{}").unwrap_or(name);
            match value.strip_prefix("ref: ") {
                Some(branch) if name == "HEAD" && is_reference(branch) => {
                    listing.head = Some(branch.to_owned());
                }
                None if is_commit(value) && name.starts_with("refs/") && is_reference(name) => {
                    listing.commits.insert(name.to_owned(), value.to_ascii_lowercase());
                }
                _ => {}
            }
        }
        listing
    }

    /// Returns whether two listings have the same branches with the same commits.
    #[must_use]
    pub fn has_same_branches(&self, other: &Listing) -> bool {
        let is_branch = |(name, _): &(&String, &String)| name.starts_with(BRANCHES);
        self.commits.iter().filter(is_branch).eq(other.commits.iter().filter(is_branch))
    }

    fn list_names<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        self.commits.keys().filter_map(move |name| name.strip_prefix(prefix))
    }

    fn find(&self, reference: String) -> Option<Revision> {
        Some(Revision { commit: self.commits.get(&reference)?.clone(), reference })
    }
}

/// Returns the arguments of `git` that list the references which a source needs.
///
/// `git` applies patterns on the client. Only `--heads` and `--tags` keep the server from sending the
/// references of all pull requests. But these options also hide `HEAD`, so a source that follows the default
/// branch cannot use them.
#[must_use]
pub fn list_poll_arguments(spec: &SourceSpec) -> Vec<String> {
    let needs_tags = !spec.tags.is_empty();
    let needs_previews = !spec.previews.is_empty();
    let arguments = match (needs_tags, needs_previews) {
        (true, true) => "--heads --tags origin".to_owned(),
        (true, false) => "--tags origin".to_owned(),
        _ if spec.branch.is_empty() => format!("--symref origin HEAD {BRANCHES}*"),
        (false, true) => "--heads origin".to_owned(),
        (false, false) => format!("--heads origin {BRANCHES}{}", spec.branch),
    };
    // The name of a branch has no spaces.
    ["ls-remote"].into_iter().chain(arguments.split(' ')).map(str::to_owned).collect()
}

/// Returns the change that records a poll of a repository, or `None` if it has shown nothing new.
#[must_use]
pub fn plan_poll(state: &State, source: &Source, listed: Result<Listing, String>) -> Option<SourceChange> {
    let result =
        listed.and_then(|listing| select_commits(state, source, &listing)).unwrap_or_else(PollResult::Failed);
    let is_known = match &result {
        PollResult::Failed(message) => source.error.as_ref().is_some_and(|error| error.message == *message),
        PollResult::Found { stacks, skipped_branches } => {
            let known = source.stacks.iter().map(|(name, stack)| (&**name, stack.wanted.as_ref()));
            source.error.is_none()
                && source.skipped_branches == *skipped_branches
                && known.eq(stacks.iter().map(|(name, revision)| (name.as_str(), Some(revision))))
        }
    };
    (!is_known).then(|| SourceChange::RecordLook {
        name: source.name.to_string(),
        version: source.version,
        look: result,
    })
}

/// Returns the commit of each stack that the source should have, and the branches that get no preview, with
/// the reasons.
fn select_commits(state: &State, source: &Source, listing: &Listing) -> Result<PollResult, String> {
    let main = find_main_commit(source, listing)?;
    let pattern = &source.spec.previews;
    let is_preview = |branch: &&str| {
        !pattern.is_empty()
            && matches_pattern(pattern, branch)
            && main.reference.strip_prefix(BRANCHES) != Some(*branch)
    };
    let branches = choose_stack_names(source, listing.list_names(BRANCHES).filter(is_preview).collect());
    let mut stacks = BTreeMap::from([(source.name.to_string(), main)]);
    let mut skipped_branches = Vec::new();
    for (stack, branch) in branches {
        // `stacks` also contains the main stack.
        let preview_count = stacks.len() - 1;
        if stacks.contains_key(&stack) || !state.is_free_for_preview(source, &stack) {
            skipped_branches.push(format!("{branch}: the name {stack} is taken"));
        } else if preview_count >= source.spec.max_previews as usize {
            skipped_branches
                .push(format!("{branch}: the limit of {} previews is reached", source.spec.max_previews));
        } else if let Some(revision) = listing.find(format!("{BRANCHES}{branch}")) {
            stacks.insert(stack, revision);
        }
    }
    // A preview that is missing in the result is removed. So it stays in the result if the source's author
    // may not remove it.
    for (name, known) in &source.stacks {
        let is_protected = || {
            state.stack(name).is_some()
                && !Rights::of_source(state, source, name).allows(Action::Deploy, name)
        };
        if let Some(last) = known.deployments.last()
            && !stacks.contains_key(&**name)
            && is_protected()
        {
            let revision = Revision { reference: last.reference.clone(), commit: last.commit.id.clone() };
            stacks.insert(name.to_string(), revision);
        }
    }
    skipped_branches.sort();
    skipped_branches.truncate(MAX_SKIPPED_BRANCHES);
    Ok(PollResult::Found { stacks, skipped_branches })
}

/// Returns the name of each branch's stack, with the branch. The order decides which branches stay within the
/// limit of previews: first those that have a preview, then new ones, and last new ones whose preferred name
/// is taken. So a new branch takes neither the place nor the name of an existing preview.
fn choose_stack_names<'a>(source: &Source, branches: Vec<&'a str>) -> Vec<(String, &'a str)> {
    let previews = source.stacks.iter().filter(|(name, _)| **name != source.name);
    let stack_by_branch: BTreeMap<&str, &str> = previews
        .filter_map(|(name, stack)| {
            Some((stack.deployments.last()?.reference.strip_prefix(BRANCHES)?, &**name))
        })
        .collect();
    let mut named: Vec<(String, &str)> = branches
        .iter()
        .filter_map(|branch| Some(((*stack_by_branch.get(branch)?).to_owned(), *branch)))
        .collect();
    let mut taken: BTreeSet<String> = named.iter().map(|(stack, _)| stack.clone()).collect();
    let mut similar = Vec::new();
    for branch in branches.into_iter().filter(|branch| !stack_by_branch.contains_key(branch)) {
        let names = compute_preview_names(&source.name, branch);
        if taken.insert(names.preferred.clone()) {
            named.push((names.preferred, branch));
        } else {
            similar.push((names.with_hash, branch));
        }
    }
    named.append(&mut similar);
    named
}

fn find_main_commit(source: &Source, listing: &Listing) -> Result<Revision, String> {
    let name = &source.name;
    let spec = &source.spec;
    if !spec.tags.is_empty() {
        let range = spec.tags.parse::<VersionRange>().map_err(|error| error.to_string())?;
        let tag = range.find_highest(listing.list_names(TAGS));
        let found = tag.and_then(|tag| listing.find(format!("{TAGS}{tag}")));
        return found
            .ok_or_else(|| format!("the repository has no tag in the range {}; push one", spec.tags));
    }
    let (reference, missing) = match spec.branch.as_str() {
        "" => (listing.head.clone(), "default branch".to_owned()),
        branch => (Some(format!("{BRANCHES}{branch}")), format!("branch {branch}")),
    };
    reference.and_then(|reference| listing.find(reference)).ok_or_else(|| {
        format!(
            "the repository has no {missing}; push it, or choose one: wharf source set {name} --branch BRANCH"
        )
    })
}
