//! `user`: manages SCRAM users. Passwords are salted and hashed here, so the cluster never sees them.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::client::Client;
use chronik_net_client::error::error_text;
use chronik_net_codec::ApiKey;
use chronik_security::client::PemSource;
use chronik_security::sasl::{Mechanism, random_text, salted_password};
use chronik_text::terminal::printable;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::describe_user_scram_credentials_response::CredentialInfo;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
};
use kafka_protocol::protocol::StrBytes;
use serde_json::{Value, json};

use super::args::{PasswordArgs, UserArgs, UserCommand};
use super::properties::ClientProperties;
use super::{acl, files, password};
use crate::cluster::change::print_progress;
use crate::cluster::{Failure, Outcome, access, print_outcome, table};

/// SCRAM iteration count: twice that of Kafka's tools, and still fast enough for authentication.
pub(super) const ITERATIONS: u32 = 8192;

/// The message printed after `user passwd`.
const PASSWORD_CHANGED_MESSAGE: &str = "has a new password";

/// A user's SCRAM mechanisms, each with its iteration count.
type Mechanisms = BTreeMap<Mechanism, i32>;

/// Runs one command.
pub fn run(args: &UserArgs) -> ExitCode {
    print_outcome(args.client.json, execute(args))
}

pub(super) fn execute(args: &UserArgs) -> Result<Outcome, Failure> {
    let access = access::from_args(&args.client)?;
    let mut client = access::connect_with(&access)?;
    match &args.command {
        UserCommand::Add { name, mechanism, password } => {
            check_name(name)?;
            let existing_mechanisms = mechanisms_of(&mut client, name)?;
            if let Some(existing_mechanism) =
                mechanism.iter().find(|mechanism| existing_mechanisms.contains_key(mechanism))
            {
                let reason = format!(
                    "user '{name}' already has a password for {existing_mechanism}; change it with user passwd"
                );
                return Err(Failure::Refused(reason));
            }
            set_password(&mut client, &access, name, mechanism, password, "was created")
        }
        UserCommand::Passwd { name, mechanism, password } => {
            let existing_mechanisms = mechanisms_of(&mut client, name)?;
            let existing_mechanisms: Vec<Mechanism> = existing_mechanisms.into_keys().collect();
            match (existing_mechanisms.is_empty(), mechanism.is_empty()) {
                (true, _) => Err(unknown_user(name)),
                (false, true) => set_password(
                    &mut client,
                    &access,
                    name,
                    &existing_mechanisms,
                    password,
                    PASSWORD_CHANGED_MESSAGE,
                ),
                (false, false) => {
                    set_password(&mut client, &access, name, mechanism, password, PASSWORD_CHANGED_MESSAGE)
                }
            }
        }
        UserCommand::Delete { name, mechanism } => {
            delete(&mut client, name, mechanism, &access::flags(&args.client))
        }
        UserCommand::List => Ok(format_list(&describe(&mut client, None)?)),
    }
}

/// Rejects a name that the cluster would accept but that no client could authenticate with.
fn check_name(name: &str) -> Result<(), Failure> {
    let reject = |reason: &str| Err(Failure::Refused(format!("user '{name}' {reason}")));
    match name.strip_prefix("User:") {
        Some(unprefixed_name) => {
            reject(&format!("must be given as '{unprefixed_name}': the User: prefix is used only in ACLs"))
        }
        None if name.is_empty() => reject("has no name"),
        None if !name.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ') => {
            reject("cannot authenticate with SCRAM, which supports only ASCII names")
        }
        None => Ok(()),
    }
}

fn unknown_user(name: &str) -> Failure {
    Failure::Refused(format!("there is no user '{name}'; list the users with: chronik-server user list"))
}

fn mechanisms_of(client: &mut Client, name: &str) -> Result<Mechanisms, Failure> {
    Ok(describe(client, Some(name))?.remove(name).unwrap_or_default())
}

