//! Gives plans the colours and the width of the terminal.

use crate::output::{Ink, Style};
use wharf_proto::plan_text::{PlanStyle, Tone};

impl PlanStyle for Style {
    fn paint_tone(&self, tone: Tone, text: &str) -> String {
        self.paint(choose_ink(tone), text).into_owned()
    }

    fn wrap_parts(&self, start: &str, indent: usize, parts: &[(Tone, &str)]) -> String {
        self.wrap(start, indent, &Vec::from_iter(parts.iter().map(|(tone, part)| (choose_ink(*tone), *part))))
    }
}

fn choose_ink(tone: Tone) -> Ink {
    match tone {
        Tone::Plain => Ink::Plain,
        Tone::Quiet => Ink::Faint,
        Tone::Good => Ink::Green,
        Tone::Careful => Ink::Yellow,
        Tone::Bad => Ink::Red,
        Tone::Informative => Ink::Cyan,
    }
}
