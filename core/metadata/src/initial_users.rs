//! Parses the initial users of a new cluster from the file given by `[users] first`.
//!
//! Each line has the syntax of `kafka-storage format --add-scram`, with either a plain or a salted password:
//! ```text
//! SCRAM-SHA-512=[name=admin,password=secret]
//! SCRAM-SHA-512=[name=admin,salt="c2FsdA==",saltedpassword="aGFzaA==",iterations=8192]
//! ```
//! Empty lines and lines that begin with `#` are ignored. Pure.
//!
//! Invariant: error messages never include a part of a line that may be secret.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chronik_security::sasl::credential::ITERATIONS;
use chronik_security::sasl::{Credential, Mechanism, random_text, salted_password};

use super::security::{CredentialChange, UserKey};

/// The valid field names, for error messages.
const FIELDS: &str = "name, password, salt, saltedpassword, iterations";

/// Parses the file. A user may have one line per mechanism.
///
/// # Errors
/// The line number and the problem of the first invalid line.
pub fn parse(text: &str) -> Result<Vec<CredentialChange>, String> {
    let mut changes: Vec<CredentialChange> = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let with_line_number = |problem: String| format!("line {}: {problem}", index + 1);
        let change = parse_user_line(line).map_err(with_line_number)?;
        if changes.iter().any(|other| other.key == change.key) {
            let UserKey { user, mechanism } = &change.key;
            return Err(with_line_number(format!("user {user} already has a password for {mechanism}")));
        }
        changes.push(change);
    }
    Ok(changes)
}

fn parse_user_line(line: &str) -> Result<CredentialChange, String> {
    let format_error = || "is not of the form SCRAM-SHA-512=[name=NAME,password=PASSWORD]".to_owned();
    let (mechanism, rest) = line.split_once('=').ok_or_else(format_error)?;
    let fields = rest.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).ok_or_else(format_error)?;
    let mechanism = Mechanism::from_name(mechanism)
        .filter(|mechanism| mechanism.code().is_some())
        .ok_or("begins with neither SCRAM-SHA-256 nor SCRAM-SHA-512")?;
    let fields = Fields::read(fields)?;

    let name = fields.name.filter(|name| !name.is_empty()).ok_or("has no name=NAME")?;
    let iterations = match fields.iterations {
        None => *ITERATIONS.start(),
        Some(text) => text.parse().map_err(|_| "iterations is not a number")?,
    };
    let salt = fields.salt.map(|salt| decode("salt", salt)).transpose()?;
    let (salt, salted) = match (fields.password, fields.salted_password) {
        (Some(""), _) => return Err("the password is empty".to_owned()),
        (Some(password), None) => {
            // Check the iteration count before hashing, because a count such as a billion would take very
            // long to hash.
            if !ITERATIONS.contains(&iterations) {
                return Err(iterations_range_error());
            }
            let salt = salt.unwrap_or_else(|| random_text().into_bytes());
            let salted = salted_password(mechanism, password.as_bytes(), &salt, iterations);
            (salt, salted)
        }
        (None, Some(salted)) => {
            let salt = salt.ok_or("saltedpassword needs the salt that it was computed with")?;
            (salt, decode("saltedpassword", salted)?)
        }
        (Some(_), Some(_)) => return Err("has both password and saltedpassword: leave one out".to_owned()),
        (None, None) => return Err("has neither password nor saltedpassword".to_owned()),
    };
    if !ITERATIONS.contains(&iterations) {
        return Err(iterations_range_error());
    }
    let credential = Credential::from_salted_password(mechanism, salt, iterations, &salted)
        .map(Credential::with_decoy_secret)
        .map_err(|error| error.to_string())?;
    let key = UserKey { user: name.to_owned(), mechanism };
    Ok(CredentialChange { key, credential: Some(credential) })
}

/// The fields inside the brackets. Does not implement `Debug`, because it contains the password.
#[derive(Default)]
struct Fields<'a> {
    name: Option<&'a str>,
    password: Option<&'a str>,
    salt: Option<&'a str>,
    salted_password: Option<&'a str>,
    iterations: Option<&'a str>,
}

impl<'a> Fields<'a> {
    /// Parses the fields as Kafka does. Fields are separated by commas, so a password cannot contain a comma.
    /// Quotes around a value are removed.
    fn read(text: &'a str) -> Result<Self, String> {
        let mut fields = Self::default();
        for field in text.split(',') {
            // A password that contains a comma causes this error, so the message must not include the field.
            let unknown = || {
                format!(
                    "has a field other than {FIELDS}; a password with a comma must be given as \
                     saltedpassword"
                )
            };
            let (key, value) = field.split_once('=').ok_or_else(unknown)?;
            let field_value = match key {
                "name" => &mut fields.name,
                "password" => &mut fields.password,
                "salt" => &mut fields.salt,
                "saltedpassword" => &mut fields.salted_password,
                "iterations" => &mut fields.iterations,
                _ => return Err(unknown()),
            };
            let unquoted = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
            if field_value.replace(unquoted.unwrap_or(value)).is_some() {
                return Err(format!("has {key} twice"));
            }
        }
        Ok(fields)
    }
}