/// Describes all users, or only the given user if it exists.
fn describe(client: &mut Client, user_filter: Option<&str>) -> Result<BTreeMap<String, Mechanisms>, Failure> {
    let named = user_filter.map(|name| vec![UserName::default().with_name(to_str_bytes(name))]);
    let request = DescribeUserScramCredentialsRequest::default().with_users(named);
    let response: DescribeUserScramCredentialsResponse =
        client.send(ApiKey::DescribeUserScramCredentials, &request)?;
    let rejected = |code, message: &Option<StrBytes>| {
        Err(Failure::Refused(format!("cannot list users: {}", error_text(code, message.as_ref()))))
    };
    if response.error_code != 0 {
        return rejected(response.error_code, &response.error_message);
    }
    let mut users = BTreeMap::new();
    for row in response.results {
        match ResponseError::try_from_code(row.error_code) {
            None => {}
            Some(ResponseError::ResourceNotFound) => continue,
            Some(error) => return rejected(error.code(), &row.error_message),
        }
        let mechanism =
            |info: &CredentialInfo| Some((Mechanism::from_code(info.mechanism)?, info.iterations));
        users.insert(row.user.to_string(), row.credential_infos.iter().filter_map(mechanism).collect());
    }
    Ok(users)
}

fn credential(name: &str, mechanism: Mechanism, password: &str) -> ScramCredentialUpsertion {
    let salt = random_text().into_bytes();
    let salted = salted_password(mechanism, password.as_bytes(), &salt, ITERATIONS);
    ScramCredentialUpsertion::default()
        .with_name(to_str_bytes(name))
        .with_mechanism(mechanism.code().unwrap_or_default())
        .with_iterations(i32::try_from(ITERATIONS).unwrap_or(i32::MAX))
        .with_salt(salt.into())
        .with_salted_password(salted.into())
}

/// Creates a user with a SCRAM-SHA-512 password, for the console.
pub fn add_user(client: &mut Client, name: &str, password: &str) -> Result<(), Failure> {
    check_name(name)?;
    if password.is_empty() {
        return Err(Failure::Refused("the password is empty".to_owned()));
    }
    if !mechanisms_of(client, name)?.is_empty() {
        return Err(Failure::Refused(format!("user '{name}' already exists")));
    }
    let upsertions = vec![credential(name, Mechanism::ScramSha512, password)];
    alter(client, name, &AlterUserScramCredentialsRequest::default().with_upsertions(upsertions))
}

/// Deletes all passwords of a user, for the console.
pub fn delete_user(client: &mut Client, name: &str) -> Result<(), Failure> {
    let mechanisms: Vec<_> = mechanisms_of(client, name)?.into_keys().collect();
    if mechanisms.is_empty() { Err(unknown_user(name)) } else { delete_passwords(client, name, &mechanisms) }
}

fn set_password(
    client: &mut Client,
    access: &ConnectionSettings,
    name: &str,
    mechanisms: &[Mechanism],
    source: &PasswordArgs,
    success_message: &str,
) -> Result<Outcome, Failure> {
    let password = password::obtain(source, name).map_err(Failure::Refused)?;
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(
        mechanisms.iter().map(|mechanism| credential(name, *mechanism, &password)).collect(),
    );
    if access.is_remote_plaintext() {
        print_progress(&format!(
            "this connection has no TLS: anyone who intercepts it can authenticate as {name}"
        ));
    }
    // ORDER: write the file first, because it may be the only copy of a generated password.
    if let Some(path) = &source.write_config {
        write_config(path, access, name, mechanisms, &password).map_err(Failure::Refused)?;
    }
    if let Err(failure) = alter(client, name, &request) {
        // Remove the file: its credentials were not stored, and an existing file would make the next attempt
        // fail.
        let _ = source.write_config.as_ref().map(std::fs::remove_file);
        return Err(failure);
    }
    let names: Vec<&str> = mechanisms.iter().map(|mechanism| mechanism.name()).collect();
    let mut output = format!("user {} {success_message} ({})\n", printable(name), names.join(", "));
    let mut json = json!({ "user": name, "mechanisms": names });
    if let Some(path) = &source.write_config {
        output.push_str(&format!("connect with: --command-config {}\n", path.display()));
        json["config"] = json!(path);
    } else if source.generate {
        output.push_str(&format!("password: {password}\n"));
        json["password"] = json!(password);
    }
    Ok(Outcome::success(output, json))
}

/// Writes a client properties file with which the user connects to the listener that this command uses.
fn write_config(
    path: &Path,
    access: &ConnectionSettings,
    user: &str,
    mechanisms: &[Mechanism],
    password: &str,
) -> Result<(), String> {
    let security = access.security();
    if !security.protocol.has_sasl() {
        let reason = "this listener does not use SASL, so no client properties can be written for it";
        return Err(format!("{reason}: omit --write-config, or connect to another listener"));
    }
    let trusted = match &security.trusted {
        Some(PemSource::File(path)) => Some(files::read(path)?),
        Some(PemSource::Text(text)) => Some(text.clone()),
        None => None,
    };
    // The strongest mechanism sorts last.
    let mechanism = mechanisms.iter().max().copied().unwrap_or(Mechanism::ScramSha512);
    let client_properties = ClientProperties {
        bootstrap: &access.bootstrap,
        protocol: security.protocol,
        mechanism,
        user,
        password,
        trusted: trusted.as_deref(),
        verify_host: security.verify_host,
    };
    files::write(Path::new(""), &[(path.to_owned(), client_properties.to_string())])
}

