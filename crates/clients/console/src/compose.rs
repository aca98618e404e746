//! Handles the requests of the Compose editor: from its text to a plan, and to the change of a stack.
//!
//! * `check` parses the text while the user types, and shows errors and warnings ("findings").
//! * `plan` also decrypts secrets and pins images, and shows what would change.
//! * `apply` does the same again, and applies the result only if it is what the user has seen in the plan.
//! * `compare` plans the stored files, to say whether they are behind the cluster.
//! * `file` takes the same steps for a Compose file in a gRPC call.
//!
//! The server keeps no state between these requests. The form carries what is needed:
//!
//! ```text
//! stack, path   the edited file of a stored project; `path` is empty for a pasted text
//! shown         hash of the file and variables when the editor was opened
//! fingerprint   hash of the spec for which the plan was made
//! version       version of the stack for which the plan was made
//! accept-loss   set if the user accepts a loss of the plan that the file does not show
//! ```

mod draft;
mod file;
mod images;
mod load;
mod process;
pub(crate) mod project;
pub(crate) mod recent;

use maud::html;
use prost::Message;
use ring::digest::{SHA256, digest};
use tonic::{Code, Status};
use wharf_client::{Client, ErrorKind, decryption::Keys, plan::PlannedStack};
use wharf_proto::v1::StackSpec;
use wharf_replicated::access::Action;

use crate::{
    actions::{Reply, parse_number},
    api::{Result, Visitor},
    html::render_notice,
    pages::{
        deploy::{render_drift, render_findings, render_plan},
        source::find_source,
    },
    route::{Fields, link},
};
pub(crate) use draft::Finding;
use draft::{Draft, Edit};
pub use file::plan_file;
pub(crate) use images::pin_images;
pub use process::{PARSER_COMMAND, run_parser};
use process::{load_checked, parse_edit};

/// Checks the text while the user types. A stored project comes from the cache in `recent`.
pub(crate) async fn check(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let project =
        if form.get("path").is_empty() { None } else { recent::read_project(visitor, form).await? };
    let draft = parse(visitor, &Edit { form: form.encode(), project, ..Edit::default() }).await?;
    Ok(Reply::Show(render_findings(&draft.findings)))
}

/// Shows what the text would change. `registry` is the preferred registry for short image names.
pub(crate) async fn plan(visitor: &Visitor, form: &Fields, registry: Option<&str>) -> Result<Reply> {
    let mut draft = prepare(visitor, form, registry).await?;
    Ok(Reply::Show(match request_plan(visitor, form, &mut draft).await? {
        Some(planned) => show_plan(&draft.findings, &planned),
        None => render_errors(&draft.findings),
    }))
}

/// Shows whether the stored files of a stack, as they are, would change it.
pub(crate) async fn compare(visitor: &Visitor, stack: &str, registry: Option<&str>) -> Result<Reply> {
    let client = visitor.client();
    let stored = client.read_project(stack).await?;
    let stored = stored.ok_or_else(|| Status::not_found(format!("stack {stack} has no stored files")))?;
    let path = stored.compose_files().first().cloned().unwrap_or_default();
    let text = project::read_text(&stored, &path).unwrap_or_default();
    let form = Fields::from_pairs(&[("stack", stack), ("path", &path), ("file", &text)]);
    let edit = Edit { form: form.encode(), project: Some(stored.into()), ..Edit::default() };
    let mut draft = parse(visitor, &edit).await?;
    complete(&client, edit, &mut draft, registry).await?;
    let planned = request_plan(visitor, &form, &mut draft).await?;
    let error = draft.findings.iter().find(|finding| finding.is_error);
    let reason = error.map_or("", |finding| finding.message.as_str());
    Ok(Reply::Show(render_drift(planned.as_ref().map(|planned| &planned.plan).ok_or(reason))))
}

/// Applies the plan that the user has seen. If its result could be different now, shows the new plan
/// instead.
pub(crate) async fn apply(visitor: &Visitor, form: &Fields, registry: Option<&str>) -> Result<Reply> {
    let mut draft = prepare(visitor, form, registry).await?;
    let Some(planned) = request_plan(visitor, form, &mut draft).await? else {
        return Ok(Reply::Show(render_errors(&draft.findings)));
    };
    // The cluster answers `Aborted` if the stack no longer has the version that the user has seen.
    let changed_part = if hash_spec(&planned.spec) == form.get("fingerprint") {
        let accepts_loss = !form.get("accept-loss").is_empty();
        if planned.plan.has_unshown_loss && !accepts_loss {
            let notice = render_notice(Err(
                "Nothing was applied. Correct the file, or accept the loss below the plan.",
            ));
            return Ok(Reply::Show(html! { (show_plan(&draft.findings, &planned)) (notice) }));
        }
        let version = parse_number(form, "version")?;
        let applied = visitor.client().apply_stack_with(planned.spec.clone(), version, accepts_loss).await;
        match applied.map_err(Status::from) {
            Ok(()) => return Ok(Reply::Open(link("stack", "name", &draft.spec.name))),
            Err(status) if status.code() == Code::Aborted => "The stack",
            Err(status) => return Err(status),
        }
    } else {
        "The file or one of its images"
    };
    let notice = render_notice(Err(&format!(
        "{changed_part} has changed since the plan. Nothing was applied. Check the new plan."
    )));
    Ok(Reply::Show(html! { (show_plan(&draft.findings, &planned)) (notice) }))
}

