//! Parses the text of the editor into a stack. It never reads a file or an environment variable of the
//! controller. There are two cases:
//!
//! * The user edits one file of a stored project. The text replaces that file in a copy of the project, which
//!   provides all other files.
//! * The user has pasted a text without a project. It is first checked alone, to find the stack's name and to
//!   reject references to other files. It then becomes the only Compose file of a new project.

use std::{collections::BTreeMap, io, path::Path};

use anyhow::anyhow;
use wharf_client::{
    apply::{ApplyError, Stack},
    project::StoredProject,
};
use wharf_compose::{Diagnostic, LoadInput, convert};
use wharf_model as model;
use wharf_model::MountKind;

use super::{
    draft::{Draft, Edit, Finding},
    project::{MAX_FILE_BYTES, find_variables_file, normalize, write_text},
};
use crate::route::Fields;

/// Name of the text in diagnostics.
const FILE_NAME: &str = "compose.yaml";
/// Virtual directory of a pasted text while it is checked. The loader makes all paths absolute, so a path
/// that was relative is recognized by starting with [`ROOT`]. The directory is so deep that this also holds
/// for paths with `..`. Its last component is the name that a stack gets if the user has chosen none.
const DIRECTORY: &str = "/wharf-console/-/-/-/-/-/-/-/-/-/-/-/-/-/-/-/-/unnamed-stack-of-the-console";
const ROOT: &str = "/wharf-console";

fn refuse_file() -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        "only this file was sent; write the content into the Compose file, or use: wharf apply",
    )
}

fn fail(message: impl Into<String>) -> Vec<Finding> {
    vec![Finding::error(message)]
}

/// Loads the stack, and returns the parts of it that the console needs.
pub(super) fn load_draft(edit: Edit) -> Result<Draft, Vec<Finding>> {
    let (stack, mut findings) = load_stack(edit)?;
    let needs_key = stack.needs_key();
    // Warn about encrypted files that containers get as they are. If a key is needed, the later decryption
    // adds these warnings instead.
    if !needs_key {
        findings.extend(stack.describe_undecrypted_files().into_iter().map(Finding::warning));
    }
    Ok(Draft { spec: stack.spec, intent: stack.intent, findings, needs_key })
}

/// Returns the stack of the changed project, and the warnings. It uses these fields of the form:
///
/// ```text
/// stack              name of the stack
/// path, file         path and new text of the edited file
/// variables          new text of the project's env file; absent if the editor does not show it
/// variable, value    pairs: new values for variables from the environment of the last apply
/// ```
pub(super) fn load_stack(edit: Edit) -> Result<(Stack, Vec<Finding>), Vec<Finding>> {
    let form = Fields::parse(edit.form.as_bytes());
    let environment_bytes: usize =
        edit.environment.iter().map(|(name, value)| name.len() + value.len()).sum();
    if form.get("file").len() + form.get("variables").len() + environment_bytes > MAX_FILE_BYTES {
        return Err(fail("the file is larger than 1 MiB with its variables; use: wharf apply"));
    }
    let (name, mut project) = match edit.project {
        Some(project) => (
            form.get("stack").to_owned(),
            StoredProject::try_from(project).map_err(|error| fail(error.message))?,
        ),
        None => {
            let name = check_single_text(&form, &edit.environment)?;
            let project = StoredProject::new(&name);
            (name, project)
        }
    };
    // A pasted text has no path. It becomes the Compose file of the new project.
    let path = match project.read_file(form.get("path")) {
        Ok(_) => form.get("path").to_owned(),
        Err(_) => project.compose_files().first().cloned().unwrap_or_default(),
    };
    let variables_file = find_variables_file(&project, &name);
    let is_renamed = project.compose_files().contains(&path)
        && !form.get("path").is_empty()
        && super::project::read_text(&project, &path)
            .is_some_and(|stored| find_name_line(&stored) != find_name_line(form.get("file")));
    let mut write = |path: &str, text: &str| {
        write_text(&mut project, path, text).map_err(|error| fail(format!("cannot change {path}: {error}")))
    };
    if let Some(text) = form.list("variables").next() {
        write(&variables_file, text)?;
    }
    write(&path, form.get("file"))?;
    let mut input = project.input(&name);
    input.environment.extend(edit.environment);
    for (variable, value) in form.list("variable").zip(form.list("value")) {
        // The page does not show the stored value, so an empty field keeps it.
        if !value.is_empty() {
            input.environment.insert(variable.to_owned(), normalize(value));
        }
    }
    // A diagnostic about another file than the edited one has to name that file.
    let to_finding = |found: Diagnostic| {
        let absolute = input.working_dir.join(&found.file);
        let file = absolute.strip_prefix(project.root()).unwrap_or(&absolute).to_string_lossy();
        let other_file: Option<&str> = if *file == *path {
            None
        } else if *file == *variables_file {
            Some("variables")
        } else {
            Some(&file)
        };
        Finding::from_diagnostic(found, other_file)
    };
    let loaded = project.loader().load_stack(&input);
    match loaded {
        Ok(mut stack) => {
            let mut warnings: Vec<Finding> =
                std::mem::take(&mut stack.warnings).into_iter().map(to_finding).collect();
            if is_renamed {
                warnings.push(Finding::warning(
                    "name: has no effect here, because an edit keeps the name of its stack; for a new stack, \
                     paste the file under Deploy",
                ));
            }
            Ok((stack, warnings))
        }
        Err(ApplyError::InvalidFile(errors)) => Err(errors.0.into_iter().map(to_finding).collect()),
        Err(error) => Err(fail(error.to_string())),
    }
}

