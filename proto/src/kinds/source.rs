//! Describes sources: Git repositories from which stacks are deployed automatically. A source has a main
//! stack, and can have a preview stack for each matching branch. The "wanted" deployment of a stack is its
//! newest commit, which may not be running yet.

use super::{Described, Description, Row, Value};
use crate::v1::{Kind, Source, SourceDeployment, SourceStack};
use std::borrow::Cow;
use wharf_model::{Commit, DeploymentState, keywords::Keyword};

/// Git repositories that stacks follow.
pub const SOURCES: Description = Description {
    has_details: true,
    rm_refusal: Some("to remove sources, use: wharf source rm"),
    ..Description::new(Kind::Source, "source", "sources", &["source", "src"])
};

impl Source {
    /// Returns the stack with the source's name, once the repository has been read.
    #[must_use]
    pub fn main_stack(&self) -> Option<&SourceStack> {
        self.stacks.iter().find(|stack| !stack.is_preview)
    }

    /// Returns the reason why the main stack does not get its wanted commit, or an empty text.
    #[must_use]
    pub fn find_last_error(&self) -> &str {
        if !self.error.is_empty() {
            return &self.error;
        }
        self.main_stack().and_then(SourceStack::wanted).map_or("", |wanted| &wanted.message)
    }

    /// Describes how long the data of a preview is kept after its stack is removed. Returns an empty text for
    /// a source that neither creates previews nor has data left by former ones.
    fn describe_preview_data(&self) -> String {
        const DAY: u64 = 24 * 3_600_000;
        let has_pattern = self.settings.as_ref().is_some_and(|settings| !settings.previews.is_empty());
        if !has_pattern && self.former_previews.is_empty() {
            return String::new();
        }
        match self.keep_preview_data {
            0 => {
                format!("kept for ever; to delete it: wharf source set {} --keep-preview-data 7d", self.name)
            }
            time if time.is_multiple_of(DAY) => format!("deleted {}d after their stacks", time / DAY),
            time => format!("deleted {}s after their stacks", time / 1000),
        }
    }

    /// Returns the state of the main stack's wanted deployment, `unreadable` if the repository cannot be
    /// read, or `new` if there is no deployment yet.
    fn describe_state(&self) -> &str {
        if !self.error.is_empty() {
            return "unreadable";
        }
        if self.main_stack().is_some_and(SourceStack::is_removed_after_deployment) {
            return "removed";
        }
        match self.main_stack().and_then(SourceStack::wanted) {
            Some(wanted) => &wanted.state,
            None => "new",
        }
    }
}

impl SourceStack {
    /// Returns the deployment of the commit that the stack should run, which is the newest deployment.
    #[must_use]
    pub fn wanted(&self) -> Option<&SourceDeployment> {
        self.deployments.first()
    }

    /// Returns whether the wanted commit was deployed, and its services have been removed since.
    #[must_use]
    pub fn is_removed_after_deployment(&self) -> bool {
        let state = self.wanted().and_then(SourceDeployment::state);
        self.is_removed && matches!(state, Some(DeploymentState::Deployed | DeploymentState::Unchanged))
    }
}

impl SourceDeployment {
    /// Returns the state, unless only a newer version knows it.
    #[must_use]
    pub fn state(&self) -> Option<DeploymentState> {
        DeploymentState::from_keyword(&self.state)
    }

    /// Returns the beginning of the commit's id.
    #[must_use]
    pub fn short_commit(&self) -> &str {
        Commit::shorten(&self.commit)
    }

    /// Returns the name of the branch or tag: `fix/login` for `refs/heads/fix/login`.
    #[must_use]
    pub fn short_reference(&self) -> &str {
        self.reference.splitn(3, '/').last().unwrap_or_default()
    }
}

fn format_commit(deployment: Option<&SourceDeployment>) -> &str {
    deployment.map_or("", SourceDeployment::short_commit)
}

