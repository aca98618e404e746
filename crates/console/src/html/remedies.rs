//! Renders remedies: the next steps that the cluster suggests for a problem. A remedy has a text and a
//! `wharf` command. Where the console can do what the command does, it shows a button or a link instead.

use maud::{Markup, html};
use wharf_cluster::{
    access::{Action, Rights},
    model::RUN_STACK,
};
use wharf_problems::{Kind, TypedProblem};
use wharf_proto::v1::{Problem, Remedy};

use super::{buttons, render_command};
use crate::route::link;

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

/// Chooses how a remedy is offered. Three kinds of remedies name their action; the others are recognized by
/// their command.
pub(super) fn choose_control(problem: &Problem, remedy: &Remedy, rights: &Rights) -> RemedyControl {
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
    match remedy.action.as_str() {
        "logs" => RemedyControl::Button(render_link(&link("logs", "of", &remedy.task), "Read its last log")),
        "restart" if problem.kind() == Some(Kind::JobFailed) => {
            offer_if_allowed(Action::Restart, "run it again", "operate", buttons::render_run(service))
        }
        "restart" => {
            offer_if_allowed(Action::Restart, "restart it", "operate", buttons::render_restart(service))
        }
        "roll-back" => {
            let purpose = format!("return to version {}", remedy.version);
            offer_if_allowed(
                Action::Deploy,
                &purpose,
                "deploy",
                buttons::render_rollback(service, remedy.version),
            )
        }
        _ => match replace_command(&remedy.command, problem, rights) {
            // The text of this remedy would only repeat the label "Read the log".
            Some(button) if remedy.command.starts_with("wharf logs ") => RemedyControl::Button(button),
            // The text was written to precede a command, which the button replaces.
            Some(button) => RemedyControl::Explained(remedy.text.replace(", and run:", ":"), button),
            None => RemedyControl::Advice(html! { (remedy.text) " " (render_command(&remedy.command)) }),
        },
    }
}

/// Returns the button or link that does what a command does, if the console has one and the visitor may use
/// it.
fn replace_command(command: &str, problem: &Problem, rights: &Rights) -> Option<Markup> {
    let stack = problem.stack.as_str();
    let words =
        Vec::from_iter(command.strip_prefix("wharf ")?.split(' ').map(|word| word.trim_matches('\'')));
    let may_deploy = rights.allows(Action::Deploy, stack);
    Some(match words[..] {
        // `RUN_STACK` collects containers without a Compose file, so there is nothing to edit.
        ["apply"] if may_deploy && stack != RUN_STACK => render_link(&link("deploy", "stack", stack), "Edit"),
        ["logs", .., service] => render_link(&link("logs", "of", service), "Read the log"),
        ["volume", "backup", volume] if may_deploy => buttons::render_backup(volume),
        ["volume", "backup", volume, "--resume"] if may_deploy => buttons::render_resume(volume),
        ["volume", "restore", volume, ..] if may_deploy => {
            render_link(&link("volume", "name", volume), "Restore…")
        }
        ["volume", "check", volume] if may_deploy => buttons::render_check(volume),
        ["volume", "rm", volume] if may_deploy => render_link(&link("volume", "name", volume), "Delete…"),
        ["rollout", "promote", service] if may_deploy => buttons::render_promote(service),
        ["rollout", "undo", ..] => render_link(&link("stack", "name", stack), "Show the releases"),
        ["volume", "ls"] => render_link("volumes", "Show the volumes"),
        ["volume", "jobs"] => render_link("jobs", "Show the backups"),
        ["certificate", "renew", name] if rights.is_admin() => buttons::render_renew(name),
        ["notify", "test", target] if rights.is_admin() => buttons::render_test(target),
        ["node", "activate", node] if rights.is_admin() => buttons::render_activate(node),
        ["source", "show" | "approve", _] | ["get", "sources"] => {
            render_link(&link("source", "name", stack), "Show the commits")
        }
        ["get", "nodes", ..] => render_link("nodes", "Show the nodes"),
        ["get", "routes", ..] => render_link("routes", "Show the routes"),
        ["describe", "task", _] if !problem.service.is_empty() => {
            render_link(&link("service", "name", &problem.service), "Show the service")
        }
        ["describe", service] | ["describe", "job", service] => {
            render_link(&link("service", "name", service), "Show the service")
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

    #[test]
    fn a_command_becomes_a_button_for_those_who_may_use_it() {
        let problem =
            Problem { stack: "shop".to_owned(), service: "shop/web".to_owned(), ..Problem::default() };
        let operator: Rights = ["operate:shop".parse().unwrap()].into_iter().collect();
        for (command, expected, is_for_operators) in [
            ("wharf rollout promote shop/web", r#"action="promote""#, false),
            ("wharf volume check shop_data", r#"value="check""#, false),
            ("wharf volume rm shop_data", r#"href="volume?name="#, false),
            ("wharf describe task shop/web.1", r#"href="service?name="#, true),
        ] {
            let button = replace_command(command, &problem, &Rights::ADMIN).unwrap_or_default().into_string();
            assert!(button.contains(expected), "{command}: {button}");
            assert_eq!(
                replace_command(command, &problem, &operator).is_some(),
                is_for_operators,
                "{command}"
            );
        }
        // The console would delete the data on all nodes.
        assert!(replace_command("wharf volume rm shop_data --node a2", &problem, &Rights::ADMIN).is_none());
    }
}
