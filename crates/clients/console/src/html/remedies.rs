//! Renders remedies: the next steps that the cluster suggests for a problem. A remedy has a text and a
//! `wharf` command. Where the console can do what the command does, it shows a button or a link instead.

use maud::{Markup, html};
use wharf_model::RUN_STACK;
use wharf_problems::{Kind, TypedProblem};
use wharf_proto::{
    remedies::RemedyKind,
    v1::{Problem, Remedy},
};
use wharf_replicated::access::{Action, Rights};
use wharf_units::CommandLine;

use super::{buttons, render_command};
use crate::{pages::stack_frame::Tab, route::link};

/// Form in which a page offers a remedy.
pub(super) enum RemedyControl {
    /// A button whose label says everything.
    Button(Markup),
    /// A button, and the sentence that says when or why it helps.
    Explained(String, Markup),
    /// Text, such as a command for a terminal.
    Advice(Markup),
}

impl RemedyControl {
    pub(super) fn render(&self) -> Markup {
        match self {
            RemedyControl::Button(button) => button.clone(),
            RemedyControl::Explained(text, button) => html! { div .explained { span { (text) } (button) } },
            RemedyControl::Advice(advice) => html! { p { (advice) } },
        }
    }
}

/// Chooses how a remedy is offered on the page with the address `page`.
pub(super) fn choose_control(
    problem: &Problem,
    remedy: &Remedy,
    rights: &Rights,
    page: &str,
) -> RemedyControl {
    let Problem { service, stack, .. } = problem;
    // Offers a button, or names the role that the visitor lacks for it.
    let offer_if_allowed = |action, purpose: &str, role: &str, button| {
        if rights.allows(action, stack) {
            RemedyControl::Button(button)
        } else {
            RemedyControl::Advice(
                html! { "To " (purpose) ", ask somebody with the role " (role) " in " (stack) "." },
            )
        }
    };
    let advise = || {
        let command = remedy.format_command(/* context */ None);
        RemedyControl::Advice(html! { (remedy.text) " " (render_command(&command)) })
    };
    // The text was written to precede a command, which the button replaces.
    let explain = |button| RemedyControl::Explained(remedy.text.replace(", and run:", ":"), button);
    let replacement = match remedy.kind() {
        RemedyKind::TaskLog => Some(Replacement::Log(link("logs", "of", &remedy.task), "Read its last log")),
        RemedyKind::Restart if problem.kind() == Some(Kind::JobFailed) => {
            return offer_if_allowed(
                Action::Restart,
                "run it again",
                "operate",
                buttons::render_run(service),
            );
        }
        RemedyKind::Restart => {
            return offer_if_allowed(
                Action::Restart,
                "restart it",
                "operate",
                buttons::render_restart(service),
            );
        }
        RemedyKind::RollBack => {
            let purpose = format!("return to version {}", remedy.version);
            let button = buttons::render_rollback(service, remedy.version);
            return offer_if_allowed(Action::Deploy, &purpose, "deploy", button);
        }
        // `RUN_STACK` collects containers without a Compose file, so there is nothing to edit. The console
        // cannot build, so it offers nothing for `--build`.
        RemedyKind::Apply => {
            let is_plain = !remedy.words.iter().any(|word| word == "--build");
            (is_plain && stack != RUN_STACK && rights.allows(Action::Deploy, stack))
                .then(|| Replacement::Link(link("deploy", "stack", stack), "Edit"))
        }
        RemedyKind::UndoRelease => {
            let address = format!("{}#release-{}", Tab::Releases.link(stack), remedy.version);
            Some(Replacement::Link(address, "Show the release"))
        }
        RemedyKind::OnMachine | RemedyKind::RemoveNode | RemedyKind::FreeSpace => None,
        RemedyKind::Command | RemedyKind::GiveUpData => {
            remedy.command_line().and_then(|command| replace_command(&command, problem, rights))
        }
    };
    match replacement {
        // A link to the present page would do nothing.
        Some(Replacement::Link(address, _)) if address == page => {
            RemedyControl::Advice(html! { (remedy.text) " see below." })
        }
        Some(Replacement::Link(address, label)) => explain(render_link(&address, label)),
        Some(Replacement::Log(address, label)) => RemedyControl::Button(render_link(&address, label)),
        Some(Replacement::Button(button)) => explain(button),
        None => advise(),
    }
}