/// Returns the line of a Compose file that names its stack.
fn find_name_line(text: &str) -> Option<&str> {
    text.lines().find(|line| line.starts_with("name:")).map(str::trim_end)
}

/// Checks that a text needs no files beside it, and returns the name of its stack.
fn check_single_text(form: &Fields, environment: &BTreeMap<String, String>) -> Result<String, Vec<Finding>> {
    let read_file = |path: &Path| match path.strip_prefix(DIRECTORY).ok().and_then(Path::to_str) {
        Some(FILE_NAME) => Ok(form.get("file").as_bytes().to_vec()),
        Some(".env") => Ok(form.get("variables").as_bytes().to_vec()),
        _ => Err(refuse_file()),
    };
    let project_name = Some(form.get("stack").trim().to_owned()).filter(|name| !name.is_empty());
    let input = LoadInput {
        files: vec![FILE_NAME.into()],
        working_dir: DIRECTORY.into(),
        project_name,
        environment: environment.clone(),
        ..LoadInput::default()
    };
    let project =
        wharf_compose::load(&input, &read_file).map_err(|errors| convert_diagnostics(errors.0))?.project;
    let mut spec = convert::to_stack_spec(&project).map_err(|error| fail(format!("{error:#}")))?;
    convert::add_file_contents(&project, &mut spec, &|_, _| Err(refuse_file()))
        .map_err(|reason| fail(format!("{reason:#}").replace(DIRECTORY, ".")))?;
    // A stack without a name gets the name of its directory, so this name means that the user has chosen
    // none.
    if DIRECTORY.rsplit('/').next() == Some(&spec.name) {
        return Err(fail(
            "the stack has no name; add a line such as `name: shop`, or give the name beside the file",
        ));
    }
    check_paths(&spec).map_err(|error| fail(error.to_string()))?;
    Ok(spec.name)
}

/// Converts the diagnostics about a pasted text, and hides the virtual directory. The only other file is the
/// field with the variables.
fn convert_diagnostics(diagnostics: Vec<Diagnostic>) -> Vec<Finding> {
    let convert = |found: Diagnostic| {
        let other_file = (found.file != FILE_NAME).then_some("variables");
        Finding::from_diagnostic(
            Diagnostic { message: found.message.replace(DIRECTORY, "."), ..found },
            other_file,
        )
    };
    diagnostics.into_iter().map(convert).collect()
}

