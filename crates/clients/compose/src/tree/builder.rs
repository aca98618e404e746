//! Builds the tree of [`Node`]s of a Compose file from the events of the YAML parser. Handles anchors, merge
//! keys (`<<`), tags and duplicate keys.
//!
//! Aliases let a small file expand to a huge tree. So the depth is limited, and each node and each copy is
//! charged to a `Budget`.

use std::collections::BTreeMap;

use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError, Span, StrInput, Tag, options};

use super::{Budget, Entry, Map, MergeTag, Node, Scalar, Style, Value};
use crate::report::{FileId, Pos, Report};

/// Largest file size in bytes.
pub(crate) const MAX_FILE_BYTES: usize = 4 << 20;

/// Largest depth of nested collections after expanding aliases.
const MAX_DEPTH: usize = 64;
/// Number of lines before a syntax error that are searched for its cause.
const MAX_LINES_TO_CAUSE: usize = 5;

/// Parsing was aborted after an error, which has been reported.
struct Aborted;

/// Parses the documents of a file. Returns `None` if the file is not valid YAML.
pub(crate) fn parse_documents(
    text: &str,
    file: FileId,
    report: &mut Report,
    budget: &Budget,
) -> Option<Vec<Node>> {
    let options = options! {
        emit_comments: false,
        emit_unresolved_aliases: true,
        flow_nesting_limit: MAX_DEPTH,
        block_nesting_limit: MAX_DEPTH,
    };
    let parser = Parser::new_from_str_with_options(text, options);
    let unterminated_end = (!text.ends_with('\n')).then(|| text.chars().count());
    Builder { parser, file, report, budget, anchors: BTreeMap::new(), unterminated_end }.read_documents().ok()
}

struct Builder<'a, 'input> {
    parser: Parser<'input, StrInput<'input>>,
    file: FileId,
    report: &'a mut Report,
    budget: &'a Budget,
    /// Values of the anchors so far, by the parser's number of the anchor.
    anchors: BTreeMap<usize, AnchorValue>,
    /// Length of the file in characters, if its last line has no line break.
    unterminated_end: Option<usize>,
}

/// Value of an anchor, which replaces its aliases. `weight` is its cost (see [`Node::weight`]), and `height`
/// the number of nested levels in it.
struct AnchorValue {
    node: Node,
    weight: usize,
    height: usize,
}

/// Node with the number of nested levels below it.
struct NodeWithHeight {
    node: Node,
    height: usize,
}

/// Key of a mapping.
enum Key {
    Text(String),
    /// `<<`, which adds the entries of other mappings.
    Merge,
    /// Invalid key, which has been reported.
    Invalid,
}

