//! The tokens and literals of Protobuf's text, and the syntax of options.

use super::model::{Options, Value};
use crate::{Budget, Error, NAME_BYTES_MAX, NESTING_MAX, Result, error_at, skip_blanks};

pub(super) struct Lexer<'a> {
    text: &'a str,
    /// Begins with the next token.
    rest: &'a str,
    pub(super) budget: &'a Budget,
}

fn is_name_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

pub(super) fn is_identifier(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.len() <= NAME_BYTES_MAX
        && name.as_bytes().iter().all(is_name_byte)
}

/// Parses a decimal, hexadecimal or octal integer.
pub(super) fn parse_integer(word: &str) -> Option<i128> {
    let (sign, digits) = word.strip_prefix('-').map_or((1, word), |digits| (-1, digits));
    let magnitude = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => u64::from_str_radix(&digits[2..], 16),
        [b'0', ..] => u64::from_str_radix(digits, 8),
        _ => digits.parse(),
    };
    magnitude.ok().map(|magnitude| sign * i128::from(magnitude))
}

/// Resolves C escapes.
pub(super) fn unescape(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(&byte) = rest.split_off_first() {
        if byte != b'\\' {
            bytes.push(byte);
            continue;
        }
        let (prefix, radix, digits_max) = match *rest.first()? {
            b'0'..=b'7' => (0, 8, 3),
            b'x' | b'X' => (1, 16, 2),
            b'u' => (1, 16, 4),
            b'U' => (1, 16, 8),
            letter => {
                let index = b"abfnrtv\\'\"?".iter().position(|known| *known == letter)?;
                bytes.push(b"\x07\x08\x0c\n\r\t\x0b\\'\"?"[index]);
                rest = &rest[1..];
                continue;
            }
        };
        let digits =
            rest[prefix..].iter().take(digits_max).map_while(|digit| char::from(*digit).to_digit(radix));
        let (count, number) =
            (digits.clone().count(), digits.reduce(|number, digit| number * radix + digit)?);
        rest = &rest[prefix + count..];
        match digits_max {
            ..4 => bytes.push(u8::try_from(number).ok()?),
            _ => bytes.extend(char::from_u32(number)?.to_string().bytes()),
        }
    }
    Some(bytes)
}

/// Escapes the contents of a string literal. With `keeps_unicode`, printable UTF-8 stays as it is.
pub(super) fn escape(bytes: &[u8], keeps_unicode: bool) -> String {
    let octal = |bytes: &[u8]| bytes.iter().map(|byte| format!("\\{byte:03o}")).collect::<String>();
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\\' | '\n' | '\r' | '\t' => text.extend(character.escape_default()),
                _ if !character.is_control() && (keeps_unicode || character.is_ascii()) => {
                    text.push(character)
                }
                _ => text += &octal(character.to_string().as_bytes()),
            }
        }
        text += &octal(chunk.invalid());
    }
    text
}

impl<'a> Lexer<'a> {
    pub(super) fn new(text: &'a str, budget: &'a Budget) -> Self {
        let text = text.trim_start_matches('\u{feff}');
        Self { text, rest: skip_blanks(text, true), budget }
    }

    pub(super) fn error(&self, reason: &str) -> Error {
        error_at(self.text, self.text.len() - self.rest.len(), reason)
    }

    pub(super) fn expected(&self, what: &str) -> Error {
        match self.peek() {
            "" => self.error(&format!("expected {what}, but the text ends")),
            token => self.error(&format!("expected {what}, but found '{token:.80}'")),
        }
    }