/// Refuses relative paths. Their files are on the user's machine, so the containers would get empty
/// directories.
fn check_paths(spec: &model::StackSpec) -> anyhow::Result<()> {
    for (name, service) in &spec.services {
        for mount in &service.template.container.mounts {
            if matches!(&mount.kind, MountKind::Bind { source, .. } if source.starts_with(ROOT)) {
                return Err(anyhow!(
                    "services.{name}: the source of {} is a relative path; use an absolute one, or: wharf apply",
                    mount.target
                ));
            }
        }
    }
    let is_relative =
        |volume: &model::VolumeSpec| volume.options.values().any(|value| value.starts_with(ROOT));
    match spec.volumes.iter().find(|(_, volume)| is_relative(volume)) {
        Some((name, _)) => {
            Err(anyhow!("volume {name} has a relative path; use an absolute one, or: wharf apply"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(file: &str) -> Result<Draft, String> {
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs([("file", file), ("variables", "TAG=2\r\n")])
            .finish();
        load_draft(Edit { form, ..Edit::default() }).map_err(|errors| errors[0].message.clone())
    }

    #[test]
    fn variables_come_from_the_form() {
        let draft =
            load("name: shop\r\nservices: {web: {image: 'web:${TAG}${PATH:-}', volumes: ['/srv:/srv']}}")
                .unwrap();
        assert_eq!(draft.spec.services["web"].template.clone().unwrap().container.unwrap().image, "web:2");
    }

    #[test]
    fn an_edit_keeps_the_other_files_of_its_project() {
        let mut project = StoredProject::new("shop");
        let file = "services: {web: {image: web, env_file: web.env, volumes: ['./web.conf:/web.conf:ro']}}";
        for (path, text) in [("compose.yaml", file), ("web.env", "A=1\n"), ("web.conf", "old\r\n")] {
            project.write_file(path, text.as_bytes()).unwrap();
        }
        let edit = |path: &str, text: &str| {
            let form = form_urlencoded::Serializer::new(String::new())
                .extend_pairs([("stack", "shop"), ("path", path), ("file", text), ("variables", "")])
                .finish();
            load_draft(Edit { form, project: Some(project.clone().into()), ..Edit::default() })
        };
        let spec = edit("web.conf", "new\n").unwrap().spec;
        assert_eq!(spec.services["web"].template.clone().unwrap().container.unwrap().environment["A"], "1");
        assert!(spec.project.unwrap().chunks.values().any(|chunk| chunk == "new\r\n"));
        let errors = edit("compose.yaml", "services:\n  web: {imgae: web}").unwrap_err();
        assert_eq!(errors[0].line, 2);
        let errors = edit("web.env", "A='").unwrap_err();
        assert_eq!(errors[0].line, 1, "{errors:?}");
    }

    #[test]
    fn encrypted_values_do_not_reach_a_container_silently() {
        let service = "name: shop\nservices: {web: {image: web, secrets: [a], configs: [a]}}";
        let write = |secret: &str, config: &str| {
            format!(
                "{service}\nsecrets: {{a: {{content: '{secret}'}}}}\nconfigs: {{a: {{content: '{config}'}}}}"
            )
        };
        let value = "ENC[AES256_GCM,data:YQ==,iv:YQ==,tag:YQ==,type:str]";
        assert!(load(&write(value, "plain")).err().unwrap().contains("one value of an encrypted file"));
        let findings = load(&write("plain", value)).unwrap().findings;
        assert!(findings.iter().any(|finding| finding.message.contains("stays encrypted")), "{findings:?}");
    }

    #[test]
    fn nothing_refers_to_the_files_of_the_controller() {
        for (rest, expected) in [
            ("env_file: /etc/hostname}}", "wharf apply"),
            ("init: true}}\ninclude: [/etc/hostname]", "wharf apply"),
            ("extends: {file: /etc/hostname, service: a}}}", "wharf apply"),
            ("secrets: [a]}}\nsecrets: {a: {file: /etc/hostname}}", "wharf apply"),
            ("volumes: ['./data:/data']}}", "relative path"),
            ("volumes: ['../../data:/data']}}", "relative path"),
        ] {
            let error =
                load(&format!("name: shop\nservices: {{web: {{image: web, {rest}")).err().unwrap_or_default();
            assert!(error.contains(expected), "{rest}: {error}");
        }
        assert!(load("services: {web: {image: web}}").err().unwrap().contains("has no name"));
    }
}
