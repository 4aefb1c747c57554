//! Splits HCL 1, or JSON, into tokens.

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// One of `{}[]=:,`.
    Symbol(char),
    /// An identifier, a keyword or a number.
    Word(&'a str),
    /// The value of a quoted string or a heredoc.
    Text(String),
    End,
}

pub(super) struct Tokenizer<'a> {
    text: &'a str,
    rest: &'a str,
    token_offset: usize,
    /// Whether `${...}` in a string is taken as it is, including any quotes, backslashes and line breaks.
    has_interpolation: bool,
    /// The first line with a comment that continues after a bare CR.
    pub(super) swallowing_comment_line: Option<usize>,
}

impl<'a> Tokenizer<'a> {
    pub(super) fn new(text: &'a str, has_interpolation: bool) -> Self {
        Self { text, rest: text, token_offset: 0, has_interpolation, swallowing_comment_line: None }
    }

    /// Returns the line on which the last token starts. This takes time in proportion to the file.
    pub(super) fn line(&self) -> usize {
        self.text[..self.token_offset].matches('\n').count() + 1
    }

    pub(super) fn next_token(&mut self) -> Result<Token<'a>, String> {
        self.skip_comments()?;
        match self.rest.chars().next() {
            None => Ok(Token::End),
            Some(symbol @ ('{' | '}' | '[' | ']' | '=' | ':' | ',')) => {
                self.take(1);
                Ok(Token::Symbol(symbol))
            }
            Some('"') => self.read_string().map(Token::Text),
            Some('<') if self.skip("<<") => self.read_heredoc().map(Token::Text),
            Some(first) => match self.take_while(|c| c.is_alphanumeric() || "_.+-".contains(c)) {
                "" => Err(format!("unexpected {first:?} at line {}", self.line())),
                word => Ok(Token::Word(word)),
            },
        }
    }

    fn take(&mut self, len: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(len);
        self.rest = rest;
        taken
    }

    fn take_while(&mut self, predicate: impl Fn(char) -> bool) -> &'a str {
        self.take(self.rest.find(|c| !predicate(c)).unwrap_or(self.rest.len()))
    }

    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).inspect(|rest| self.rest = rest).is_some()
    }

    fn unterminated(&self, what: &str) -> String {
        format!("the {what} at line {} has no end", self.line())
    }

    fn skip_comments(&mut self) -> Result<(), String> {
        loop {
            self.rest = self.rest.trim_start();
            self.token_offset = self.text.len() - self.rest.len();
            if self.skip("#") || self.skip("//") {
                let comment = self.take_while(|c| c != '\n');
                if self.swallowing_comment_line.is_none() && comment.trim_end().contains('\r') {
                    self.swallowing_comment_line = Some(self.line());
                }
            } else if self.skip("/*") {
                self.rest = self.rest.split_once("*/").ok_or_else(|| self.unterminated("comment"))?.1;
            } else {
                return Ok(());
            }
        }
    }

    fn read_string(&mut self) -> Result<String, String> {
        self.take(1);
        // Hexadecimal and octal escapes are single bytes, which may add up to one character.
        let mut bytes = Vec::new();
        loop {
            bytes.extend(self.take_while(|c| !"\"\\$\n".contains(c)).bytes());
            if self.skip("\"") {
                return Ok(String::from_utf8_lossy(&bytes).into_owned());
            } else if self.skip("\\") {
                let escaped = self.read_escape();
                bytes.extend(
                    escaped.ok_or_else(|| format!("invalid escape in the string at line {}", self.line()))?,
                );
            } else if self.has_interpolation && self.rest.starts_with("${") {
                let len = interpolation_len(self.rest).ok_or_else(|| self.unterminated("string"))?;
                bytes.extend(self.take(len).bytes());
            } else if self.skip("$") {
                bytes.push(b'$');
            } else {
                return Err(self.unterminated("string"));
            }
        }
    }

    fn read_escape(&mut self) -> Option<Vec<u8>> {
        let letter = self.rest.bytes().next().filter(u8::is_ascii)?;
        self.take(usize::from(!letter.is_ascii_digit()));
        let byte = match letter {
            b'a' => 0x07,
            b'b' => 0x08,
            b'f' => 0x0c,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 0x0b,
            b'"' | b'\\' | b'/' => letter,
            b'0'..=b'7' => self.read_digits(3, 8)?.try_into().ok()?,
            b'x' => self.read_digits(2, 16)?.try_into().ok()?,
            b'u' | b'U' => {
                let code = self.read_digits(if letter == b'u' { 4 } else { 8 }, 16)?;
                return Some(char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER).to_string().into());
            }
            // Consul refuses these two, but release 0.1.2 loads them.
            b'$' | b'%' => return Some(vec![b'\\', letter]),
            _ => return None,
        };
        Some(vec![byte])
    }

    fn read_digits(&mut self, count: usize, radix: u32) -> Option<u32> {
        let (digits, rest) = self.rest.split_at_checked(count)?;
        self.rest = rest;
        u32::from_str_radix(digits, radix).ok()
    }

    fn read_heredoc(&mut self) -> Result<String, String> {
        let is_indented = self.skip("-");
        let marker = self.take_while(|c| c.is_alphanumeric() || c == '_');
        if marker.is_empty() || !self.skip("\n") {
            return Err(format!(
                "the heredoc at line {} must start with a word and a line break",
                self.line()
            ));
        }
        let lines = self.rest.split_inclusive('\n').take_while(|line| line.trim() != marker);
        let content = self.take(lines.map(str::len).sum());
        let indent = self.take_while(char::is_whitespace);
        if !self.skip(marker) {
            return Err(self.unterminated("heredoc"));
        }
        if !is_indented {
            return Ok([content, indent].concat());
        }
        // Unlike Consul, release 0.1.2 removes the indentation even if some lines lack it, and scripts depend on that.
        Ok(content.split_inclusive('\n').map(|line| line.strip_prefix(indent).unwrap_or(line)).collect())
    }
}

/// Returns the length of the `${...}` that starts `text`.
fn interpolation_len(text: &str) -> Option<usize> {
    let mut depth = 0_usize;
    let (end, _) = text.match_indices(['{', '}']).find(|(_, brace)| {
        depth = if *brace == "{" { depth + 1 } else { depth - 1 };
        depth == 0
    })?;
    Some(end + 1)
}
