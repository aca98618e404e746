//! Fields of forms. No field is ever filled with a secret.

use maud::{Markup, html};

/// Labelled field of a form.
#[derive(Clone, Copy, Default)]
pub(crate) struct Field<'a> {
    pub(crate) name: &'a str,
    pub(crate) label: &'a str,
    pub(crate) placeholder: &'a str,
    /// Explanation below the field.
    pub(crate) hint: &'a str,
    pub(crate) is_required: bool,
}

impl<'a> Field<'a> {
    pub(crate) fn new(name: &'a str, label: &'a str) -> Self {
        Field { name, label, ..Field::default() }
    }

    pub(crate) fn required(self) -> Self {
        Field { is_required: true, ..self }
    }

    pub(crate) fn with_placeholder(self, placeholder: &'a str) -> Self {
        Field { placeholder, ..self }
    }

    pub(crate) fn with_hint(self, hint: &'a str) -> Self {
        Field { hint, ..self }
    }

    pub(crate) fn render_text(self, value: &str) -> Markup {
        self.wrap(&html! {
            input name=(self.name) value=(value) placeholder=(self.placeholder) required[self.is_required]
                autocomplete="off" autocapitalize="off" spellcheck="false";
        })
    }

    pub(crate) fn render_password(self) -> Markup {
        self.wrap(&html! {
            input type="password" name=(self.name) placeholder=(self.placeholder) required[self.is_required]
                autocomplete="new-password";
        })
    }

    pub(crate) fn render_lines(self) -> Markup {
        self.wrap(&html! {
            textarea name=(self.name) rows="3" placeholder=(self.placeholder) required[self.is_required]
                autocomplete="off" autocapitalize="off" spellcheck="false" {}
        })
    }

    fn wrap(self, control: &Markup) -> Markup {
        html! {
            div .field { label { (self.label) (control) } @if !self.hint.is_empty() { small { (self.hint) } } }
        }
    }
}
