//! Tables with a limited number of rows. The browser sorts them: see `assets/tables.js`.

use maud::{Markup, html};

use crate::search::split_words;

/// Largest number of rows. More would make the page slow, and nobody reads them.
const MAX_ROWS: usize = 500;

/// Column with its heading.
#[derive(Clone, Copy)]
pub(crate) enum Column {
    Main(&'static str),
    /// Column that narrow screens leave out.
    Extra(&'static str),
    /// Live CPU and memory usage of a task. Rows can be sorted by either.
    Usage,
    /// Buttons and links. Only screen readers get its heading.
    Actions,
}

impl Column {
    /// Returns the text above a cell on a phone, whose tables have no headings.
    fn label(self) -> Option<&'static str> {
        match self {
            Column::Main(name) => Some(name),
            Column::Usage => Some("CPU and memory"),
            Column::Extra(_) | Column::Actions => None,
        }
    }

    fn class(self) -> Option<&'static str> {
        match self {
            Column::Main(_) | Column::Usage => None,
            Column::Extra(_) => Some("extra"),
            Column::Actions => Some("row-actions"),
        }
    }
}

/// Rows that a table shows.
#[derive(Clone, Copy)]
pub(crate) enum Selection<'a> {
    First(usize),
    /// The rows that match a filter, which may be empty.
    Matching(&'a str),
}

/// Key and cells of a row. By the key, `assets/console.js` finds the same row in the next version of the
/// page.
pub(crate) type Row = (String, Vec<Markup>);

pub(crate) struct Table<'a> {
    /// Name in the plural, such as `tasks`.
    pub(crate) name: &'a str,
    pub(crate) columns: &'a [Column],
    /// Text in place of a table without rows.
    pub(crate) empty: &'a str,
    /// Command that lists all rows.
    pub(crate) command: &'a str,
}

impl Table<'_> {
    pub(crate) fn render<T>(&self, objects: &[T], create_row: impl Fn(&T) -> Row) -> Markup {
        self.render_first(MAX_ROWS, objects, create_row)
    }

    pub(crate) fn render_first<T>(
        &self,
        limit: usize,
        objects: &[T],
        create_row: impl Fn(&T) -> Row,
    ) -> Markup {
        self.render_selected(Selection::First(limit), objects, create_row)
    }

    /// Renders the rows whose text contains all words of a filter. It also finds rows beyond the limit of a
    /// table.
    pub(crate) fn render_matching<T>(
        &self,
        filter: &str,
        objects: &[T],
        create_row: impl Fn(&T) -> Row,
    ) -> Markup {
        self.render_selected(Selection::Matching(filter), objects, create_row)
    }

    pub(crate) fn render_selected<T>(
        &self,
        selection: Selection,
        objects: &[T],
        create_row: impl Fn(&T) -> Row,
    ) -> Markup {
        self.select_rows(selection, objects.len(), &|index| create_row(&objects[index]))
    }

    /// Renders the selected ones of `total` rows. `create_row` takes the index of a row.
    fn select_rows(&self, selection: Selection, total: usize, create_row: &dyn Fn(usize) -> Row) -> Markup {
        let (limit, filter) = match selection {
            Selection::First(limit) => (limit, ""),
            Selection::Matching(filter) => (MAX_ROWS, filter),
        };
        // The words are compared with the HTML of the cells, so they must be escaped in the same way.
        let words: Vec<String> =
            split_words(filter).iter().map(|word| html! { (word) }.into_string()).collect();
        if words.is_empty() || total == 0 {
            return self.render_rows(&Vec::from_iter((0..total.min(limit)).map(create_row)), total);
        }
        let mut matching = (0..total).map(create_row).filter(|(_, cells)| {
            let text = self.extract_text(cells);
            words.iter().all(|word| text.contains(word))
        });
        let rows: Vec<Row> = matching.by_ref().take(limit).collect();
        let total_matching = rows.len() + matching.count();
        let empty = format!("No {} match the filter.", self.name);
        Table { empty: &empty, ..*self }.render_rows(&rows, total_matching)
    }

    /// Returns the text of a row in lower case, for the filter. It omits buttons, and also times, because the
    /// browser shows them in another form.
    fn extract_text(&self, cells: &[Markup]) -> String {
        let mut text = String::new();
        for (cell, _) in
            cells.iter().zip(self.columns).filter(|(_, column)| !matches!(column, Column::Actions))
        {
            // Texts are escaped, so each `<` begins a tag, and each part but the first is `TAG>CONTENT`.
            for (index, part) in cell.0.split('<').enumerate() {
                let (tag, content) = match part.split_once('>') {
                    Some(pair) if index > 0 => pair,
                    _ => ("", part),
                };
                if !tag.starts_with("time") {
                    text.extend([content, " "]);
                }
            }
        }
        text.to_lowercase()
    }

    /// Renders rows that the caller has selected from `total` ones.
    pub(crate) fn render_rows(&self, rows: &[Row], total: usize) -> Markup {
        html! {
            @if rows.is_empty() {
                p .card .empty { (self.empty) }
            } @else {
                // People who use a keyboard can only scroll an element that has the focus.
                div .card .scroll tabindex="0" role="group" aria-label={ "Table of " (self.name) } {
                    table {
                        thead { tr { @for column in self.columns { (render_heading(*column)) } } }
                        tbody {
                            @for (key, cells) in rows {
                                tr data-key=(key) {
                                    @for (cell, column) in cells.iter().zip(self.columns) {
                                        td class=[column.class()] data-label=[column.label()] { (cell) }
                                    }
                                }
                            }
                        }
                    }
                }
            }
            @if total > rows.len() {
                p .muted .more {
                    "These are " (rows.len()) " of " (total) " " (self.name) ". For all: "
                    (super::render_command(self.command))
                }
            }
        }
    }
}

fn render_heading(column: Column) -> Markup {
    // `key` names the data attribute that has the value of a cell, if it has one.
    let render_sorter = |label: &str, key: &str| {
        html! { span data-sort=(key) tabindex="0" title="Sort by this" { (label) } }
    };
    html! {
        th scope="col" class=[column.class()] {
            @match column {
                Column::Main(name) | Column::Extra(name) => (render_sorter(name, "value")),
                Column::Usage => { (render_sorter("CPU", "cpu")) " and " (render_sorter("memory", "memory")) }
                Column::Actions => span .unseen { "Actions" },
            }
        }
    }
}

/// Creates the cells of a row from values that can be rendered.
macro_rules! cells {
    ($($cell:expr),* $(,)?) => { vec![$(maud::Render::render(&$cell)),*] };
}
pub(crate) use cells;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_finds_only_visible_text_and_also_beyond_the_limit() {
        let table = Table {
            name: "items",
            columns: &[Column::Main("Name"), Column::Actions],
            empty: "",
            command: "",
        };
        let count_rows = |filter| {
            let html = table.render_matching(filter, &Vec::from_iter(0..MAX_ROWS + 100), |number| {
                let name = html! { a href="target" { "<Item-" (number) ">" } (crate::html::render_age(1)) };
                (number.to_string(), cells![name, "Remove"])
            });
            html.into_string().matches("data-key").count()
        };
        assert_eq!(
            ["", "item", "<ITEM -599>", "target", "remove", "1970"].map(count_rows),
            [MAX_ROWS, MAX_ROWS, 1, 0, 0, 0]
        );
    }
}
