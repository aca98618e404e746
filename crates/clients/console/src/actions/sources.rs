//! Adds, changes and removes sources: the Git repositories that stacks follow.

use std::collections::BTreeMap;

use maud::html;
use tonic::Status;
use wharf_client::request_id;
use wharf_model::SourceSpec;
use wharf_proto::v1::{SetSourceRequest, Source, SourceRequest, SourceSettings};

use super::{Reply, parse_number};
use crate::{
    api::{Result, Visitor},
    html::render_notice,
    pages::{source::find_source, source_settings::render_webhook, stack_frame::Tab},
    route::Fields,
};

/// Largest size of the text with the variables in bytes. It is parsed within the controller.
const MAX_VARIABLES_BYTES: usize = 64 << 10;

/// Adds a source. Its request expects the version 0, so it replaces no existing one.
pub(super) async fn add(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let request = create_request(form, SourceSpec::default().into())?;
    let page = Tab::Commits.link(&request.name);
    visitor.source_api().set_source(request).await?;
    Ok(Reply::Open(page))
}

pub(super) async fn change(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let source = fetch(visitor, form.get("name")).await?;
    let expected_version = parse_number(form, "version")?;
    let request = create_request(form, source.settings.unwrap_or_default())?;
    visitor.source_api().set_source(SetSourceRequest { expected_version, ..request }).await?;
    Ok(Reply::Open(Tab::Commits.link(&source.name)))
}

pub(super) async fn renew_keys(visitor: &Visitor, name: &str) -> Result<Reply> {
    let Source { name, version, settings, .. } = fetch(visitor, name).await?;
    let request = SetSourceRequest {
        request_id: request_id(),
        name,
        expected_version: version,
        settings,
        renew_keys: true,
        ..SetSourceRequest::default()
    };
    visitor.source_api().set_source(request).await?;
    let notice = render_notice(Ok("The keys are replaced. Give the new ones to the repository."));
    // The empty element replaces the former secret.
    Ok(Reply::Show(html! { (notice) div #webhook {} }))
}

pub(super) async fn show_webhook(visitor: &Visitor, name: &str) -> Result<Reply> {
    let request = SourceRequest { name: name.to_owned(), ..SourceRequest::default() };
    let details = visitor.source_api().read_source(request).await?.into_inner();
    Ok(Reply::Show(render_webhook(name, &details)))
}

pub(super) async fn remove(visitor: &Visitor, name: &str) -> Result<Reply> {
    let request =
        SourceRequest { request_id: request_id(), name: name.to_owned(), ..SourceRequest::default() };
    visitor.source_api().remove_source(request).await?;
    Ok(Reply::Open("stacks".to_owned()))
}

async fn fetch(visitor: &Visitor, name: &str) -> Result<Source> {
    let source = find_source(visitor, name).await?.filter(|source| source.name == name);
    source.ok_or_else(|| Status::not_found(format!("no stack {name} follows a repository")))
}

/// Returns the request that changes the `current` settings by a form. What the form lacks stays, and so do
/// secrets whose fields are empty.
fn create_request(form: &Fields, current: SourceSettings) -> Result<SetSourceRequest> {
    let read = |name| form.get(name).trim().to_owned();
    let read_given = |name| Some(read(name)).filter(|text| !text.is_empty());
    let branch = read("branch");
    let files = form.get("files").split(',').map(str::trim).filter(|file| !file.is_empty());
    let directory = form.get("directory").trim().split('/').filter(|part| !matches!(*part, "" | "."));
    let settings = SourceSettings {
        url: read("url"),
        // A source follows either a branch or tags.
        tags: if branch.is_empty() { current.tags.clone() } else { String::new() },
        branch,
        directory: Vec::from_iter(directory).join("/"),
        files: files.map(str::to_owned).collect(),
        needs_approval: !form.get("needs-approval").is_empty(),
        user: read("user"),
        ..current
    };
    Ok(SetSourceRequest {
        request_id: request_id(),
        name: read("name"),
        settings: Some(settings),
        token: read_given("token"),
        variables: parse_variables(form.get("variables"))?,
        host_keys: Vec::from_iter(read_given("host-key")),
        ca_pem: read_given("ca"),
        ..SetSourceRequest::default()
    })
}

/// Parses the variables as the editor does: like a file `.env`.
fn parse_variables(text: &str) -> Result<BTreeMap<String, String>> {
    if text.len() > MAX_VARIABLES_BYTES {
        return Err(Status::invalid_argument(format!(
            "variables: have more than {} KiB",
            MAX_VARIABLES_BYTES >> 10
        )));
    }
    // Browsers end the lines of a text area with CRLF.
    wharf_compose::parse_variables(&text.replace("\r\n", "\n"))
        .map_err(|error| Status::invalid_argument(format!("variables: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_form_keeps_what_it_does_not_show() {
        let current =
            SourceSettings { tags: "^1".to_owned(), previews: "a/*".to_owned(), ..Default::default() };
        let create = |form: &str| create_request(&Fields::parse(form.as_bytes()), current.clone());
        let request = create("name=shop&token=&directory=./apps//shop/&variables=A%3Db%3Dc%0D%0A").unwrap();
        assert_eq!((request.token, request.ca_pem, &*request.variables["A"]), (None, None, "b=c"));
        let expected = SourceSettings { directory: "apps/shop".to_owned(), ..current.clone() };
        assert_eq!(request.settings, Some(expected));
        assert_eq!(create("branch=main").unwrap().settings.unwrap().tags, "");
        let error = create("variables=%0Asecret").unwrap_err();
        assert_eq!(error.message(), "variables: write line 2 as NAME=VALUE");
    }

    #[test]
    fn variables_are_read_like_an_env_file() {
        let variables = parse_variables("# note\r\nMSG=\"hello world\"\r\nKEY='a$b\r\nc'\r\n").unwrap();
        assert_eq!(Vec::from_iter(variables.into_values()), ["a$b\nc", "hello world"]);
        for text in ["KEY=pa$hidden", "KEY='hidden", "hidden words"] {
            let error = parse_variables(text).unwrap_err();
            assert!(error.message().contains("line 1") && !error.message().contains("hidden"), "{error}");
        }
    }
}
