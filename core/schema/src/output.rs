//! A text of limited size, into which decoders and printers write. A few bytes of input can describe any amount of it.

use std::fmt::{Debug, Display};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::Result;
use crate::json::quote;

pub(crate) struct Output {
    text: String,
    bytes_max: usize,
}

impl Output {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { text: String::new(), bytes_max }
    }

    pub(crate) fn finish(self) -> String {
        self.text
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    pub(crate) fn raw(&mut self, text: &str) -> Result<()> {
        if self.text.len() + text.len() > self.bytes_max {
            bail!("its text would be longer than {} bytes", self.bytes_max);
        }
        self.text.push_str(text);
        Ok(())
    }

    pub(crate) fn value(&mut self, value: impl Display) -> Result<()> {
        self.raw(&value.to_string())
    }

    pub(crate) fn string(&mut self, text: &str) -> Result<()> {
        self.raw(&quote(text))
    }

    pub(crate) fn base64(&mut self, bytes: &[u8]) -> Result<()> {
        self.string(&STANDARD.encode(bytes))
    }

    /// Writes a number, or a string for the values that JSON lacks.
    pub(crate) fn float(&mut self, value: impl Debug) -> Result<()> {
        match format!("{value:?}").as_str() {
            "NaN" => self.string("NaN"),
            "inf" => self.string("Infinity"),
            "-inf" => self.string("-Infinity"),
            number => self.raw(number),
        }
    }

    /// Begins an element of a JSON array.
    pub(crate) fn element(&mut self) -> Result<()> {
        if self.text.ends_with(['[', '{']) { Ok(()) } else { self.raw(",") }
    }

    /// Begins a member of a JSON object.
    pub(crate) fn key(&mut self, key: &str) -> Result<()> {
        self.element()?;
        self.string(key)?;
        self.raw(":")
    }
}
