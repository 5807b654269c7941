//! Parses the login module in `sasl.jaas.config`: `a.b.ScramLoginModule required username="a" password="b";`.
//!
//! Kafka parses it with Java's `StreamTokenizer`, and this parser follows the same rules for words, quotes
//! and escapes. It rejects input that Java would silently misread: in Java, a lone `/` starts a comment and a
//! line break closes a quote.

/// A login module's class and options. It has no `Debug`, because the options contain the password.
pub(super) struct LoginModule {
    /// The class name without its package, because shaded copies of Kafka's client use other packages.
    pub class: String,
    pub options: Vec<(String, String)>,
}

impl LoginModule {
    /// Returns the value of an option. If the option is repeated, the last value wins.
    pub(super) fn option(&self, name: &str) -> Option<&str> {
        self.options.iter().rev().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }
}

enum Token {
    Word(String),
    Quoted(String),
    Symbol(char),
}

/// Parses exactly one login module. The error describes the problem without quoting the text.
pub(super) fn parse(text: &str) -> Result<LoginModule, &'static str> {
    let mut tokens = tokenize(text)?.into_iter();
    let Some(Token::Word(class)) = tokens.next() else { return Err("it does not begin with a class name") };
    let flags = ["required", "requisite", "sufficient", "optional"];
    match tokens.next() {
        Some(Token::Word(flag)) if flags.iter().any(|known| known.eq_ignore_ascii_case(&flag)) => {}
        _ => return Err("the word 'required' is missing after the class"),
    }
    let mut options = Vec::new();
    loop {
        let name = match tokens.next() {
            Some(Token::Symbol(';')) => break,
            Some(Token::Word(name) | Token::Quoted(name)) => name,
            Some(Token::Symbol(_)) => return Err("a value with special characters has no quotes"),
            None => return Err("the ';' at the end is missing"),
        };
        match (tokens.next(), tokens.next()) {
            (Some(Token::Symbol('=')), Some(Token::Word(value) | Token::Quoted(value))) => {
                options.push((name, value))
            }
            _ => return Err("an option has no value"),
        }
    }
    if tokens.next().is_some() {
        return Err("there is more than one login module");
    }
    let class = class.rsplit('.').next().unwrap_or_default().to_owned();
    Ok(LoginModule { class, options })
}

fn tokenize(text: &str) -> Result<Vec<Token>, &'static str> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        if let Some(comment) = rest.strip_prefix("//") {
            rest = comment.split_once(['\r', '\n']).map_or("", |(_, after)| after);
        } else if let Some(comment) = rest.strip_prefix("/*") {
            rest = comment.split_once("*/").ok_or("a comment is not terminated")?.1;
        } else if first == '"' || first == '\'' {
            let (value, after) = parse_quoted(&rest[1..], first)?;
            tokens.push(Token::Quoted(value));
            rest = after;
        } else if is_word_char(first) {
            let (word, after) = rest.split_at(rest.find(|c| !is_word_char(c)).unwrap_or(rest.len()));
            tokens.push(Token::Word(word.to_owned()));
            rest = after;
        } else {
            tokens.push(Token::Symbol(first));
            rest = &rest[first.len_utf8()..];
        }
        rest = rest.trim_start();
    }
    Ok(tokens)
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '-' | '_' | '$' | '.')
}

/// Reads a quoted string. Returns its unescaped value and the text after the closing quote.
fn parse_quoted(text: &str, quote: char) -> Result<(String, &str), &'static str> {
    let mut value = String::new();
    let mut rest = text.chars();
    loop {
        match rest.next().ok_or("a quote is not closed")? {
            c if c == quote => return Ok((value, rest.as_str())),
            '\r' | '\n' => return Err("a quote is not closed at the end of its line"),
            '\\' => match rest.next().ok_or("a quote is not closed")? {
                'a' => value.push('\x07'),
                'b' => value.push('\x08'),
                'f' => value.push('\x0c'),
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                'v' => value.push('\x0b'),
                first @ '0'..='7' => {
                    // As in C, an octal escape has three digits only if its value fits in a byte.
                    let digits_max = if first <= '3' { 2 } else { 1 };
                    let mut code = first.to_digit(8).unwrap_or_default();
                    for _ in 0..digits_max {
                        let Some(digit) = rest.as_str().chars().next().and_then(|c| c.to_digit(8)) else {
                            break;
                        };
                        code = code * 8 + digit;
                        rest.next();
                    }
                    value.extend(char::from_u32(code));
                }
                other => value.push(other),
            },
            c => value.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn options(text: &str) -> Vec<(String, String)> {
        parse(text).unwrap_or_else(|problem| panic!("{text}: {problem}")).options
    }

    fn password(quoted: &str) -> String {
        options(&format!("a.B required password={quoted};")).remove(0).1
    }

    #[test]
    fn parses_typical_hand_written_config() {
        let text = "org.apache.kafka.common.security.scram.ScramLoginModule  REQUIRED\n  username=\"al ice\"\n \
                    password = 'it\"s=;' // the old one\n /* ; */ ;\n";
        let Ok(module) = parse(text) else { panic!("refused") };
        assert_eq!(module.class, "ScramLoginModule");
        assert_eq!(module.option("username"), Some("al ice"));
        assert_eq!(module.option("password"), Some("it\"s=;"));
        assert_eq!(module.option("other"), None);
    }

    #[test]
    fn escapes_match_java() {
        assert_eq!(password(r#""a\"b\\c\q""#), "a\"b\\cq");
        assert_eq!(password(r#""\t\n\101\60\0611\400""#), "\t\nA011 0");
        assert_eq!(password("simple-1_$.x"), "simple-1_$.x");
        assert_eq!(password("1234"), "1234");
    }

    #[test]
    fn errors_describe_the_problem() {
        for (text, problem) in [
            ("", "class"),
            ("a.B username=\"a\";", "'required'"),
            ("a.B required username=\"a\"", "';'"),
            ("a.B required username;", "no value"),
            ("a.B required username=\"a;", "not closed"),
            ("a.B required username=\"a\n\";", "end of its line"),
            ("a.B required password=pass#word;", "no quotes"),
            ("a.B required; a.B required;", "more than one"),
            ("a.B required /* ;", "comment"),
        ] {
            let Err(error) = parse(text) else { panic!("{text} was accepted") };
            assert!(error.contains(problem), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "(a\\.B required )?[a-c0-9=;\"'\\\\/* \nä]{0,30}") {
            let _ = parse(&text);
        }

        #[test]
        fn every_password_can_be_written(secret in "\\PC{0,20}") {
            let quoted = format!("\"{}\"", secret.replace('\\', "\\\\").replace('"', "\\\""));
            prop_assert_eq!(password(&quoted), secret);
        }
    }
}
