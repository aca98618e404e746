//! Translates the regular expressions of Go, which Traefik uses, to the syntax of the crate `regex`.
//!
//! Most of the syntax is the same, and is copied. Invalid syntax is copied too, so that the crate reports it.
//! The main differences:
//!
//! | Go | `regex` | reason |
//! |---|---|---|
//! | `\d`, `\b` | `[0-9]`, `(?-u:\b)` | in Go, they cover only ASCII |
//! | `\Qa.b\E` | `a\.b` | `regex` has no quoting |
//! | `{x`, `[a&&b]` | `\{x`, `[a\&\&b]` | in Go, these characters are literal |
//! | `\p{^Greek}` | `\P{Greek}` | another notation for negation |

use std::collections::BTreeSet;

/// Classes such as `\d`. In Go, they have only characters of ASCII.
const PERL_CLASSES: [(char, &str); 3] = [('d', "0-9"), ('s', r"\t\n\f\r\x20"), ('w', "0-9A-Za-z_")];

/// Returns an expression with the same meaning and the same numbers of groups.
pub(super) fn translate_regex(text: &str) -> String {
    let mut translator = Translator { rest: text, output: String::new(), group_names: BTreeSet::new() };
    while let Some(character) = translator.take_character() {
        match character {
            '\\' => translator.translate_escape(),
            '[' => translator.translate_class(),
            '(' => translator.translate_group(),
            '{' if !begins_with_counts(translator.rest) => translator.add_literal('{'),
            _ => translator.output.push(character),
        }
    }
    translator.output
}

/// Returns whether the text after `{` makes it a repetition: `2}`, `2,}` or `2,5}`, without leading zeros. In
/// Go, any other brace is a literal.
fn begins_with_counts(text: &str) -> bool {
    let is_count = |count: &str| {
        count.bytes().all(|byte| byte.is_ascii_digit())
            && (count == "0" || (!count.is_empty() && !count.starts_with('0')))
    };
    text.split_once('}').is_some_and(|(counts, _)| {
        let (least, most) = counts.split_once(',').unwrap_or((counts, ""));
        is_count(least) && (most.is_empty() || is_count(most))
    })
}

struct Translator<'a> {
    rest: &'a str,
    output: String,
    group_names: BTreeSet<&'a str>,
}

impl<'a> Translator<'a> {
    fn take_character(&mut self) -> Option<char> {
        let mut characters = self.rest.chars();
        let first = characters.next();
        self.rest = characters.as_str();
        first
    }

    /// Consumes a token if it comes next, and returns whether it did.
    fn accept(&mut self, token: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }

