//! The parameters of a request, from its query and its form, and the links that carry them. Pure.

use std::fmt::Display;
use std::str::FromStr;

use super::page_request::PageError;
use crate::http::Request;

/// Maximum number of parameters that are read from a request.
const PARAMETERS_MAX: usize = 64;

/// Decoded parameters. Those of the form come before those of the query.
#[derive(Clone, Debug, Default)]
pub(super) struct Params(Vec<(String, String)>);

impl Params {
    pub(super) fn from_request(request: &Request) -> Self {
        let query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
        Self(
            form_urlencoded::parse(request.body())
                .into_owned()
                .chain(query.into_owned())
                .take(PARAMETERS_MAX)
                .collect(),
        )
    }

    /// Returns a parameter, or an empty text if it is absent.
    pub(super) fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    /// Whether a checkbox is ticked, or a parameter has any other value.
    pub(super) fn has(&self, name: &str) -> bool {
        !self.get(name).is_empty()
    }

    /// Parses a whole number within a range. An empty parameter gives `None`.
    pub(super) fn number<N>(&self, name: &str, min: N, max: N) -> Result<Option<N>, PageError>
    where
        N: FromStr + PartialOrd + Display,
    {
        match self.get(name).trim() {
            "" => Ok(None),
            text => match text.parse() {
                Ok(number) if min <= number && number <= max => Ok(Some(number)),
                _ => {
                    Err(PageError::new(400, format!("'{name}' must be a whole number from {min} to {max}.")))
                }
            },
        }
    }

    /// Parses a text field with one `name=value` per line.
    pub(super) fn pairs(&self, name: &str) -> Result<Vec<(&str, &str)>, PageError> {
        let lines = (1..).zip(self.get(name).lines()).filter(|(_, line)| !line.trim().is_empty());
        lines
            .map(|(number, line)| match line.split_once('=') {
                Some((key, value)) if !key.trim().is_empty() => Ok((key.trim(), value)),
                _ => Err(PageError::new(
                    400,
                    format!("Line {number} of '{name}' must have the form name=value."),
                )),
            })
            .collect()
    }

    /// Returns a link to the current page with these parameters, and with the current values of those in `preserved_params`.
    pub(super) fn link(&self, preserved_params: &[&str], extra_params: &[(&str, &str)]) -> String {
        let preserved_params = preserved_params
            .iter()
            .map(|name| (*name, self.get(name)))
            .filter(|(_, value)| !value.is_empty());
        link("", &preserved_params.chain(extra_params.iter().copied()).collect::<Vec<_>>())
    }
}

/// Returns a link with a query.
pub(super) fn link(path: &str, parameters: &[(&str, &str)]) -> String {
    format!("{path}?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish())
}

/// Returns the link to a tab of a topic, such as `/configs`. Topic names need no escaping.
pub(super) fn topic_link(topic: &str, tab: &str) -> String {
    format!("/topics/{topic}{tab}")
}

/// Returns the link to a group's page.
pub(super) fn group_link(group: &str) -> String {
    link("/group", &[("id", group)])
}

/// Returns the link to a version of a subject.
pub(super) fn subject_link(subject: &str, version: i32) -> String {
    link("/subject", &[("name", subject), ("version", &version.to_string())])
}
