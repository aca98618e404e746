//! Buttons that change the cluster. Each is a form that is posted to an action in `actions.rs`. Before that,
//! `assets/console.js` asks the question in `data-confirm`, which names what will happen.

use maud::{Markup, html};

pub(crate) fn render_button(action: &str, fields: &[(&str, &str)], label: &str, question: &str) -> Markup {
    html! {
        form method="post" action=(action) data-confirm=(question) {
            @for (name, value) in fields { input type="hidden" name=(name) value=(value); }
            button { (label) }
        }
    }
}

/// Renders a button for an action that cannot be undone. The user has to type the name of the object.
pub(crate) fn render_final(action: &str, name: &str, label: &str, question: &str) -> Markup {
    html! {
        form method="post" action=(action) data-confirm=(question) data-type-name {
            input type="hidden" name="name" value=(name);
            button .danger { (label) }
        }
    }
}

pub(crate) fn render_backup(volume: &str) -> Markup {
    let question = format!("Back up {volume} now? Its programs may be paused or stopped for a moment.");
    render_button("volume-job", &[("name", volume), ("job", "back-up")], "Back up now", &question)
}

/// Renders the button that turns the nightly backups of all written volumes on or off.
pub(crate) fn render_volume_backups(turns_on: bool) -> Markup {
    let (choice, label, question) = if turns_on {
        ("nightly", "Turn on nightly backups", "Save each written volume each night, at 03:00 UTC?")
    } else {
        ("off", "Turn off nightly backups", "Save only the volumes whose Compose file has a schedule?")
    };
    render_button("set-volume-backups", &[("volumes", choice)], label, question)
}

pub(crate) fn render_resume(volume: &str) -> Markup {
    let question = format!(
        "The data of {volume} was replaced since its last backup. Go on with the present data? In time, new backups replace the old ones."
    );
    render_button("volume-job", &[("name", volume), ("job", "resume")], "Resume backups", &question)
}

pub(crate) fn render_check(volume: &str) -> Markup {
    let question = format!("Search the repository of {volume} for damage now?");
    render_button("volume-job", &[("name", volume), ("job", "check")], "Check the backups", &question)
}

pub(crate) fn render_renew(name: &str) -> Markup {
    render_button("renew", &[("name", name)], "Renew", &format!("Request a new certificate for {name} now?"))
}

pub(crate) fn render_test(target: &str) -> Markup {
    render_button("test-target", &[("name", target)], "Test", &format!("Send a test message to {target}?"))
}

pub(crate) fn render_silence(problem: &str, stack: &str) -> Markup {
    let question = "Send no new message about this problem for a day? The console still shows it.";
    render_button("silence", &[("problem", problem), ("stack", stack), ("hours", "24")], "Silence", question)
}

pub(crate) fn render_activate(node: &str) -> Markup {
    let fields = [("name", node), ("availability", "active")];
    render_button("set-availability", &fields, "Activate", &format!("Let {node} get new tasks?"))
}

/// Renders the button that stops a stack or a service.
pub(crate) fn render_stop(name: &str) -> Markup {
    let question =
        format!("Stop {name} until somebody starts it again? Its data and its containers' files stay.");
    render_button("stop", &[("name", name)], "Stop", &question)
}

pub(crate) fn render_start(name: &str) -> Markup {
    render_button("start", &[("name", name)], "Start", &format!("Start {name} again?"))
}

pub(crate) fn render_restart(service: &str) -> Markup {
    render_button(
        "restart",
        &[("name", service)],
        "Restart",
        &format!("Replace all tasks of {service} with new ones?"),
    )
}

/// Renders the button that continues an update whose first tasks, the canary, are on trial.
pub(crate) fn render_promote(service: &str) -> Markup {
    let question = format!("Replace all other tasks of {service} with the version of its canary?");
    render_button("promote", &[("name", service)], "Promote", &question)
}

/// Renders the button that runs a job now.
pub(crate) fn render_run(job: &str) -> Markup {
    render_button("run", &[("name", job)], "Run now", &format!("Run {job} now?"))
}

/// Renders the button for a rollback. It names the version, because "the previous one" can change between the
/// click and the request.
pub(crate) fn render_rollback(service: &str, version: u64) -> Markup {
    let label = format!("Return to version {version}");
    let question = format!("Replace the tasks of {service} with those of version {version}?");
    render_button("roll-back", &[("name", service), ("version", &version.to_string())], &label, &question)
}

/// Renders a field for the number of tasks. The script replaces `{replicas}` in the question by the entered
/// value.
pub(crate) fn render_scale(service: &str, replicas: u32) -> Markup {
    html! {
        form method="post" action="scale"
            data-confirm={ "Change the number of tasks of " (service) " from " (replicas) " to {replicas}?" } {
            input type="hidden" name="name" value=(service);
            label { "Tasks " input type="number" name="replicas" min="0" required value=(replicas); }
            button { "Scale" }
        }
    }
}

/// Renders the buttons for the availabilities that a node does not have.
pub(crate) fn render_availability(node: &str, current: &str) -> Markup {
    let fields = [("name", node), ("availability", "cordoned")];
    let question = format!("Give {node} no new tasks? Its tasks keep running.");
    html! {
        @if current != "active" { (render_activate(node)) }
        @if current != "cordoned" { (render_button("set-availability", &fields, "Cordon", &question)) }
        @if current != "drained" {
            form method="post" action="plan-drain" {
                input type="hidden" name="name" value=(node);
                button { "Drain…" }
            }
        }
    }
}
