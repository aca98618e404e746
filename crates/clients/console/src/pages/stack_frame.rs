//! The header and the tabs that all pages of a stack share, and the objects that they show.

use maud::{Markup, html};
use tonic::Status;
use wharf_client::stops::Switch;
use wharf_model::{DeploymentState, RUN_STACK};
use wharf_problems::{judge_stack, split_consequences};
use wharf_proto::v1::{
    GetRequest, Kind, Node, Notice, Problem, Problems, Route, Service, Source, Stack, Task,
};
use wharf_replicated::access::{Action, Rights};

use super::{View, select_kinds, source};
use crate::{
    api::{Result, Visitor, list_request},
    html::{
        Tone,
        addresses::{Addresses, load_publishers},
        buttons, count, render_age, render_state,
    },
    route::link,
    stopping::{STOP, is_affected},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tab {
    Services,
    Releases,
    /// The page of the stack's source.
    Commits,
    Data,
    Events,
    Settings,
}

impl Tab {
    const ALL: [Tab; 6] = [Tab::Services, Tab::Releases, Tab::Commits, Tab::Data, Tab::Events, Tab::Settings];

    /// Returns the tab that the parameter `tab` names, or else the first.
    pub(super) fn parse(word: &str) -> Tab {
        Tab::ALL.into_iter().find(|tab| tab.label().eq_ignore_ascii_case(word)).unwrap_or(Tab::Services)
    }

    fn label(self) -> &'static str {
        match self {
            Tab::Services => "Services",
            Tab::Releases => "Releases",
            Tab::Commits => "Commits",
            Tab::Data => "Data",
            Tab::Events => "Events",
            Tab::Settings => "Settings",
        }
    }

    /// Returns the ids of its sections, without numbers. With them, the script finds the tab for an address
    /// such as `stack?name=shop#volumes`.
    fn list_anchors(self) -> &'static str {
        match self {
            Tab::Services => "services tasks problems",
            Tab::Releases => "releases earlier-releases release undo",
            Tab::Commits => "commits",
            Tab::Data => "volumes notices",
            Tab::Events => "events",
            Tab::Settings => "commands",
        }
    }

    pub(crate) fn link(self, stack: &str) -> String {
        match self {
            Tab::Services => link("stack", "name", stack),
            Tab::Commits => link("source", "name", stack),
            _ => format!("{}&tab={}", link("stack", "name", stack), self.label().to_lowercase()),
        }
    }
}

/// Objects of a stack that its header needs.
pub(super) struct Frame {
    pub(super) name: String,
    /// `None` for `RUN_STACK`, and for a source before its first commit.
    pub(super) stack: Option<Stack>,
    pub(super) services: Vec<Service>,
    pub(super) tasks: Vec<Task>,
    pub(super) problems: Vec<Problem>,
    pub(super) notices: Vec<Notice>,
    pub(super) source: Option<Source>,
    routes: Vec<Route>,
    nodes: Vec<Node>,
}

/// Returns the request for objects of a stack. It includes the containers that name the stack in a label.
pub(super) fn select_owned(stack: &str, kind: Kind) -> GetRequest {
    GetRequest { stack: stack.to_owned(), by_owner: true, ..list_request(kind) }
}

impl Frame {
    /// Reads the objects. Fails if there is neither a stack nor a source with this name.
    pub(super) async fn load(visitor: &Visitor, name: &str) -> Result<Frame> {
        let (stacks, services, tasks, source) = tokio::try_join!(
            visitor.get::<Stack>(GetRequest { all: true, ..select_owned(name, Kind::Stack) }),
            visitor.get::<Service>(select_owned(name, Kind::Service)),
            visitor.get::<Task>(select_owned(name, Kind::Task)),
            source::find_source(visitor, name),
        )?;
        if name.is_empty() || (stacks.is_empty() && services.is_empty() && source.is_none()) {
            return Err(Status::not_found(format!("there is no stack {name}")));
        }
        let client = visitor.client();
        let (Problems { mut problems, notices, .. }, routes, nodes) = tokio::try_join!(
            async { wharf_client::problems::list_problems(&client, name).await.map_err(Status::from) },
            async { if services.is_empty() { Ok(Vec::new()) } else { visitor.list_routes(name).await } },
            load_publishers(visitor, &services),
        )?;
        source::add_errors(&mut problems, source.as_slice());
        let stack = stacks.into_iter().next();
        Ok(Frame { name: name.to_owned(), stack, services, tasks, problems, notices, source, routes, nodes })
    }

    /// Returns false for a source whose first commit has not been applied.
    pub(super) fn exists(&self) -> bool {
        self.stack.is_some() || !self.services.is_empty()
    }

