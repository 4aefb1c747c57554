//! A tokenizer and recursive descent parser for Consul's filter expressions.
//!
//! `not` binds more tightly than `and`, which binds more tightly than `or`. Selectors are not checked here;
//! `filter.rs` validates them against the route's schema.

use std::borrow::Cow;

use super::pattern::PatternCompiler;
use super::{Comparison, Expression, Operator};

/// The maximum nesting depth of parentheses and `not`. This bounds the recursion of the parser and the
/// evaluator.
const MAX_DEPTH: usize = 32;
const INCOMPLETE_COMPARISON_ERROR: &str = "a comparison is incomplete";

/// The result of a parsing step. The error is a message that describes the syntax error.
type ParseResult<T> = Result<T, Cow<'static, str>>;

#[derive(Debug)]
enum Token<'a> {
    /// A keyword, a dotted selector or an unquoted value.
    Word(&'a str),
    Quoted(String),
    Symbol(&'static str),
}

pub(super) fn parse(text: &str) -> ParseResult<Expression> {
    let tokens = tokenize(text)?;
    let mut parser = Parser { tokens: &tokens, patterns: PatternCompiler::default() };
    let expression = parser.parse_disjunction(0)?;
    if parser.tokens.is_empty() {
        Ok(expression)
    } else {
        Err("unexpected text after the end of the expression".into())
    }
}

fn tokenize(text: &str) -> ParseResult<Vec<Token<'_>>> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (token, len) = first_token(rest)?;
        tokens.push(token);
        rest = rest[len..].trim_start();
    }
    Ok(tokens)
}

/// Returns the token at the start of `text`, and its length in bytes.
fn first_token(text: &str) -> ParseResult<(Token<'_>, usize)> {
    const UNCLOSED_QUOTE_ERROR: &str = "a closing quote is missing";
    if let Some(symbol) = ["==", "!=", "(", ")", "[", "]"].into_iter().find(|symbol| text.starts_with(symbol))
    {
        return Ok((Token::Symbol(symbol), symbol.len()));
    }
    if let Some(after_backtick) = text.strip_prefix('`') {
        let (content, _) = after_backtick.split_once('`').ok_or(UNCLOSED_QUOTE_ERROR)?;
        return Ok((Token::Quoted(content.to_owned()), content.len() + 2));
    }
    if text.starts_with('"') {
        // The common escapes of Go's string literals are those of JSON.
        let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
        return match strings.next() {
            Some(Ok(content)) => Ok((Token::Quoted(content), strings.byte_offset())),
            Some(Err(error)) if !error.is_eof() => Err("a string has an unsupported escape sequence".into()),
            _ => Err(UNCLOSED_QUOTE_ERROR.into()),
        };
    }
    let is_delimiter = |c: char| c.is_whitespace() || "()[]\"`=!".contains(c);
    let len =
        text.char_indices().skip(1).find(|(_, c)| is_delimiter(*c)).map_or(text.len(), |(offset, _)| offset);
    Ok((Token::Word(&text[..len]), len))
}

struct Parser<'a> {
    tokens: &'a [Token<'a>],
    patterns: PatternCompiler,
}

impl Parser<'_> {
    /// Consumes the next token if it is the keyword or symbol `expected`, and returns whether it was.
    fn consume_if(&mut self, expected: &str) -> bool {
        match self.tokens {
            [Token::Word(next) | Token::Symbol(next), rest @ ..] if *next == expected => {
                self.tokens = rest;
                true
            }
            _ => false,
        }
    }

    fn expect(&mut self, expected: &str) -> ParseResult<()> {
        if self.consume_if(expected) { Ok(()) } else { Err(INCOMPLETE_COMPARISON_ERROR.into()) }
    }

    fn parse_disjunction(&mut self, depth: usize) -> ParseResult<Expression> {
        let mut terms = vec![self.parse_conjunction(depth)?];
        while self.consume_if("or") {
            terms.push(self.parse_conjunction(depth)?);
        }
        Ok(Expression::Or(terms))
    }

    fn parse_conjunction(&mut self, depth: usize) -> ParseResult<Expression> {
        let mut terms = vec![self.parse_term(depth)?];
        while self.consume_if("and") {
            terms.push(self.parse_term(depth)?);
        }
        Ok(Expression::And(terms))
    }

    fn parse_term(&mut self, depth: usize) -> ParseResult<Expression> {
        if depth >= MAX_DEPTH {
            Err("the expression is nested too deeply".into())
        } else if self.consume_if("not") {
            Ok(Expression::Not(Box::new(self.parse_term(depth + 1)?)))
        } else if self.consume_if("(") {
            let inner = self.parse_disjunction(depth + 1)?;
            self.expect(")")?;
            Ok(inner)
        } else {
            self.parse_comparison().map(Expression::Match)
        }
    }

    fn parse_comparison(&mut self) -> ParseResult<Comparison> {
        // `in` is the only operator that has the value on its left.
        if let [_, Token::Word("in"), ..] | [_, Token::Word("not"), Token::Word("in"), ..] = self.tokens {
            let operator = Operator::Contains(self.parse_value()?);
            let is_negated = self.consume_if("not");
            self.expect("in")?;
            return Ok(Comparison { selector: self.parse_selector()?, operator, is_negated });
        }
        let selector = self.parse_selector()?;
        let (operator, is_negated) = if self.consume_if("==") {
            (Operator::Equals(self.parse_value()?), false)
        } else if self.consume_if("!=") {
            (Operator::Equals(self.parse_value()?), true)
        } else if self.consume_if("is") {
            let is_negated = self.consume_if("not");
            self.expect("empty")?;
            (Operator::IsEmpty, is_negated)
        } else {
            let is_negated = self.consume_if("not");
            if self.consume_if("matches") {
                let pattern = self.parse_value()?;
                (Operator::Matches(self.patterns.compile(&pattern)?), is_negated)
            } else {
                self.expect("contains")?;
                (Operator::Contains(self.parse_value()?), is_negated)
            }
        };
        Ok(Comparison { selector, operator, is_negated })
    }

    fn parse_value(&mut self) -> ParseResult<String> {
        let (value, rest) = match self.tokens {
            [Token::Word(value), rest @ ..] => (*value, rest),
            [Token::Quoted(value), rest @ ..] => (value.as_str(), rest),
            _ => return Err(INCOMPLETE_COMPARISON_ERROR.into()),
        };
        self.tokens = rest;
        Ok(value.to_owned())
    }

    /// Parses a selector such as `Service.Meta.owner` or `Service.Meta["owner"]` into its field names.
    fn parse_selector(&mut self) -> ParseResult<Vec<String>> {
        let [Token::Word(first_word), rest @ ..] = self.tokens else {
            return Err(INCOMPLETE_COMPARISON_ERROR.into());
        };
        self.tokens = rest;
        let mut names: Vec<_> = first_word.split('.').map(str::to_owned).collect();
        loop {
            self.tokens = match self.tokens {
                [Token::Symbol("["), Token::Quoted(name), Token::Symbol("]"), rest @ ..] => {
                    names.push(name.clone());
                    rest
                }
                [Token::Word(suffix), rest @ ..] if suffix.starts_with('.') => {
                    names.extend(suffix.split('.').skip(1).map(str::to_owned));
                    rest
                }
                _ => return Ok(names),
            };
        }
    }
}
