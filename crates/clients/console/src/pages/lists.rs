//! Generic list pages, such as the list of networks. `wharf_proto::kinds` describes them: a `Page` has the
//! texts and the kinds of objects, and each object provides its own row through the trait `Described`.

use futures::future::try_join_all;
use maud::{Markup, html};
use wharf_proto::{
    display::strip_digest,
    kinds::{Cell, Described, Page, Value},
    v1::Object,
};

use super::View;
use crate::{
    api::{Result, Visitor, list_request},
    html::{
        escape_lines,
        objects::link_services,
        render_age, render_commands, render_list_heading, render_size, render_time,
        table::{Column, Row, Table},
    },
};

pub(super) async fn load(visitor: &Visitor, page: &'static Page, filter: &str) -> Result<View> {
    let requests: Vec<_> = page.kinds.iter().map(|kind| visitor.get::<Object>(list_request(*kind))).collect();
    let objects: Vec<Object> = try_join_all(requests).await?.into_iter().flatten().collect();
    let messages: Vec<_> = objects.iter().filter_map(Object::message).collect();
    // Each cell contains its heading, so the columns are taken from the first row.
    let columns = messages.first().map(|first| list_columns(*first)).unwrap_or_default();
    let list = render_list(page, &columns, filter, &messages, |message| {
        (message.key().into_owned(), render_cells(*message))
    });
    Ok(create_view(page, filter, &list))
}

pub(super) fn list_columns(message: &dyn Described) -> Vec<Column> {
    let to_column =
        |cell: Cell| if cell.is_wide { Column::Extra(cell.heading) } else { Column::Main(cell.heading) };
    message.page_row().0.into_iter().map(to_column).collect()
}

pub(super) fn render_cells(message: &dyn Described) -> Vec<Markup> {
    message.page_row().0.iter().map(|cell| render_value(&cell.value)).collect()
}

pub(super) fn render_list<T>(
    page: &Page,
    columns: &[Column],
    filter: &str,
    objects: &[T],
    create_row: impl Fn(&T) -> Row,
) -> Markup {
    let name = &page.title.to_lowercase();
    Table { name, columns, empty: page.empty, command: page.list_command }
        .render_matching(filter, objects, create_row)
}

pub(super) fn create_view(page: &Page, filter: &str, list: &Markup) -> View {
    let Page { title, summary, commands, .. } = page;
    let content = html! {
        (render_list_heading(title, summary, filter))
        section #list aria-label=(title) { (list) }
        (render_commands(commands))
    };
    View {
        watches: page.kinds.iter().copied().map(list_request).collect(),
        ..View::new(title, page.address, content)
    }
}

fn render_value(value: &Value) -> Markup {
    match value {
        Value::Text(text) => html! { (escape_lines(text)) },
        Value::Code(text) => html! { code .whole { (escape_lines(text)) } },
        Value::Image(image) => html! { code { (strip_digest(image)) } },
        Value::Services(names) => link_services(names),
        Value::Size(bytes) => render_size(*bytes),
        Value::Age(millis) => render_age(*millis),
        Value::Time(millis) | Value::Distance(millis) | Value::Due(millis) => render_time(*millis, "full"),
        Value::Joined(values) => html! { @for value in values { (render_value(value)) } },
    }
}