    /// Returns the stack if it was applied from a Compose file.
    pub(super) fn find_declared(&self) -> Option<&Stack> {
        self.stack.as_ref().filter(|stack| !stack.undeclared)
    }

    pub(super) fn list_addresses(&self) -> Addresses<'_> {
        Addresses { routes: &self.routes, nodes: &self.nodes, tasks: &self.tasks }
    }

    /// Returns the page with the `content` of one tab.
    pub(super) fn create_view(&self, tab: Tab, rights: &Rights, content: &Markup) -> View {
        let name = self.name.as_str();
        let page = html! { (self.render_header(tab, rights)) (self.render_tabs(tab)) (content) };
        let scope = select_owned(name, Kind::Stack);
        let mut watches = select_kinds(&scope, &[Kind::Service, Kind::Task, Kind::Event]);
        watches.push(GetRequest { all: true, brief: true, ..scope });
        if self.source.is_some() {
            watches.push(list_request(Kind::Source));
        }
        let title = if tab == Tab::Services { name.to_owned() } else { format!("{} of {name}", tab.label()) };
        View { watches, ..View::new(&title, "stacks", page) }
    }

    fn render_header(&self, tab: Tab, rights: &Rights) -> Markup {
        let name = self.name.as_str();
        let (tone, state) = if self.exists() {
            judge_stack(name, self.services.iter(), &self.problems)
        } else {
            (Tone::Quiet, "not deployed yet")
        };
        html! {
            header #heading .stack {
                div {
                    div .title { h1 { (name) } span role="status" { (render_state(tone, state)) } }
                    (self.list_addresses().render_all(&Vec::from_iter(&self.services)))
                    p .muted {
                        (count(self.services.len(), "service"))
                        @if let Some(stack) = self.find_declared() {
                            " · changed " (render_age(stack.updated))
                            @if stack.failed_build.is_some() { " · last build: " (render_state(Tone::Bad, "failed")) }
                        }
                        @if let Some(source) = &self.source {
                            " · newest commit: " (source::render_progress(source, name))
                        }
                    }
                }
                div .actions { (self.render_actions(tab, rights)) }
            }
        }
    }

    /// Renders the buttons. The last one is the main action: what the stack waits for, or else its change.
    fn render_actions(&self, tab: Tab, rights: &Rights) -> Markup {
        let name = self.name.as_str();
        let is_declared = self.find_declared().is_some();
        let is_offered = |switch: Switch| {
            name != RUN_STACK
                && rights.allows(Action::Restart, name)
                && self.services.iter().any(|service| is_affected(service, switch, is_declared))
        };
        let change = match &self.source {
            _ if !rights.allows(Action::Deploy, name) => None,
            Some(source) if tab != Tab::Commits && awaits_approval(source, name) => {
                Some(html! { a .button href=(Tab::Commits.link(name)) { "Review the plan" } })
            }
            Some(_) => {
                let question =
                    format!("Deploy the newest commit of {name} now? It replaces changes by hand.");
                Some(buttons::render_button("deploy-source", &[("name", name)], "Deploy now", &question))
            }
            None => is_declared.then(|| html! { a .button href=(link("deploy", "stack", name)) { "Edit" } }),
        };
        let start = is_offered(Switch::Start).then(|| buttons::render_start(name));
        let (other, main) =
            if start.is_some() && !is_offered(STOP) { (change, start) } else { (start, change) };
        html! {
            @if self.exists() { a .button href=(link("logs", "stack", name)) { "Logs" } }
            @if is_offered(STOP) { (buttons::render_stop(name)) }
            @if let Some(other) = other { (other) }
            @if let Some(main) = main { div .main-action { (main) } }
        }
    }

    fn render_tabs(&self, current: Tab) -> Markup {
        let is_offered = |tab: &Tab| match tab {
            Tab::Commits => self.source.is_some(),
            Tab::Releases => self.find_declared().is_some(),
            Tab::Settings => self.exists() && self.name != RUN_STACK,
            Tab::Services | Tab::Data | Tab::Events => self.exists(),
        };
        let problems = split_consequences(&self.problems).len();
        html! {
            div #tabs role="group" aria-label="Pages of the stack" {
                @for tab in Tab::ALL.into_iter().filter(is_offered) {
                    a href=(tab.link(&self.name)) data-anchors=(tab.list_anchors())
                        aria-current=[(tab == current).then_some("page")] {
                        (tab.label())
                        @if tab == Tab::Services && problems > 0 {
                            span .badge title=(count(problems, "problem")) aria-hidden="true" { (problems) }
                        }
                    }
                }
            }
        }
    }
}

fn awaits_approval(source: &Source, stack: &str) -> bool {
    source::find_wanted(source, stack).is_some_and(|wanted| wanted.state() == Some(DeploymentState::Waiting))
}
