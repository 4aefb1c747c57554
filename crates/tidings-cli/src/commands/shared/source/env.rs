//! Makes one key of each variable in a `.env` file.

use dotenv::{EnvLoader, EnvMap, EnvSequence, Error, ParseErrorKind};
use tidings::shared::SharedRecord;

use super::{Fault, Keys};

/// Parses one assignment at a time, because the library reports neither lines nor duplicates.
pub(super) fn read(text: &str, keys: &mut Keys<'_>) -> Result<(), Fault> {
    let mut lines = (1..).zip(text.split_inclusive('\n'));
    while let Some((number, line)) = lines.next() {
        let after_name = line.split_once('=').map_or("", |(_, rest)| rest);
        // The library has escapes everywhere, whereas other programs have them only in double quotes.
        let has_escapes = after_name.trim_start().starts_with('"');
        let escape = |line: &str| if has_escapes { line.to_owned() } else { line.replace('\\', "\\\\") };
        let mut assignment = escape(line);
        let variables = loop {
            let quote = match parse(&assignment) {
                Ok(variables) => break variables,
                Err(Error::Parse(error, _)) => {
                    let ParseErrorKind::UnterminatedQuote(quote) = error.kind() else {
                        return Err(Fault::syntax(number + error.line() - 1, error.kind()));
                    };
                    *quote
                }
                Err(error) => return Err(Fault::syntax(number, error)),
            };
            let may_close =
                |line: &str| line.replace("\\\\", "").replace(&format!("\\{quote}"), "").contains(quote);
            let has_found_quote = lines.by_ref().any(|(_, line)| {
                let line = escape(line);
                assignment.push_str(&line);
                may_close(&line)
            });
            if !has_found_quote || assignment.len() > 2 * SharedRecord::MAX_VALUE_LEN {
                return Err(Fault::syntax(number, format!("the quote {quote} is never closed")));
            }
        };
        for (name, value) in variables.iter() {
            let after_hash = after_name.trim_start().strip_prefix('#');
            if after_name.starts_with('#')
                || after_hash.is_some_and(|rest| !rest.starts_with(char::is_whitespace))
            {
                let fix = "put the value in quotes, or spaces around the # of a comment";
                return Err(Fault::new(format!("the value of {name} may be a comment"), fix).at(number));
            }
            keys.add(name, value.as_bytes()).map_err(|fault| fault.at(number))?;
        }
    }
    Ok(())
}

fn parse(assignment: &str) -> Result<EnvMap, Error> {
    EnvLoader::with_reader(assignment.as_bytes()).sequence(EnvSequence::InputOnly).substitution(false).load()
}
