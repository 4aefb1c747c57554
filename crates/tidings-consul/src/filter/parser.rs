//! The syntax of filter expressions.

use super::{Comparison, Expression, Operator};

/// How deeply parentheses and `not` may nest. This bounds the recursion of the parser and the evaluator.
const MAX_DEPTH: usize = 32;
const INCOMPLETE: &str = "a comparison is not complete";

/// The error says what is wrong with the expression.
type Parsed<T> = Result<T, &'static str>;

#[derive(Debug)]
enum Token<'a> {
    /// A keyword, a dotted selector or an unquoted value.
    Word(&'a str),
    Quoted(String),
    Symbol(&'static str),
}

pub(super) fn parse(text: &str) -> Parsed<Expression> {
    let tokens = tokenize(text)?;
    let mut parser = Parser { tokens: &tokens };
    let expression = parser.disjunction(0)?;
    if parser.tokens.is_empty() { Ok(expression) } else { Err("something is left over") }
}

fn tokenize(text: &str) -> Parsed<Vec<Token<'_>>> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (token, len) = first_token(rest)?;
        tokens.push(token);
        rest = rest[len..].trim_start();
    }
    Ok(tokens)
}

/// The token at the start of `text`, and its length in bytes.
fn first_token(text: &str) -> Parsed<(Token<'_>, usize)> {
    const UNCLOSED: &str = "a quote is not closed";
    if let Some(symbol) = ["==", "!=", "(", ")", "[", "]"].into_iter().find(|symbol| text.starts_with(symbol))
    {
        return Ok((Token::Symbol(symbol), symbol.len()));
    }
    if let Some(raw) = text.strip_prefix('`') {
        let (content, _) = raw.split_once('`').ok_or(UNCLOSED)?;
        return Ok((Token::Quoted(content.to_owned()), content.len() + 2));
    }
    if text.starts_with('"') {
        // The common escapes of Go's string literals are those of JSON.
        let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
        return match strings.next() {
            Some(Ok(content)) => Ok((Token::Quoted(content), strings.byte_offset())),
            Some(Err(error)) if !error.is_eof() => Err("a string has an unsupported escape sequence"),
            _ => Err(UNCLOSED),
        };
    }
    let is_end = |c: char| c.is_whitespace() || "()[]\"`=!".contains(c);
    let len = text.char_indices().skip(1).find(|(_, c)| is_end(*c)).map_or(text.len(), |(at, _)| at);
    Ok((Token::Word(&text[..len]), len))
}

struct Parser<'a> {
    tokens: &'a [Token<'a>],
}

impl Parser<'_> {
    /// Consumes the next token if it is this keyword or symbol.
    fn accept(&mut self, expected: &str) -> bool {
        match self.tokens {
            [Token::Word(next) | Token::Symbol(next), rest @ ..] if *next == expected => {
                self.tokens = rest;
                true
            }
            _ => false,
        }
    }

    fn expect(&mut self, expected: &str) -> Parsed<()> {
        if self.accept(expected) { Ok(()) } else { Err(INCOMPLETE) }
    }

    fn disjunction(&mut self, depth: usize) -> Parsed<Expression> {
        let mut terms = vec![self.conjunction(depth)?];
        while self.accept("or") {
            terms.push(self.conjunction(depth)?);
        }
        Ok(Expression::Or(terms))
    }

    fn conjunction(&mut self, depth: usize) -> Parsed<Expression> {
        let mut terms = vec![self.term(depth)?];
        while self.accept("and") {
            terms.push(self.term(depth)?);
        }
        Ok(Expression::And(terms))
    }

    fn term(&mut self, depth: usize) -> Parsed<Expression> {
        if depth >= MAX_DEPTH {
            Err("the expression is nested too deeply")
        } else if self.accept("not") {
            Ok(Expression::Not(Box::new(self.term(depth + 1)?)))
        } else if self.accept("(") {
            let inner = self.disjunction(depth + 1)?;
            self.expect(")")?;
            Ok(inner)
        } else {
            self.comparison().map(Expression::Match)
        }
    }

    fn comparison(&mut self) -> Parsed<Comparison> {
        // `in` is the only operator that has the value on its left.
        if let [_, Token::Word("in"), ..] | [_, Token::Word("not"), Token::Word("in"), ..] = self.tokens {
            let operator = Operator::Contains(self.value()?);
            let is_negated = self.accept("not");
            self.expect("in")?;
            return Ok(Comparison { selector: self.selector()?, operator, is_negated });
        }
        let selector = self.selector()?;
        let (operator, is_negated) = if self.accept("==") {
            (Operator::Equals(self.value()?), false)
        } else if self.accept("!=") {
            (Operator::Equals(self.value()?), true)
        } else if self.accept("is") {
            let is_negated = self.accept("not");
            self.expect("empty")?;
            (Operator::IsEmpty, is_negated)
        } else {
            let is_negated = self.accept("not");
            if self.accept("matches") {
                return Err(
                    "this agent has no regular expressions, and so no `matches`: use ==, in or contains",
                );
            }
            self.expect("contains")?;
            (Operator::Contains(self.value()?), is_negated)
        };
        Ok(Comparison { selector, operator, is_negated })
    }

    fn value(&mut self) -> Parsed<String> {
        let (value, rest) = match self.tokens {
            [Token::Word(value), rest @ ..] => (*value, rest),
            [Token::Quoted(value), rest @ ..] => (value.as_str(), rest),
            _ => return Err(INCOMPLETE),
        };
        self.tokens = rest;
        Ok(value.to_owned())
    }

    /// The names in `Service.Meta.owner` or `Service.Meta["owner"]`.
    fn selector(&mut self) -> Parsed<Vec<String>> {
        let [Token::Word(first), rest @ ..] = self.tokens else { return Err(INCOMPLETE) };
        self.tokens = rest;
        let mut names: Vec<_> = first.split('.').map(str::to_owned).collect();
        loop {
            self.tokens = match self.tokens {
                [Token::Symbol("["), Token::Quoted(name), Token::Symbol("]"), rest @ ..] => {
                    names.push(name.clone());
                    rest
                }
                [Token::Word(more), rest @ ..] if more.starts_with('.') => {
                    names.extend(more.split('.').skip(1).map(str::to_owned));
                    rest
                }
                _ => return Ok(names),
            };
        }
    }
}