/// Parses an edit. This costs the controller time without any call that the API could authorize, so the
/// permission to deploy is checked here.
async fn parse(visitor: &Visitor, edit: &Edit) -> Result<Draft> {
    visitor.require(Action::Deploy)?;
    parse_edit(edit).await
}

/// Parses the text, decrypts its secrets and pins its images to digests. Errors in the user's input are
/// findings of the returned draft.
async fn prepare(visitor: &Visitor, form: &Fields, registry: Option<&str>) -> Result<Draft> {
    let client = visitor.client();
    let stack = form.get("stack");
    let path = form.get("path");
    let stored = if path.is_empty() { None } else { client.read_project(stack).await? };
    if !path.is_empty() && stored.as_ref().is_none_or(|stored| stored.read_file(path).is_err()) {
        let error =
            format!("stack {stack} no longer has the file {path}; copy your text, and load the page again");
        return Ok(Draft::from_errors(vec![Finding::error(error)]));
    }
    let is_outdated =
        stored.as_ref().is_some_and(|stored| project::hash_shown(stored, stack, path) != form.get("shown"));
    let edit = Edit { form: form.encode(), project: stored.map(Into::into), ..Edit::default() };
    let mut draft = parse(visitor, &edit).await?;
    if is_outdated {
        draft.findings.push(Finding::warning(
            "somebody has changed this file or the variables since you opened them; your text replaces those changes",
        ));
    }
    complete(&client, edit, &mut draft, registry).await?;
    Ok(draft)
}

/// Decrypts the secrets of a parsed edit, and pins its images to digests.
async fn complete(client: &Client, edit: Edit, draft: &mut Draft, registry: Option<&str>) -> Result<()> {
    if draft.needs_key {
        decrypt(client, edit, draft).await?;
    }
    if !draft.has_errors() {
        let findings = pin_images(client, &mut draft.spec, registry).await?;
        draft.findings.extend(findings);
    }
    Ok(())
}

/// Replaces the spec of `draft` by one in which the files that SOPS has encrypted are decrypted with the
/// stack's keys.
async fn decrypt(client: &Client, edit: Edit, draft: &mut Draft) -> Result<()> {
    let mut loaded = load_checked(edit).await?;
    match client.decrypt_stack(&mut loaded, &Keys::of_stack(&draft.spec.name)).await {
        Ok(warnings) => draft.findings.extend(warnings.into_iter().map(Finding::warning)),
        // A file is damaged, or no key fits.
        Err(error) if error.kind == ErrorKind::Invalid => {
            draft.findings.push(Finding::error(error.message));
        }
        Err(error) => return Err(error.into()),
    }
    draft.spec = loaded.spec;
    Ok(())
}

/// Asks the cluster for the plan. If the draft has errors or the cluster refuses it, returns `None`, and the
/// reason is a finding.
async fn request_plan(visitor: &Visitor, form: &Fields, draft: &mut Draft) -> Result<Option<PlannedStack>> {
    if draft.has_errors() {
        return Ok(None);
    }
    let planned = visitor.client().plan_stack(&draft.spec, &draft.intent, /* show_values */ false).await;
    match planned.map_err(Status::from) {
        Ok(planned) => {
            if form.get("path").is_empty() && planned.plan.version != 0 {
                let replacement = describe_replacement(visitor, &draft.spec.name).await?;
                draft.findings.push(Finding::warning(replacement));
            }
            Ok(Some(planned))
        }
        Err(status) if status.code() == Code::Unavailable => Err(status),
        Err(status) => {
            draft.findings.push(Finding::error(status.message()));
            Ok(None)
        }
    }
}

/// Says what a pasted text does to the existing stack of its name. The user may think that the name is free.
async fn describe_replacement(visitor: &Visitor, stack: &str) -> Result<String> {
    let follows_git = find_source(visitor, stack).await?.is_some();
    Ok(format!(
        "stack {stack} exists{}; this text replaces it, with all its services and stored files; to run both, choose another name",
        if follows_git {
            ", and follows a Git repository, whose next commit would replace it again"
        } else {
            ""
        }
    ))
}

fn show_plan(findings: &[Finding], PlannedStack { spec, plan }: &PlannedStack) -> maud::Markup {
    html! { (render_findings(findings)) (render_plan(&spec.name, plan, &hash_spec(spec))) }
}

/// Renders the findings, and an empty element that removes the previous plan from the page.
fn render_errors(errors: &[Finding]) -> maud::Markup {
    html! { (render_findings(errors)) div #plan {} }
}

fn hash_spec(spec: &StackSpec) -> String {
    hex::encode(digest(&SHA256, &spec.encode_to_vec()))
}
