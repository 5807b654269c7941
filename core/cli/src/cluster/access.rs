//! Builds the client's connection settings from a command's flags and variables, and connects.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use chronik_core_config::cli::{COMMAND_CONFIG_VARIABLE, ClientArgs};
use chronik_net_client::access::{ConnectionSettings, ErrorHints};
use chronik_net_client::brokers::Brokers;
use chronik_net_client::client::Client;

use super::checked_view::OUTDATED_MESSAGE;
use super::{Failure, print_warning};

/// Connects to a node whose metadata is current, and prints a warning if there is none. Internal.
///
/// # Errors
/// If the properties file is invalid, no node is reachable, or the client is rejected.
#[doc(hidden)]
pub fn connect(args: &ClientArgs) -> Result<Brokers, Failure> {
    let client = connect_with(&from_args(args)?)?;
    let mut brokers = Brokers::new(client.access().clone());
    brokers.client = client;
    Ok(brokers)
}

/// Like [`connect`], with settings that have been read.
pub(crate) fn connect_with(access: &ConnectionSettings) -> Result<Client, Failure> {
    let mut client = Client::new(access);
    if !client.prefer_current_node()? {
        print_warning(OUTDATED_MESSAGE);
    }
    Ok(client)
}

/// Returns the connection settings of a command.
///
/// # Errors
/// If the properties file cannot be read or is invalid.
pub fn from_args(args: &ClientArgs) -> Result<ConnectionSettings, Failure> {
    let file_from_env = std::env::var_os(COMMAND_CONFIG_VARIABLE);
    read(args, file_from_env.filter(|file| !file.is_empty()))
}

fn read(args: &ClientArgs, file_from_env: Option<OsString>) -> Result<ConnectionSettings, Failure> {
    let file = args.command_config.clone().or(file_from_env.map(PathBuf::from));
    let mut access = ConnectionSettings::from_file(args.bootstrap.as_deref(), file)?;
    let flags = flags(args);
    access.hints = ErrorHints {
        settings: "in the --command-config file",
        create_topic: Arc::new(move |topic| {
            format!("create it with: chronik-server topic create {topic}{flags}")
        }),
    };
    Ok(access)
}

/// Returns the connection flags that this command was given, each preceded by a space, for use in a
/// suggested command line.
pub(crate) fn flags(args: &ClientArgs) -> String {
    let bootstrap = args.bootstrap.iter().map(|bootstrap| format!(" --bootstrap {bootstrap}"));
    let file = args.command_config.iter().map(|file| format!(" --command-config {}", file.display()));
    bootstrap.chain(file).collect()
}

#[doc(hidden)]
pub use crate::former::cluster_access::*;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use chronik_net_client::access::DEFAULT_BOOTSTRAP;

    use super::*;

    fn args(bootstrap: Option<&str>, file: Option<&Path>) -> ClientArgs {
        ClientArgs {
            bootstrap: bootstrap.map(str::to_owned),
            command_config: file.map(Path::to_owned),
            json: false,
        }
    }

    fn rejection(outcome: Result<ConnectionSettings, Failure>) -> String {
        outcome.err().map(|failure| failure.to_string()).unwrap_or_default()
    }

    #[test]
    fn bootstrap_precedence_is_flag_then_file_then_default() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("admin.properties");
        std::fs::write(&path, "bootstrap.servers = a:1,b:2\nclient.id=x\n").unwrap();
        let bootstrap =
            |access: Result<ConnectionSettings, Failure>| access.ok().map(|access| access.bootstrap);
        assert_eq!(bootstrap(read(&args(None, None), None)).as_deref(), Some(DEFAULT_BOOTSTRAP));
        assert_eq!(bootstrap(read(&args(None, Some(&path)), None)).as_deref(), Some("a:1,b:2"));
        assert_eq!(bootstrap(read(&args(Some("c:3"), Some(&path)), None)).as_deref(), Some("c:3"));
        let file_from_env = Some(path.clone().into_os_string());
        assert_eq!(bootstrap(read(&args(None, None), file_from_env)).as_deref(), Some("a:1,b:2"));
        assert_eq!(
            flags(&args(Some("c:3"), Some(&path))),
            format!(" --bootstrap c:3 --command-config {}", path.display())
        );
        assert_eq!(flags(&args(None, None)), "");
        assert!(
            !ConnectionSettings::plaintext("localhost:1, [::1]:2").is_remote_plaintext()
                && ConnectionSettings::plaintext("localhost:1,a:1").is_remote_plaintext()
        );
    }

    #[test]
    fn properties_errors_name_the_file_and_line() {
        let missing = rejection(read(&args(None, Some(Path::new("/nowhere/a.properties"))), None));
        assert!(
            missing.starts_with("cannot read the client properties file /nowhere/a.properties: "),
            "{missing}"
        );
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.properties");
        let error_for = |text: &str| {
            std::fs::write(&path, text).unwrap();
            rejection(read(&args(None, Some(&path)), None))
                .replace(&format!("{}/", directory.path().display()), "")
        };
        let unknown = error_for("security.protocol=SSL\nssl.truststore.locaton=ca.pem\n");
        assert!(
            unknown.starts_with("a.properties: line 2: ssl.truststore.locaton is not known"),
            "{unknown}"
        );
        let empty_error = error_for("security.protocol=SSL\n");
        assert!(
            empty_error.starts_with("a.properties: ssl.truststore.location: is not set"),
            "{empty_error}"
        );
        let no_pem = error_for("security.protocol=SSL\nssl.truststore.location=/nowhere/ca.pem\n");
        assert!(no_pem.contains("/nowhere/ca.pem: cannot be read"), "{no_pem}");
    }

    #[test]
    fn latin1_and_utf8_properties_are_equivalent() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("client.properties");
        let login = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            read(&args(None, Some(&path)), None).ok().unwrap().security().login.clone()
        };
        let text = "# für alle\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n\
                    sasl.username=zoe\nsasl.password=grün\n";
        let latin1: Vec<u8> = text.chars().map(|c| u8::try_from(c).unwrap()).collect();
        assert!(login(&latin1).is_some());
        assert_eq!(login(&latin1), login(text.as_bytes()));
    }
}
