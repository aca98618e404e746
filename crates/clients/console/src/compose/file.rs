//! Plans the Compose file of a gRPC call, as the editor plans a pasted text.

use futures::future::BoxFuture;
use tonic::Status;
use wharf_client::{Client, plan::PlannedStack};
use wharf_proto::{
    remarks::NoteKind,
    v1::{ComposeFile, PlannedNote},
};

use super::{
    complete,
    draft::{Edit, Finding},
    process::parse_edit,
};

/// Parses a file, resolves the tags of its images, and plans the result with the rights of `client`. Warnings
/// about the file are notes of the plan. Parsing needs no call, so check first that the user may deploy.
///
/// # Errors
/// `INVALID_ARGUMENT` with a line for each error in the file, or the status with which a call has failed.
pub fn plan_file(
    client: &Client,
    file: ComposeFile,
    show_values: bool,
) -> BoxFuture<'_, Result<PlannedStack, Status>> {
    Box::pin(async move {
        let ComposeFile { text, variables, stack } = file;
        let edit = Edit { form: encode_form(&stack, &text), project: None, environment: variables };
        let mut draft = parse_edit(&edit).await?;
        complete(client, edit, &mut draft, /* registry */ None).await?;
        if draft.has_errors() {
            return Err(Status::invalid_argument(describe_errors(&draft.findings)));
        }
        let mut planned = client.plan_stack(&draft.spec, &draft.intent, show_values).await?;
        for finding in &draft.findings {
            planned.plan.notes.push(PlannedNote::warning(
                NoteKind::Compose,
                &draft.spec.name,
                describe(finding),
            ));
        }
        Ok(planned)
    })
}

fn encode_form(stack: &str, text: &str) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs([("stack", stack), ("file", text)]).finish()
}

/// Returns the first errors. A status travels in a header, and many clients accept only 8 KiB of headers, in
/// which a byte can take three.
fn describe_errors(findings: &[Finding]) -> String {
    const MAX_BYTES: usize = 2000;
    let errors = findings.iter().filter(|finding| finding.is_error);
    let text = Vec::from_iter(errors.map(describe)).join("\n");
    if text.len() <= MAX_BYTES {
        return text;
    }
    let fitting = text.char_indices().take_while(|(start, _)| *start < MAX_BYTES);
    format!("{}...", String::from_iter(fitting.map(|(_, character)| character)))
}

fn describe(finding: &Finding) -> String {
    let Finding { message, hint, line, column, .. } = finding;
    let place = if *line == 0 { String::new() } else { format!("line {line}, column {column}: ") };
    let hint = hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
    format!("{place}{message}{hint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_errors_fit_into_a_header() {
        let findings = Vec::from_iter((0..1000).map(|_| Finding::error("ungültig")));
        let text = describe_errors(&findings);
        assert!(text.starts_with("ungültig\n") && text.ends_with("...") && text.len() < 2010, "{text}");
    }
}