impl Described for Source {
    fn name(&self) -> Cow<'_, str> {
        Cow::from(&self.name)
    }

    fn row(&self) -> Row {
        let main = self.main_stack();
        let wanted = main.and_then(SourceStack::wanted);
        // These are the differences between the stack and what the source has applied.
        let changes = main.map(|main| main.changes_by_hand.join("; "));
        Row::default()
            .with("NAME", &self.name)
            .with("FOLLOWS", wanted.map_or("", SourceDeployment::short_reference))
            .with("WANTED", format_commit(wanted))
            .with("RUNNING", format_commit(main.and_then(|main| main.running.as_ref())))
            .with("STATE", self.describe_state())
            .with("PREVIEWS", self.stacks.iter().filter(|stack| stack.is_preview).count())
            .with("BY HAND", changes.unwrap_or_default())
            .with_wide("REPOSITORY", self.settings.as_ref().map_or("", |settings| settings.url.as_str()))
            .with_wide("RIGHTS OF", &self.author)
            .with("ERROR", self.find_last_error().lines().next().unwrap_or_default())
    }

    fn details(&self) -> Row {
        let settings = self.settings.clone().unwrap_or_default();
        let follows = match (settings.branch.as_str(), settings.tags.as_str()) {
            ("", "") => "the default branch".to_owned(),
            ("", range) => format!("tags {range}"),
            (branch, _) => format!("branch {branch}"),
        };
        let previews = match settings.previews.as_str() {
            "" => String::new(),
            pattern => format!("{pattern}, at most {}", settings.max_previews),
        };
        let lines = [
            ("Name", self.name.clone()),
            ("Repository", settings.url),
            ("Follows", follows),
            ("Directory", settings.directory),
            ("Files", settings.files.join(", ")),
            ("Interval", format!("{}s", settings.interval / 1000)),
            ("Approval", if settings.needs_approval { "needed" } else { "" }.to_owned()),
            ("Previews", previews),
            ("Preview data", self.describe_preview_data()),
            ("No preview", self.skipped_branches.join("; ")),
            ("Rights of", self.author.clone()),
            ("State", self.describe_state().to_owned()),
            ("By hand", self.main_stack().map(|main| main.changes_by_hand.join("; ")).unwrap_or_default()),
            ("Error", self.find_last_error().to_owned()),
        ];
        let lines = lines.into_iter().filter(|(_, text)| !text.is_empty());
        lines.fold(Row::default(), |row, (label, text)| row.with(label, text))
    }

    /// Returns up to three tables: the deployments of the main stack, the previews, and the former previews
    /// whose data is still kept.
    fn detail_tables(&self) -> Vec<Vec<Row>> {
        let add_deployment_cells = |row: Row, deployment: &SourceDeployment| {
            let has_reason = !deployment.message.is_empty();
            let text = if has_reason { &deployment.message } else { &deployment.subject };
            row.with("COMMIT", deployment.short_commit())
                .with("STATE", &deployment.state)
                .with("AUTHOR", &deployment.author)
                .with("AGE", Value::Age(deployment.created))
                .with("MESSAGE", text.lines().next().unwrap_or_default())
        };
        let commits = self.main_stack().into_iter().flat_map(|main| &main.deployments);
        let previews = self.stacks.iter().filter(|stack| stack.is_preview).filter_map(|stack| {
            let wanted = stack.wanted()?;
            Some(add_deployment_cells(
                Row::default().with("PREVIEW", &stack.name).with("BRANCH", wanted.short_reference()),
                wanted,
            ))
        });
        let former = self.former_previews.iter().map(|former| {
            Row::default().with("DATA LEFT BY", &former.name).with("REMOVED", Value::Age(former.removed))
        });
        let commits = commits.map(|deployment| add_deployment_cells(Row::default(), deployment));
        let tables: [Vec<Row>; 3] = [commits.collect(), previews.collect(), former.collect()];
        tables.into_iter().filter(|rows| !rows.is_empty()).collect()
    }
}
