//! The provider's variables, from the environment or from the file that `store.credentials` names. Read at startup.
//!
//! Invariant: the values of a file come from one profile only.

use std::collections::BTreeMap;

use chronik_text::file::{self, Latin1};

use crate::Credentials;

/// The variables that locate an S3 bucket, each in the order of precedence.
pub(crate) const REGION_VARIABLES: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];
pub(crate) const ENDPOINT_VARIABLES: [&str; 2] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];
pub(crate) const VIRTUAL_HOSTED_VARIABLE: &str = "AWS_VIRTUAL_HOSTED_STYLE_REQUEST";

/// The variables that are passed to the S3 client as they are. None of them selects a source of credentials.
pub(crate) const S3_OPTIONS: [&str; 8] = [
    "AWS_SERVER_SIDE_ENCRYPTION",
    "AWS_SSE_KMS_KEY_ID",
    "AWS_SSE_BUCKET_KEY_ENABLED",
    "AWS_SSE_CUSTOMER_KEY_BASE64",
    "AWS_CHECKSUM_ALGORITHM",
    "AWS_DISABLE_BULK_DELETE",
    "AWS_REQUEST_PAYER",
    "AWS_UNSIGNED_PAYLOAD",
];

/// The provider's variables, by name.
pub(crate) struct ProviderVariables(BTreeMap<String, String>);

impl ProviderVariables {
    pub(crate) fn read(credentials: &Credentials) -> Result<Self, String> {
        let Credentials::File(path) = credentials else {
            let all = std::env::vars_os();
            return Ok(Self(
                all.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
                    .collect(),
            ));
        };
        // The path is not shown if it cannot be read, because it may be a key that was put here by mistake.
        let text = file::read(path, Latin1::InComments).map_err(|error| {
            format!("store.credentials is neither environment nor instance, nor a readable file: {error}")
        })?;
        let profile = std::env::var("AWS_PROFILE").ok().filter(|name| !name.is_empty());
        let mut keys = Self::parse(
            &profile_of(&text, profile.as_deref())
                .map_err(|reason| format!("store.credentials {}: {reason}", path.display()))?,
        );
        // Settings may be in the environment although the keys are in a file.
        for names in [&REGION_VARIABLES[..], &ENDPOINT_VARIABLES, &[VIRTUAL_HOSTED_VARIABLE]]
            .into_iter()
            .chain(S3_OPTIONS.chunks(1))
        {
            let file_value = names
                .iter()
                .find_map(|name| keys.get(name).or(keys.get(name.trim_start_matches("AWS_"))))
                .map(str::to_owned);
            let value =
                file_value.or_else(|| names.iter().flat_map(std::env::var).find(|value| !value.is_empty()));
            keys.0.extend(value.map(|value| (names[0].to_owned(), value)));
        }
        Ok(keys)
    }

    /// Parses lines of `NAME=value`, as in an environment file or a profile of AWS's credentials file. The
    /// first value of a name counts, without a comment that follows it.
    pub(crate) fn parse(text: &str) -> Self {
        let pairs = text.lines().filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
        let clean = |(name, value): (&str, &str)| {
            let value = [" #", " ;"].iter().fold(value, |rest, mark| rest.split(mark).next().unwrap_or(rest));
            (name.trim().to_ascii_uppercase(), value.trim().trim_matches(['"', '\'']).to_owned())
        };
        Self(pairs.rev().map(clean).collect())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(crate) fn require(&self, name: &str) -> Result<&str, String> {
        let value = self
            .get(name)
            .ok_or_else(|| format!("{name} is not set in the place that store.credentials names"))?;
        // The value goes into an HTTP header, and the library panics on other characters.
        let is_text = value.bytes().all(|byte| (b' '..=b'~').contains(&byte));
        is_text.then_some(value).ok_or_else(|| format!("{name} contains a control character or is not ASCII"))
    }

    /// Returns the value of the first of these variables that is set.
    pub(crate) fn first_present(&self, names: &[&str]) -> Result<Option<&str>, String> {
        names.iter().find(|name| self.get(name).is_some()).map(|name| self.require(name)).transpose()
    }

    /// Returns the values that must never appear in an error.
    pub(crate) fn secrets(&self) -> Vec<String> {
        let names = [
            "AWS_ACCESS_KEY_ID",
            "AWS_SECRET_ACCESS_KEY",
            "AWS_SESSION_TOKEN",
            "AWS_SSE_CUSTOMER_KEY_BASE64",
            "AZURE_STORAGE_ACCOUNT_KEY",
        ];
        names.into_iter().filter_map(|name| self.get(name)).map(str::to_owned).collect()
    }
}

/// Returns the lines of one profile: `requested_profile`, or else `default`, or else the only one. A file without profiles is
/// returned whole.
fn profile_of(text: &str, requested_profile: Option<&str>) -> Result<String, String> {
    let (mut profiles, mut current) = (BTreeMap::<&str, String>::new(), None);
    for line in text.lines() {
        let header = line.trim().strip_prefix('[').and_then(|rest| rest.split_once(']'));
        current = header.map(|(name, _)| name.trim().trim_start_matches("profile ").trim()).or(current);
        if let Some(name) = current {
            profiles.entry(name).or_default().extend([line, "\n"]);
        }
    }
    if profiles.is_empty() || (profiles.len() == 1 && requested_profile.is_none()) {
        return Ok(text.to_owned());
    }
    let name = requested_profile.unwrap_or("default");
    profiles.remove(name).ok_or_else(|| {
        format!(
            "it has no profile [{name}]; set AWS_PROFILE to one of: {}",
            Vec::from_iter(profiles.into_keys()).join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_never_come_from_two_profiles() {
        let text =
            "[admin]\nkey = a\n [default] # usual\r\nkey = d\n[profile temporary]\nkey = t\ntoken = x\n";
        for (requested_profile, expected) in
            [(None, [Some("d"), None]), (Some("temporary"), [Some("t"), Some("x")])]
        {
            let keys = ProviderVariables::parse(&profile_of(text, requested_profile).unwrap());
            assert_eq!([keys.get("KEY"), keys.get("TOKEN")], expected);
        }
        assert!(profile_of(text, Some("other")).unwrap_err().ends_with("admin, default, temporary"));
        assert!(profile_of("[a]\nkey=1\n[b]\nkey=2", None).unwrap_err().contains("no profile [default]"));
        assert!(profile_of("[only]\nkey=1", None).unwrap().contains("key=1"));
    }
}