    /// Removes a text between two marks, and returns it.
    fn take_between(&mut self, start: &str, end: &str) -> Option<&'a str> {
        let (inner, rest) = self.rest.strip_prefix(start)?.split_once(end)?;
        self.rest = rest;
        Some(inner)
    }

    fn add_literal(&mut self, character: char) {
        if regex_syntax::is_meta_character(character) || character == ' ' {
            self.output.push('\\');
        }
        self.output.push(character);
    }

    /// Translates what follows a backslash outside of a class.
    fn translate_escape(&mut self) {
        if self.accept("Q") {
            let (literal, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
            self.rest = rest;
            for character in literal.chars() {
                self.add_literal(character);
            }
        } else if self.accept("b") {
            self.output.push_str(r"(?-u:\b)");
        } else if self.accept("B") {
            self.output.push_str(r"(?-u:\B)");
        } else {
            self.translate_common_escape();
        }
    }

    /// Translates an escape that is valid both inside and outside of `[...]`. Returns true if it stands for a
    /// class of characters, such as `\d`, and false for a single character.
    fn translate_common_escape(&mut self) -> bool {
        if let Some(character) = self.take_octal() {
            self.add_literal(character);
            return false;
        }
        let Some(letter) = self.take_character() else {
            self.output.push('\\');
            return false;
        };
        if let Some((_, members)) = PERL_CLASSES.iter().find(|(name, _)| letter.eq_ignore_ascii_case(name)) {
            self.output.extend([if letter.is_ascii_uppercase() { "[^" } else { "[" }, members, "]"]);
            return true;
        }
        if letter.is_ascii() && !letter.is_ascii_alphanumeric() {
            self.add_literal(letter);
            return false;
        }
        // `\p` and `\P` name Unicode classes. `\x`, `\u` and `\U` give character codes. Their argument is
        // copied here, so that it is not translated as other syntax.
        let is_class = matches!(letter, 'p' | 'P');
        if is_class && let Some(name) = self.take_between("{^", "}") {
            self.output.extend([if letter == 'p' { r"\P{" } else { r"\p{" }, name, "}"]);
            return true;
        }
        self.output.extend(['\\', letter]);
        if is_class || matches!(letter, 'x' | 'u' | 'U') {
            if let Some(argument) = self.take_between("{", "}") {
                self.output.extend(["{", argument, "}"]);
            } else {
                // Without braces, `\x` takes two digits, and `\p` one letter.
                let length = if letter == 'x' { 2 } else { usize::from(is_class) };
                for _ in 0..length {
                    let character = self.take_character();
                    self.output.extend(character);
                }
            }
        }
        is_class
    }

    /// Removes the digits of a code such as `\012`. A single digit other than 0 would refer to a group, which
    /// neither syntax allows.
    fn take_octal(&mut self) -> Option<char> {
        let length = self.rest.bytes().take(3).take_while(|digit| matches!(digit, b'0'..=b'7')).count();
        let (digits, rest) = self.rest.split_at(length);
        let code = u32::from_str_radix(digits, 8).ok().filter(|code| length > 1 || *code == 0)?;
        self.rest = rest;
        char::from_u32(code)
    }

    /// Translates what follows `[`. Go has no nested classes and no operators for them, and a `-` that forms
    /// no range stands for itself.
    fn translate_class(&mut self) {
        let start = if self.accept("^") { "[^" } else { "[" };
        self.output.push_str(start);
        while !self.rest.is_empty() {
            if let Some(name) = self.take_class_name() {
                self.output.extend(["[:", name, ":]"]);
            } else {
                let is_class = self.translate_member();
                // Only a single character can start a range such as `a-z`.
                if !is_class && !self.rest.starts_with("-]") && self.accept("-") {
                    self.output.push('-');
                    self.translate_member();
                }
            }
            if self.accept("]") {
                self.output.push(']');
                return;
            }
        }
    }

    /// Removes a POSIX class such as `[:alpha:]`, if one comes next, and returns its name.
    fn take_class_name(&mut self) -> Option<&'a str> {
        let (name, _) = self.rest.strip_prefix("[:")?.split_once(":]")?;
        regex_syntax::ast::ClassAsciiKind::from_name(name.strip_prefix('^').unwrap_or(name))?;
        self.take_between("[:", ":]")
    }

    /// Translates a character or an escape within a class. Returns whether it is a class itself.
    fn translate_member(&mut self) -> bool {
        match self.take_character() {
            Some('\\') => return self.translate_common_escape(),
            Some(character) => self.add_literal(character),
            None => {}
        }
        false
    }

    /// Translates what follows `(`. Unlike the crate, Go allows a group's name to occur twice or to begin
    /// with a digit. Such a name is dropped, and the group keeps only its number.
    fn translate_group(&mut self) {
        self.output.push('(');
        // `(?<=` and `(?<!` begin no name but a lookbehind. They are copied, so that the crate reports them.
        let is_name = |name: &str| {
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };
        let named =
            ["?P<", "?<"].into_iter().find_map(|start| self.rest.strip_prefix(start)?.split_once('>'));
        if let Some((name, rest)) = named.filter(|(name, _)| is_name(name)) {
            self.rest = rest;
            if !name.starts_with(|first: char| first.is_ascii_digit()) && self.group_names.insert(name) {
                self.output.extend(["?P<", name, ">"]);
            }
        }
    }
}
