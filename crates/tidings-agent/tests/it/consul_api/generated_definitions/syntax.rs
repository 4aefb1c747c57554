//! Writes a document in one of its many spellings.

use fastrand::Rng;

use super::document::{Entries, Item};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    Hcl,
    Json,
    JsonAsHcl,
}

const STRING_PARTS: &[&str] = &[
    "a", "1.10", " ", "日本", "#", "//", "/*", "}", "=", "%{b}", "${c}", "$", r#"\""#, r"\\", r"\n", r"\t",
    r"\u00e9",
];
const HCL_STRING_PARTS: &[&str] =
    &[r"\x41", r"\101", r"\xc3\xa9", r"\U0001F600", r"\a\v", r#"${m["x"]}"#, r"${a{\n}}", "${\n}"];
const JSON_STRING_PARTS: &[&str] = &[r"\/", r"\ud83d\ude00", "${"];
const HEREDOC_LINES: &[&str] = &["a\n", "  b\n", "   \"c\" # d\n", "\n", "  ${e\\n\n", "  ENDING\n", "\tf\n"];
const HCL_SPACES: &[&str] = &[" ", " ", "\n", "\t", "\r", " # a \" {\n", " // b\n", " /* c\n } */ "];

pub(super) fn write(rng: &mut Rng, syntax: Syntax, document: &Entries) -> String {
    let mut writer = Writer { uses_floats: rng.u8(..4) == 0, rng, syntax };
    let text = if syntax == Syntax::Hcl { writer.entries(document) } else { writer.object(document) };
    if rng.bool() { text.replace('\n', "\r\n") } else { text }
}

struct Writer<'a> {
    rng: &'a mut Rng,
    syntax: Syntax,
    uses_floats: bool,
}

impl Writer<'_> {
    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        self.rng.choice(choices).unwrap()
    }

    /// Decides whether to use a form that only HCL has.
    fn use_hcl_form(&mut self) -> bool {
        self.syntax == Syntax::Hcl && self.rng.bool()
    }

    fn space(&mut self) -> &'static str {
        self.pick(if self.syntax == Syntax::Hcl { HCL_SPACES } else { &["", " ", "\n"] })
    }

    fn join(&mut self, parts: &[String], needs_commas: bool) -> String {
        let mut text = String::new();
        for (index, part) in parts.iter().enumerate() {
            let has_comma =
                needs_commas && index + 1 < parts.len() || self.syntax != Syntax::Json && self.rng.bool();
            text.extend([self.space(), part, if has_comma { "," } else { "" }]);
        }
        text + self.space()
    }

    fn object(&mut self, entries: &Entries) -> String {
        format!("{{{}}}", self.entries(entries))
    }

    fn entries(&mut self, entries: &Entries) -> String {
        let parts: Vec<_> = entries.iter().map(|(key, item)| self.entry(key, item)).collect();
        self.join(&parts, self.syntax != Syntax::Hcl)
    }

    fn entry(&mut self, key: &str, item: &Item) -> String {
        let name = if key != "*" && self.use_hcl_form() { key.to_owned() } else { format!("{key:?}") };
        if let Item::List(items) = item
            && matches!(items[..], [Item::Object(_), ..])
            && self.use_hcl_form()
        {
            return Vec::from_iter(items.iter().map(|item| self.entry(key, item))).join("\n");
        }
        if let Item::Object(entries) = item
            && self.use_hcl_form()
        {
            return match &entries[..] {
                [(label, Item::Object(inner))] if self.rng.bool() => {
                    format!("{name} {label:?} {}", self.object(inner))
                }
                _ => format!("{name}{}{}", self.space(), self.object(entries)),
            };
        }
        let assignment = if self.syntax == Syntax::Hcl { '=' } else { ':' };
        format!("{name}{}{assignment}{}{}", self.space(), self.space(), self.item(item))
    }

    fn item(&mut self, item: &Item) -> String {
        match item {
            Item::Exact(text) => format!("{text:?}"),
            Item::Text if self.use_hcl_form() && self.rng.bool() => self.heredoc(),
            Item::Text => self.string(),
            Item::Bool(value) => value.to_string(),
            Item::Number(number) => self.number(*number),
            Item::List(items) => {
                let parts: Vec<_> = items.iter().map(|item| self.item(item)).collect();
                format!("[{}]", self.join(&parts, true))
            }
            Item::Object(entries) => self.object(entries),
        }
    }

    fn number(&mut self, number: u16) -> String {
        // Consul refuses a key that is repeated with an integer and then a float.
        match (self.uses_floats, self.use_hcl_form(), self.rng.bool()) {
            (true, _, true) => format!("{number}.0"),
            (true, _, false) => format!("{number}0e-1"),
            (false, true, true) => format!("{number:#X}"),
            (false, true, false) => format!("0{number:o}"),
            (false, false, _) => number.to_string(),
        }
    }

    fn string(&mut self) -> String {
        let extra = match self.syntax {
            Syntax::Hcl => HCL_STRING_PARTS,
            Syntax::Json => JSON_STRING_PARTS,
            Syntax::JsonAsHcl => &[],
        };
        let parts = [STRING_PARTS, extra].concat();
        format!("\"{}\"", String::from_iter((0..self.rng.u8(..4)).map(|_| self.pick(&parts))))
    }

    fn heredoc(&mut self) -> String {
        let (dash, indent) = self.rng.choice([("", ""), ("", " "), ("-", "  ")]).unwrap();
        // With `<<-`, a line that lacks the indentation is a documented difference.
        let margin = if dash.is_empty() { "" } else { indent };
        let lines = String::from_iter((0..self.rng.u8(..3)).flat_map(|_| [margin, self.pick(HEREDOC_LINES)]));
        format!("<<{dash}END\n{lines}{indent}END\n")
    }
}