impl<'input> Builder<'_, 'input> {
    fn read_documents(&mut self) -> Result<Vec<Node>, Aborted> {
        let mut documents = Vec::new();
        loop {
            let (event, span) = self.next_event()?;
            match event {
                Event::StreamEnd => return Ok(documents),
                Event::StreamStart | Event::DocumentEnd | Event::DocumentStart(..) => {}
                event => documents.push(self.read_node(event, span, 0)?.node),
            }
        }
    }

    fn next_event(&mut self) -> Result<(Event<'input>, Span), Aborted> {
        match self.parser.next_event() {
            Some(Ok(next)) => Ok(next),
            Some(Err(error)) => Err(self.report_scan_error(&error)),
            // The parser returns `None` only after its last event.
            None => Ok((Event::StreamEnd, Span::default())),
        }
    }

    fn report_scan_error(&mut self, error: &ScanError) -> Aborted {
        let marker = error.marker();
        let pos = Pos { file: Some(self.file), line: marker.line(), column: marker.col() + 1 };
        match error.kind() {
            ErrorKind::RecursionLimitExceeded => self.report_too_deep(pos),
            _ => {
                let message = format!("not valid YAML: {}", error.info());
                if let Some(pos) = self.find_non_breaking_space(pos) {
                    let hint = "the line contains a non-breaking space: replace it with a plain one";
                    self.report.error_hint(pos, message, hint);
                } else {
                    self.report.error(pos, message);
                }
                Aborted
            }
        }
    }

    /// Returns the position of a non-breaking space that may have caused the error at `error`.
    ///
    /// In the line of the error, any such space is suspect. In the lines before it, only one after a colon or
    /// dash is: it turns its line into plain text, which the parser notices only in one of the next lines.
    fn find_non_breaking_space(&self, error: Pos) -> Option<Pos> {
        let find_in_line = |line: usize, text: &str| {
            self.report.locate(Pos { line, column: 1, ..error }, text, 0).filter(|found| found.line == line)
        };
        if let Some(space) = find_in_line(error.line, "\u{a0}") {
            return Some(space);
        }
        let mut earlier_lines = (error.line.saturating_sub(MAX_LINES_TO_CAUSE)..error.line).rev();
        let colon_or_dash = earlier_lines
            .find_map(|line| find_in_line(line, ":\u{a0}").or_else(|| find_in_line(line, "-\u{a0}")))?;
        Some(Pos { column: colon_or_dash.column + 1, ..colon_or_dash })
    }

    fn pos(&self, span: &Span) -> Pos {
        Pos { file: Some(self.file), line: span.start.line(), column: span.start.col() + 1 }
    }

    fn charge_budget(&mut self, units: usize, pos: Pos) -> Result<(), Aborted> {
        if self.budget.spend(units) {
            return Ok(());
        }
        self.report.error(pos, "the project is too large after expanding aliases");
        Err(Aborted)
    }

    /// Reads the node that starts with `event`. `depth` is the number of collections around it.
    fn read_node(
        &mut self,
        event: Event<'input>,
        span: Span,
        depth: usize,
    ) -> Result<NodeWithHeight, Aborted> {
        let pos = self.pos(&span);
        if depth > MAX_DEPTH {
            return Err(self.report_too_deep(pos));
        }
        self.charge_budget(1, pos)?;
        let anchor = event.anchor_id();
        let tag = self.parse_tag(event.tag(), pos);
        let mut result = match event {
            Event::Scalar(text, style, ..) => {
                // One unit for every 32 bytes, as in `Node::weight`.
                self.charge_budget(text.len() / 32, pos)?;
                let mut text = text.into_owned();
                // The parser adds a line break to a block scalar that ends the file without one. Remove it,
                // so that the value is what the file contains.
                let is_block = matches!(style, ScalarStyle::Literal | ScalarStyle::Folded);
                let ends_unterminated_file = self.unterminated_end.is_some_and(|end| span.end.index() >= end);
                if is_block && ends_unterminated_file && text.ends_with('\n') {
                    text.pop();
                }
                NodeWithHeight { node: Node::new(pos, new_scalar(text, style, tag)), height: 0 }
            }
            Event::SequenceStart(..) => self.read_list(pos, depth)?,
            Event::MappingStart(..) => self.read_map(pos, depth)?,
            Event::Alias(id) => return self.expand_alias(id, pos, depth),
            Event::UnresolvedAlias(name) => {
                self.report.error(pos, format!("the anchor &{name} is not defined before this alias"));
                // Later steps must not report errors about the null that replaces the alias.
                self.report.suppress(pos);
                NodeWithHeight { node: Node::new(pos, Value::Null), height: 0 }
            }
            // The caller passes only events that start a node.
            _ => NodeWithHeight { node: Node::new(pos, Value::Null), height: 0 },
        };
        if let NodeTag::Merge(tag) = tag {
            result.node.tag = tag;
        }
        if let Some(id) = anchor {
            let anchored = AnchorValue {
                weight: result.node.weight(),
                height: result.height,
                node: result.node.clone(),
            };
            self.charge_budget(anchored.weight, pos)?;
            self.anchors.insert(id, anchored);
        }
        Ok(result)
    }

    fn report_too_deep(&mut self, pos: Pos) -> Aborted {
        self.report.error(pos, format!("nested more than {MAX_DEPTH} levels deep"));
        Aborted
    }

    fn expand_alias(&mut self, id: usize, pos: Pos, depth: usize) -> Result<NodeWithHeight, Aborted> {
        let Some(anchored) = self.anchors.get(&id) else {
            // An anchor is stored when its value is complete, so the alias is inside this value.
            self.report.error(pos, "the alias refers to a value that contains it");
            return Err(Aborted);
        };
        let weight = anchored.weight;
        let height = anchored.height;
        if depth + height > MAX_DEPTH {
            return Err(self.report_too_deep(pos));
        }
        self.charge_budget(weight, pos)?;
        // The budget is checked before the copy, so that aliases cannot consume too much memory. The anchor
        // is looked up again, because `charge_budget` needs the whole builder.
        match self.anchors.get(&id) {
            Some(anchored) => Ok(NodeWithHeight { node: anchored.node.clone(), height }),
            None => Err(Aborted),
        }
    }

    fn read_list(&mut self, pos: Pos, depth: usize) -> Result<NodeWithHeight, Aborted> {
        let mut items = Vec::new();
        let mut height = 0;
        loop {
            let (event, span) = self.next_event()?;
            if matches!(event, Event::SequenceEnd) {
                return Ok(NodeWithHeight { node: Node::new(pos, Value::List(items)), height: height + 1 });
            }
            let item_pos = self.pos(&span);
            let mut item = self.read_node(event, span, depth + 1)?;
            if matches!(item.node.value, Value::List(_)) {
                // No key accepts a list inside a list, so a later step reports an error for the inner list.
                // If the inner list comes from an alias, the error must name the line of the alias, and not
                // the line of the anchor.
                item.node.pos = item_pos;
            }
            if item.node.tag != MergeTag::None {
                self.report.error(item.node.pos, "!reset and !override apply only to the value of a key");
                item.node.tag = MergeTag::None;
            }
            height = height.max(item.height);
            items.push(item.node);
        }
    }

    fn read_map(&mut self, pos: Pos, depth: usize) -> Result<NodeWithHeight, Aborted> {
        let mut map = Map::new();
        // The value of the key `<<`, and the position of that key.
        let mut merged = None;
        let mut height = 0;
        loop {
            let (event, span) = self.next_event()?;
            if matches!(event, Event::MappingEnd) {
                break;
            }
            let key_pos = self.pos(&span);
            let key = self.read_key(event, span, depth)?;
            let (event, span) = self.next_event()?;
            let value = self.read_node(event, span, depth + 1)?;
            height = height.max(value.height);
            match key {
                Key::Invalid => {}
                Key::Merge => match &merged {
                    // The position of the key is stored separately, because the value can have another
                    // position, such as the position of an anchor.
                    Some((_, first)) => self.report_duplicate_merge(key_pos, *first),
                    None => merged = Some((value.node, key_pos)),
                },
                Key::Text(key) => match map.get(&key) {
                    Some(entry) => {
                        let first = entry.key_pos.line;
                        self.report
                            .error(key_pos, format!("duplicate key {key:?}, first used in line {first}"));
                    }
                    None => {
                        map.insert(key, Entry { key_pos, value: value.node });
                    }
                },
            }
        }
        if let Some((merged, _)) = merged {
            self.apply_merge(&mut map, merged);
        }
        Ok(NodeWithHeight { node: Node::new(pos, Value::Map(map)), height: height + 1 })
    }

    fn report_duplicate_merge(&mut self, pos: Pos, first: Pos) {
        let message = format!("duplicate key \"<<\", first used in line {}", first.line);
        // Returns `base` for the line `<<: *base`, so that the hint can show the user's names.
        let alias = |pos: Pos| -> Option<String> {
            let (_, after) = self.report.line(pos)?.split_once('*')?;
            Some(after.chars().take_while(|c| c.is_alphanumeric() || matches!(c, '_' | '-')).collect())
        };
        let first_alias = alias(first);
        let second_alias = alias(pos);
        let first_alias = first_alias.as_deref().unwrap_or("one");
        let second_alias = second_alias.as_deref().unwrap_or("other");
        let hint = format!("merge several mappings with one list: <<: [*{first_alias}, *{second_alias}]");
        self.report.error_hint(pos, message, hint);
    }

    fn read_key(&mut self, event: Event<'input>, span: Span, depth: usize) -> Result<Key, Aborted> {
        let is_merge = matches!(&event, Event::Scalar(text, ScalarStyle::Plain, ..) if text.as_ref() == "<<");
        let node = self.read_node(event, span, depth + 1)?.node;
        Ok(match node.value {
            Value::Scalar(_) if is_merge => Key::Merge,
            Value::Scalar(scalar) => Key::Text(scalar.text),
            Value::Null | Value::List(_) | Value::Map(_) => {
                self.report.error(node.pos, format!("a key must be a string, found {}", node.describe()));
                Key::Invalid
            }
        })
    }

    /// Adds the entries of `<<` to a mapping. Existing keys have precedence.
    fn apply_merge(&mut self, map: &mut Map, merged: Node) {
        let pos = merged.pos;
        let sources = match merged.value {
            Value::List(items) => items,
            Value::Null => return,
            value @ (Value::Map(_) | Value::Scalar(_)) => vec![Node::new(pos, value)],
        };
        for source in sources {
            match source.value {
                Value::Map(entries) => {
                    for (key, entry) in entries {
                        map.entry(key).or_insert(entry);
                    }
                }
                Value::Null | Value::Scalar(_) | Value::List(_) => {
                    self.report
                        .error(source.pos, format!("<< requires a mapping, found {}", source.describe()));
                }
            }
        }
    }

    fn parse_tag(&mut self, tag: Option<&Tag>, pos: Pos) -> NodeTag {
        let Some(tag) = tag else { return NodeTag::Implied };
        match (tag.core_suffix(), tag.handle(), tag.suffix()) {
            (Some("str"), ..) => NodeTag::Text,
            (Some("null"), ..) => NodeTag::Null,
            // Standard tags of YAML, such as !!merge.
            (Some(_), ..) | (None, "tag:yaml.org,2002:", _) => NodeTag::Implied,
            // A single `!` marks a string.
            (None, "", "!") | (None, "!", "") => NodeTag::Text,
            (None, "!", "reset") => NodeTag::Merge(MergeTag::Reset),
            (None, "!", "override") => NodeTag::Merge(MergeTag::Override),
            _ => {
                let hint = "Compose files support the tags !reset and !override";
                self.report.error_hint(pos, format!("unknown tag {}", tag.original()), hint);
                NodeTag::Implied
            }
        }
    }
}