fn alter(client: &mut Client, name: &str, request: &AlterUserScramCredentialsRequest) -> Result<(), Failure> {
    let response: AlterUserScramCredentialsResponse =
        client.send(ApiKey::AlterUserScramCredentials, request)?;
    match response.results.iter().find(|row| row.error_code != 0) {
        None => Ok(()),
        Some(row) => {
            let reason = error_text(row.error_code, row.error_message.as_ref());
            Err(Failure::Refused(format!("cannot alter user '{name}': {reason}")))
        }
    }
}

fn delete_passwords(client: &mut Client, name: &str, mechanisms: &[Mechanism]) -> Result<(), Failure> {
    let deletion = |mechanism: &Mechanism| {
        ScramCredentialDeletion::default()
            .with_name(to_str_bytes(name))
            .with_mechanism(mechanism.code().unwrap_or_default())
    };
    let request =
        AlterUserScramCredentialsRequest::default().with_deletions(mechanisms.iter().map(deletion).collect());
    alter(client, name, &request)
}

fn delete(
    client: &mut Client,
    name: &str,
    selected_mechanisms: &[Mechanism],
    flags: &str,
) -> Result<Outcome, Failure> {
    let existing_mechanisms = mechanisms_of(client, name)?;
    if existing_mechanisms.is_empty() {
        return Err(unknown_user(name));
    }
    if let Some(missing) =
        selected_mechanisms.iter().find(|mechanism| !existing_mechanisms.contains_key(mechanism))
    {
        return Err(Failure::Refused(format!("user '{name}' has no password for {missing}")));
    }
    let deleted_mechanisms: Vec<Mechanism> = if selected_mechanisms.is_empty() {
        existing_mechanisms.keys().copied().collect()
    } else {
        selected_mechanisms.to_vec()
    };
    delete_passwords(client, name, &deleted_mechanisms)?;
    let deletes_all_mechanisms = deleted_mechanisms.len() == existing_mechanisms.len();
    // A future user with the same name would inherit these ACLs.
    let remaining_acl_count =
        if deletes_all_mechanisms { acl::count_for_principal(client, &format!("User:{name}")) } else { 0 };
    if remaining_acl_count > 0 {
        print_progress(&format!(
            "{remaining_acl_count} ACL(s) for User:{name} remain; delete them with: chronik-server acl delete --principal \
             User:{name}{flags}"
        ));
    }
    let names: Vec<&str> = deleted_mechanisms.iter().map(|mechanism| mechanism.name()).collect();
    let output = match deletes_all_mechanisms {
        true => format!("user {} is deleted\n", printable(name)),
        false => format!("user {} has no password for {} any more\n", printable(name), names.join(", ")),
    };
    Ok(Outcome::success(output, json!({ "user": name, "deleted": names, "rules_left": remaining_acl_count })))
}

fn format_list(users: &BTreeMap<String, Mechanisms>) -> Outcome {
    if users.is_empty() {
        print_progress("there is no user with a password yet; create one with: chronik-server user add NAME");
        return Outcome::success(String::new(), json!({ "users": [] }));
    }
    let names = |mechanisms: &Mechanisms| {
        mechanisms.keys().map(|mechanism| mechanism.name()).collect::<Vec<_>>().join(", ")
    };
    let rows: Vec<Vec<String>> =
        users.iter().map(|(user, mechanisms)| vec![user.clone(), names(mechanisms)]).collect();
    let credential = |(mechanism, iterations): (&Mechanism, &i32)| json!({ "mechanism": mechanism.name(), "iterations": iterations });
    let json: Vec<Value> = users
        .iter()
        .map(|(user, mechanisms)| json!({ "user": user, "mechanisms": mechanisms.iter().map(credential).collect::<Vec<_>>() }))
        .collect();
    Outcome::success(table(&["USER", "MECHANISMS"], &rows), json!({ "users": json }))
}

fn to_str_bytes(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}
