//! The list of secrets and configs, with the form for a new secret.

use maud::{Markup, html};
use wharf_proto::{
    kinds::{Described, Page},
    v1::{Kind, StoredFile},
};
use wharf_replicated::access::{Action, find_owner};

use super::{View, lists};
use crate::{
    api::{Result, Visitor, list_request},
    html::{buttons, table::Column},
};

pub(super) async fn load(visitor: &Visitor, page: &'static Page, filter: &str) -> Result<View> {
    let (mut files, configs) = tokio::try_join!(
        visitor.get::<StoredFile>(list_request(Kind::Secret)),
        visitor.get::<StoredFile>(list_request(Kind::Config))
    )?;
    files.extend(configs);
    let mut columns = lists::list_columns(&StoredFile::default());
    columns.push(Column::Actions);
    let list = lists::render_list(page, &columns, filter, &files, |file| {
        let StoredFile { kind, name, .. } = file;
        // There is no button for a secret or config that:
        // * a stack declares, because it is removed through the Compose file;
        // * has a slash in its name, which marks a key for SOPS, of which nobody has a copy;
        // * is still in use.
        let may_remove = file.stack.is_empty()
            && !name.contains('/')
            && file.used_by.is_empty()
            && visitor.rights.allows(Action::Deploy, find_owner(name, /* stack */ None, &file.labels));
        let question = format!("Remove the {kind} {name}? Its content is lost.");
        let mut cells = lists::render_cells(file);
        cells.push(html! {
            @if may_remove {
                (buttons::render_button(
                    "remove-file",
                    &[("kind", kind), ("name", name)],
                    "Remove",
                    &question,
                ))
            }
        });
        (file.key().into_owned(), cells)
    });
    let content =
        html! { @if visitor.rights.check_anywhere(Action::Deploy).is_ok() { (render_form()) } (list) };
    Ok(lists::create_view(page, filter, &content))
}

fn render_form() -> Markup {
    html! {
        details #add .adder {
            summary .button { "Add a secret" }
            form .card .filter method="post" action="add-secret" data-reset {
                label .grow {
                    "Name"
                    input name="name" required autocomplete="off" autocapitalize="off" spellcheck="false";
                }
                label .grow {
                    "Stack that may use it (optional)"
                    input name="stack" autocomplete="off" autocapitalize="off" spellcheck="false";
                }
                label .check {
                    input type="checkbox" name="new-stack";
                    "I will deploy this stack later"
                }
                label .whole-row {
                    "Value"
                    textarea name="value" rows="3" required autocomplete="off" autocapitalize="off"
                        spellcheck="false" {}
                }
                button .primary { "Add" }
                button formaction="replace-secret"
                    data-confirm="Replace the value of {name}? The present one is lost." {
                    "Replace an existing one"
                }
            }
        }
    }
}