    /// Returns the next word or character, or nothing at the end.
    pub(super) fn peek(&self) -> &'a str {
        let length = self.rest.bytes().take(NAME_BYTES_MAX + 1).take_while(is_name_byte).count();
        &self.rest[..length.max(self.rest.chars().next().map_or(0, char::len_utf8))]
    }

    fn advance(&mut self, length: usize) -> &'a str {
        let (token, rest) = self.rest.split_at(length);
        self.rest = skip_blanks(rest, true);
        token
    }

    pub(super) fn accept(&mut self, token: &str) -> bool {
        let is_next = self.rest.starts_with(token) && self.peek() == token;
        if is_next {
            self.advance(token.len());
        }
        is_next
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<()> {
        if self.accept(token) { Ok(()) } else { Err(self.expected(&format!("'{token}'"))) }
    }

    /// Skips empty statements, and returns whether a statement comes before `end`, which it consumes.
    pub(super) fn has_statement(&mut self, end: &str) -> Result<bool> {
        while self.accept(";") {
            self.budget.spend(1)?;
        }
        self.budget.spend(4).map(|()| !self.accept(end))
    }

    pub(super) fn identifier(&mut self) -> Result<String> {
        self.budget.spend(1)?;
        match self.peek() {
            name if is_identifier(name) => Ok(self.advance(name.len()).to_owned()),
            _ => Err(self.expected("a name")),
        }
    }

    pub(super) fn dotted_name(&mut self) -> Result<String> {
        let mut name = if self.peek() == "." { String::new() } else { self.identifier()? };
        while self.accept(".") {
            name.extend([".", &self.identifier()?]);
        }
        Ok(name)
    }

    pub(super) fn integer(&mut self) -> Result<i32> {
        self.budget.spend(1)?;
        let sign = if self.accept("-") { -1 } else { 1 };
        let number = parse_integer(self.peek()).and_then(|number| i32::try_from(sign * number).ok());
        let number = number.ok_or_else(|| self.expected("a 32-bit number"))?;
        self.advance(self.peek().len());
        Ok(number)
    }

    pub(super) fn is_at_string(&self) -> bool {
        self.rest.starts_with(['"', '\''])
    }

    fn bytes(&mut self) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        while self.is_at_string() {
            self.budget.spend(1)?;
            let (rest, mut end) = (self.rest.as_bytes(), 1);
            while let Some(byte) = rest.get(end).filter(|byte| ![rest[0], b'\n'].contains(byte)) {
                end += 1 + usize::from(*byte == b'\\');
            }
            if rest.get(end) != rest.first() {
                return Err(self.error("the string does not end on its line"));
            }
            bytes.extend(
                unescape(&rest[1..end]).ok_or_else(|| self.error("the string has an invalid escape"))?,
            );
            self.advance(end + 1);
        }
        Ok(bytes)
    }

    pub(super) fn string(&mut self) -> Result<String> {
        if !self.is_at_string() {
            return Err(self.expected("a string"));
        }
        String::from_utf8(self.bytes()?).map_err(|_| self.error("the string is not UTF-8"))
    }

    pub(super) fn check_depth(&self, depth: usize) -> Result<()> {
        match depth > NESTING_MAX {
            true => Err(self.error(&format!("the schema is nested more than {NESTING_MAX} levels deep"))),
            false => Ok(()),
        }
    }

    /// Parses `name = value`.
    pub(super) fn option(&mut self, depth: usize) -> Result<(String, Value)> {
        self.check_depth(depth)?;
        let name = self.option_name("(", ")")?;
        if self.accept(".") {
            return Ok((name, Value::Path(self.option(depth + 1)?.into())));
        }
        self.expect("=")?;
        Ok((name, self.value(depth)?))
    }

    /// Parses options in square brackets, if there are any.
    pub(super) fn option_list(&mut self) -> Result<Options> {
        let mut options = Vec::new();
        if self.accept("[") {
            while options.is_empty() || self.accept(",") {
                options.push(self.option(0)?);
            }
            self.expect("]")?;
        }
        Ok(options)
    }

    fn option_name(&mut self, open: &str, close: &str) -> Result<String> {
        if !self.accept(open) {
            return self.identifier();
        }
        let mut name = self.dotted_name()?;
        if self.accept("/") {
            name.extend(["/", &self.dotted_name()?]);
        }
        self.expect(close).map(|()| format!("{open}{name}{close}"))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.check_depth(depth)?;
        self.budget.spend(2)?;
        if self.is_at_string() {
            return self.bytes().map(Value::Bytes);
        }
        if self.accept("[") {
            let mut items = Vec::new();
            while !self.accept("]") {
                items.push(self.value(depth + 1)?);
                self.accept(",");
            }
            return Ok(Value::List(items));
        }
        if let Some((_, close)) = [("{", "}"), ("<", ">")].into_iter().find(|(open, _)| self.accept(open)) {
            let mut members = Vec::new();
            while self.has_statement(close)? {
                let name = self.option_name("[", "]")?;
                self.accept(":");
                members.push((name, self.value(depth + 1)?));
                self.accept(",");
            }
            return Ok(Value::Message(members));
        }
        let sign = if self.accept("-") { "-" } else { "" };
        match self.rest.bytes().take_while(|byte| is_name_byte(byte) || b".+-".contains(byte)).count() {
            0 => Err(self.expected("a value")),
            length => Ok(Value::Word(format!("{sign}{}", self.advance(length)))),
        }
    }
}