/// Meaning of a node's tag.
#[derive(Clone, Copy)]
enum NodeTag {
    /// The type results from the content.
    Implied,
    Text,
    Null,
    /// `!reset` or `!override`.
    Merge(MergeTag),
}

fn new_scalar(text: String, style: ScalarStyle, tag: NodeTag) -> Value {
    let is_plain = style == ScalarStyle::Plain;
    match tag {
        NodeTag::Null => Value::Null,
        NodeTag::Text => Value::Scalar(Scalar { text, style: Style::Text }),
        NodeTag::Implied | NodeTag::Merge(_) => {
            if is_plain && matches!(text.as_str(), "" | "~" | "null" | "Null" | "NULL") {
                Value::Null
            } else {
                Value::Scalar(Scalar { text, style: if is_plain { Style::Plain } else { Style::Text } })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> (Option<Node>, Vec<String>) {
        let mut report = Report::default();
        let file = report.add_file("t.yaml".into(), text);
        let node =
            parse_documents(text, file, &mut report, &Budget::new(100_000)).and_then(|mut all| all.pop());
        let messages =
            report.finish().iter().map(|d| format!("{}:{} {}", d.line, d.column, d.message)).collect();
        (node, messages)
    }

    fn get<'a>(node: &'a Node, path: &str) -> &'a Node {
        path.split('.').fold(node, |node, key| &node.as_map().unwrap()[key].value)
    }

    #[test]
    fn nodes_have_positions() {
        let (root, errors) = parse("a:\n  b: [1, 'x']\n");
        assert!(errors.is_empty(), "{errors:?}");
        let root = root.unwrap();
        let list = get(&root, "a.b");
        assert_eq!((list.pos.line, list.pos.column), (2, 6));
        let Value::List(items) = &list.value else { panic!("a list") };
        assert_eq!((items[1].pos.line, items[1].pos.column), (2, 10));
    }

    #[test]
    fn merge_keys_add_missing_entries() {
        let text = "x: &x {a: 1, b: 2}\ny: &y {b: 3, c: 4}\nz:\n  <<: [*x, *y]\n  a: 0\n";
        let root = parse(text).0.unwrap();
        let text = |path: &str| get(&root, path).as_text().unwrap().to_owned();
        assert_eq!([text("z.a"), text("z.b"), text("z.c")], ["0", "2", "4"]);
    }

    #[test]
    fn invalid_documents_are_reported_with_positions() {
        let cases = [
            ("a: 1\na: 2\n", "2:1 duplicate key \"a\", first used in line 1"),
            ("a: *b\n", "1:4 the anchor &b is not defined before this alias"),
            ("a: &a [*a]\n", "1:8 the alias refers to a value that contains it"),
            ("<<: {a: 1}\n<<: {b: 1}\n", "2:1 duplicate key \"<<\", first used in line 1"),
            ("? [a]\n: 1\n", "1:3 a key must be a string, found a list"),
            ("a: {<<: 1}\n", "1:9 << requires a mapping, found the number 1"),
            ("a: !foo 1\n", "1:9 unknown tag !foo"),
            ("a: [!reset 1]\n", "1:12 !reset and !override apply only to the value of a key"),
        ];
        for (text, expected) in cases {
            assert_eq!(parse(text).1, [expected], "{text}");
        }
        assert!(parse("a: [1\n").1[0].contains("not valid YAML"));
        assert!(parse("a:\u{a0}\n  b: 1\n").1[0].contains("not valid YAML"));
        assert!(parse("a: \"x\n").1[0].contains("not valid YAML"));
    }

    #[test]
    fn excessive_aliases_and_nesting_are_rejected_early() {
        let mut bomb = String::from("a0: &a0 [x, x, x, x, x, x, x, x, x]\n");
        for n in 1..12 {
            let alias = format!("*a{}", n - 1);
            bomb.push_str(&format!("a{n}: &a{n} [{}]\n", vec![alias; 9].join(", ")));
        }
        assert!(parse(&bomb).1[0].contains("too large after expanding aliases"));
        let tower = format!("{}{}", "[".repeat(5_000), "]".repeat(5_000));
        assert!(!parse(&tower).1.is_empty());
        // Each line contains one list, but its alias adds all levels of the previous lines.
        let mut stairs = String::from("a0: &a0 [x]\n");
        for n in 1..100 {
            stairs.push_str(&format!("a{n}: &a{n} [*a{}]\n", n - 1));
        }
        assert!(parse(&stairs).1[0].contains("nested more than 64 levels deep"));
    }

    #[test]
    fn scalars_preserve_their_text() {
        let root = parse("a: 010\nb: ~\nc: 'null'\nd: !!str true\ne: !reset null\nf: yes\n").0.unwrap();
        assert_eq!(get(&root, "a").as_text(), Some("010"));
        assert!(get(&root, "b").is_null());
        assert_eq!(get(&root, "c").as_text(), Some("null"));
        assert_eq!(get(&root, "d").describe(), "the string \"true\"");
        assert_eq!(get(&root, "e").tag, MergeTag::Reset);
        assert_eq!(get(&root, "f").describe(), "the string \"yes\"");
        for (text, expected) in
            [("a: |\n  x\n", "x\n"), ("a: |\n  x", "x"), ("a: >\n  x\n  y", "x y"), ("a: |-\n  x", "x")]
        {
            assert_eq!(get(&parse(text).0.unwrap(), "a").as_text(), Some(expected), "{text:?}");
        }
    }
}