fn decode(field: &str, text: &str) -> Result<Vec<u8>, String> {
    // Drop the underlying error, which would quote part of the secret.
    STANDARD.decode(text).map_err(|_| format!("{field} is not valid base64"))
}

fn iterations_range_error() -> String {
    format!("iterations must be from {} to {}", ITERATIONS.start(), ITERATIONS.end())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHA_512: Mechanism = Mechanism::ScramSha512;

    fn parse_error(text: &str) -> String {
        match parse(text) {
            Ok(changes) => panic!("{text} was accepted: {changes:?}"),
            Err(error) => error,
        }
    }

    #[test]
    fn plain_and_salted_passwords_both_authenticate() {
        let salt = STANDARD.encode("some salt");
        let salted = STANDARD.encode(salted_password(SHA_512, b"pencil", b"some salt", 8192));
        let text = format!(
            "# the first administrator\n\n\
             SCRAM-SHA-512=[name=admin,salt=\"{salt}\",saltedpassword=\"{salted}\",iterations=8192]\r\n\
             SCRAM-SHA-256=[name=\"admin\",password=\"pen=cil\"]\n\
             SCRAM-SHA-512=[password=pencil,name=alice,salt={salt},iterations=4096]"
        );
        let changes = parse(&text).unwrap();
        let expected =
            [("admin", SHA_512, 8192, "pencil"), ("admin", Mechanism::ScramSha256, 4096, "pen=cil")];
        let expected = expected.into_iter().chain([("alice", SHA_512, 4096, "pencil")]);
        assert_eq!(changes.len(), 3);
        for (change, (user, mechanism, iterations, password)) in changes.iter().zip(expected) {
            assert_eq!(change.key, UserKey { user: user.to_owned(), mechanism });
            let credential = change.credential.as_ref().unwrap();
            assert_eq!(credential.iterations, iterations);
            assert!(credential.verify_password(mechanism, password.as_bytes()), "{user}");
        }
        assert_eq!(parse(" \n# nobody\n"), Ok(Vec::new()));
    }

    #[test]
    fn errors_name_the_problem_without_the_secret() {
        for (line, problem) in [
            ("admin:secret", "of the form SCRAM-SHA-512=["),
            ("SCRAM-SHA-512=name=admin,password=secret", "of the form SCRAM-SHA-512=["),
            ("PLAIN=[name=admin,password=secret]", "neither SCRAM-SHA-256"),
            ("SCRAM-SHA-512=[password=secret]", "no name"),
            ("SCRAM-SHA-512=[name=,password=secret]", "no name"),
            ("SCRAM-SHA-512=[name=admin]", "neither password"),
            ("SCRAM-SHA-512=[name=admin,password=]", "the password is empty"),
            ("SCRAM-SHA-512=[name=admin,password=a,secret]", "with a comma"),
            ("SCRAM-SHA-512=[name=admin,password=a,secret=b]", "with a comma"),
            ("SCRAM-SHA-512=[name=admin,password=a,password=secret]", "password twice"),
            ("SCRAM-SHA-512=[name=admin,password=a,saltedpassword=secret]", "leave one out"),
            ("SCRAM-SHA-512=[name=admin,saltedpassword=secret]", "needs the salt"),
            ("SCRAM-SHA-512=[name=admin,salt=~secret,saltedpassword=YQ==]", "salt is not valid base64"),
            (
                "SCRAM-SHA-512=[name=admin,salt=YQ==,saltedpassword=~secret]",
                "saltedpassword is not valid base64",
            ),
            ("SCRAM-SHA-512=[name=admin,salt=YQ==,saltedpassword=YQ==]", "wrong length"),
            ("SCRAM-SHA-512=[name=admin,password=secret,iterations=many]", "not a number"),
            ("SCRAM-SHA-512=[name=admin,password=secret,iterations=4294967295]", "from 4096 to 16384"),
            ("SCRAM-SHA-512=[name=admin,salt=YQ==,saltedpassword=YQ==,iterations=1]", "from 4096 to 16384"),
        ] {
            let error = parse_error(&format!("\n{line}"));
            assert!(error.starts_with("line 2: ") && error.contains(problem), "{line}: {error}");
            assert!(!error.contains("secret"), "{error}");
        }
        let twice = "SCRAM-SHA-512=[name=a,password=b]\nSCRAM-SHA-512=[name=a,password=c]";
        assert_eq!(parse_error(twice), "line 2: user a already has a password for SCRAM-SHA-512");
    }
}