/// What the console has in place of a command.
enum Replacement {
    /// Address of a page, and the label of the link.
    Link(String, &'static str),
    /// Like `Link`, for a log. The text of the remedy would only repeat the label.
    Log(String, &'static str),
    Button(Markup),
}

/// Returns the button or link that does what a command of `wharf` does, if the console has one and the
/// visitor may use it.
fn replace_command(command: &CommandLine, problem: &Problem, rights: &Rights) -> Option<Replacement> {
    use Replacement::{Button, Link, Log};
    let stack = problem.stack.as_str();
    let words = Vec::from_iter(command.words().iter().map(String::as_str));
    let ["wharf", arguments @ ..] = &words[..] else { return None };
    let may_deploy = rights.allows(Action::Deploy, stack);
    Some(match *arguments {
        ["logs", .., service] => Log(link("logs", "of", service), "Read the log"),
        ["volume", "backup", volume] if may_deploy => Button(buttons::render_backup(volume)),
        ["volume", "backup", volume, "--resume"] if may_deploy => Button(buttons::render_resume(volume)),
        ["volume", "restore" | "backups", volume, ..] if may_deploy => {
            Link(link("volume", "name", volume), "Restore…")
        }
        ["volume", "check", volume] if may_deploy => Button(buttons::render_check(volume)),
        ["volume", "rm", volume] if may_deploy => Link(link("volume", "name", volume), "Delete…"),
        ["rollout", "promote", service] if may_deploy => Button(buttons::render_promote(service)),
        ["backup", "--repository", ..] if rights.is_admin() => {
            Link("repository".to_owned(), "Change the repository")
        }
        ["volume", "ls"] => Link("volumes".to_owned(), "Show the volumes"),
        ["volume", "jobs"] => Link("jobs".to_owned(), "Show the backups"),
        ["certificate", "renew", name] if rights.is_admin() => Button(buttons::render_renew(name)),
        ["notify", "test", target] if rights.is_admin() => Button(buttons::render_test(target)),
        ["node", "activate", node] if rights.is_admin() => Button(buttons::render_activate(node)),
        ["source", "show" | "approve", _] | ["get", "sources"] => {
            Link(link("source", "name", stack), "Show the commits")
        }
        ["get", "nodes", ..] => Link("nodes".to_owned(), "Show the nodes"),
        ["get", "routes", ..] => Link("routes".to_owned(), "Show the routes"),
        ["describe", "task", _] if !problem.service.is_empty() => {
            Link(link("service", "name", &problem.service), "Show the service")
        }
        ["describe", service] | ["describe", "job", service] => {
            Link(link("service", "name", service), "Show the service")
        }
        _ => return None,
    })
}

fn render_link(address: &str, label: &str) -> Markup {
    html! { a .button href=(address) { (label) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(command: &str, rights: &Rights, page: &str) -> String {
        let problem =
            Problem { stack: "shop".to_owned(), service: "shop/web".to_owned(), ..Problem::default() };
        let remedy = Remedy::new("Try:", &CommandLine::new(command.split(' ')));
        choose_control(&problem, &remedy, rights, page).render().into_string()
    }

    #[test]
    fn a_command_becomes_a_button_for_those_who_may_use_it() {
        let operator: Rights = ["operate:shop".parse().unwrap()].into_iter().collect();
        for (command, expected, is_for_operators) in [
            ("wharf rollout promote shop/web", r#"action="promote""#, false),
            ("wharf volume check shop_data", r#"value="check""#, false),
            ("wharf volume rm shop_data", r#"href="volume?name="#, false),
            ("wharf describe task shop/web.1", r#"href="service?name="#, true),
        ] {
            let button = render(command, &Rights::ADMIN, "");
            assert!(button.contains(expected), "{command}: {button}");
            assert_eq!(render(command, &operator, "").contains(expected), is_for_operators, "{command}");
        }
        // The console would delete the data on all nodes.
        assert!(!render("wharf volume rm shop_data --node a2", &Rights::ADMIN, "").contains("href"));
    }

    #[test]
    fn no_button_leads_to_its_own_page() {
        let command = "wharf source show shop";
        assert!(render(command, &Rights::ADMIN, "").contains("href"));
        let advice = render(command, &Rights::ADMIN, &link("source", "name", "shop"));
        assert_eq!(advice, "<p>Try: see below.</p>");
    }
}
