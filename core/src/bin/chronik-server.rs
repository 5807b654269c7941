//! The broker binary: parses the command line, sets up logging, and prints each fatal error as one line.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use chronik_core::cli::{Cli, Command, Invocation};
use chronik_core::commands::{cluster, config, store};
use chronik_core::config::cli::{CONFIG_VARIABLE, LogCommand, RepairArgs, StartArgs};
use chronik_core::config::server::{self, LogFormat, ServerConfig};
use chronik_core::node;
use chronik_core::node::start::StartError;
use chronik_core::node::{dump, repair};
use chronik_core_cli::security::args::SecurityCommand;
use chronik_core_cli::{consume, group, produce, security, topic};
use chronik_net::rt::{panics, signal};
use chronik_net_client::client::Deadline;
use chronik_text::file::{self, Latin1};
use chronik_text::path::expand_home;
use chronik_text::terminal::printable_lines;
use chronik_wal::identity::identity_path;
use chronik_wal::records::Detail;
use tracing_subscriber::EnvFilter;

const ADDRESS_FILE_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    panics::abort_on_panic();
    // A file size limit then causes an error that names the file, instead of ending the process silently.
    // SAFETY: ignoring a signal installs no handler.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
    let cli = match Invocation::parse(std::env::args_os()).unwrap_or_else(|error| error.exit()) {
        Invocation::Exported(cli) => *cli,
        Invocation::StartWithAddressFile(mut args, path) => match read_address_file(&path) {
            Ok(address) => {
                args.advertise = Some(address);
                Cli { command: Some(Command::Start(args)) }
            }
            Err(message) => return fail(&message),
        },
        Invocation::CheckSettings(args) => {
            return check_settings(&args).map_or_else(|message| fail(&message), |()| ExitCode::SUCCESS);
        }
        Invocation::WaitForHealth(args) => return chronik_core_cli::cluster::wait_for_health(&args),
        Invocation::RecoverQuorum(args, as_json) => return cluster::recover_quorum::run(&args, as_json),
        Invocation::RecoverPartitions(parsed) => {
            let (args, client, timeout_secs) = *parsed;
            return chronik_core_cli::cluster::recover_partitions::run(&args, &client, timeout_secs);
        }
    };
    let outcome = match cli.command.unwrap_or_else(|| Command::Start(Box::default())) {
        Command::Start(args) => start(&args),
        Command::Cluster(args) => return cluster::run(&args),
        Command::Store(args) => return store::run(&args),
        Command::Mirror(args) => return chronik_core_mirror::command::run(&args),
        Command::Config(command) => return config::run(&command),
        Command::Topic(args) => return topic::run(&args),
        Command::Produce(args) => return produce::run(&args),
        Command::Consume(args) => return consume::run(&args),
        Command::Schema(args) => return chronik_core_cli::schema::run(&args),
        Command::Group(args) => return group::run(&args),
        Command::Security(SecurityCommand::Init(args)) => return security::init(&args),
        Command::User(args) => return security::user(&args),
        Command::Acl(args) => return security::acl(&args),
        Command::Log(LogCommand::Dump { path, records }) => {
            let detail = if records { Detail::Records } else { Detail::Batches };
            dump::to_stdout(&path, detail)
        }
        Command::Log(LogCommand::Repair(args)) => return repair_log(&args),
        Command::Ping => return chronik_core_cli::ping::run(),
        Command::Version => {
            write!(std::io::stdout(), "{}", node::version::text()).map_err(|error| error.to_string())
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => fail(&message),
    }
}

fn fail(message: &str) -> ExitCode {
    // With standard error closed, the message cannot be shown.
    let _ = writeln!(std::io::stderr(), "chronik-server: {}", printable_lines(message));
    ExitCode::FAILURE
}

/// Runs `log repair`. Succeeds if no corruption remains.
fn repair_log(args: &RepairArgs) -> ExitCode {
    let report = match repair::run(args) {
        Ok(report) => report,
        Err(error) => return fail(&error.to_string()),
    };
    match write!(std::io::stdout(), "{report}") {
        Ok(()) if report.is_valid() => ExitCode::SUCCESS,
        Ok(()) => ExitCode::FAILURE,
        Err(error) => fail(&error.to_string()),
    }
}

fn start(args: &StartArgs) -> Result<(), String> {
    stop_on_signals()?;
    let config = configuration(args)?;
    log_to_stderr(&config)?;
    node::run(&config).map_err(|error| error.to_string())
}

fn check_settings(args: &StartArgs) -> Result<(), String> {
    let config = configuration(args)?;
    log_to_stderr(&config)?;
    node::settings::check(&config).map_err(|error| error.to_string())?;
    writeln!(std::io::stdout(), "the settings of node {} are valid", config.node_id)
        .map_err(|error| error.to_string())
}

fn stop_on_signals() -> Result<(), String> {
    signal::exit_until_listening().map_err(|error| StartError::Signals(error).to_string())
}

/// Waits for the file of `--advertise-file`, and returns the address in it.
fn read_address_file(path: &Path) -> Result<String, String> {
    stop_on_signals()?;
    let deadline = Deadline::after(ADDRESS_FILE_TIMEOUT);
    if !path.exists() {
        _ = writeln!(
            std::io::stderr(),
            "chronik-server: waiting for HOST:PORT in --advertise-file {}",
            path.display()
        );
    }
    loop {
        let reason = match file::read(path, Latin1::InComments) {
            Ok(text) if !text.trim().is_empty() => return Ok(text.trim().to_owned()),
            Ok(_) => "it is empty".to_owned(),
            Err(error) => error.to_string(),
        };
        if !deadline.wait_for_next_poll() {
            return Err(format!(
                "cannot read --advertise-file {}: {reason}; write HOST:PORT into it within a minute of the start",
                path.display()
            ));
        }
    }
}

fn configuration(args: &StartArgs) -> Result<ServerConfig, String> {
    let variables = variables()?;
    let path =
        args.config.clone().or_else(|| variables.get(CONFIG_VARIABLE).map(Into::into)).map(expand_home);
    let text = match &path {
        Some(path) => Some(
            file::read(path, Latin1::InComments)
                .map_err(|error| format!("cannot read the node file {}: {error}", path.display()))?,
        ),
        None => None,
    };
    let name = path.as_ref().map(|path| path.display().to_string());
    let file = name.as_deref().zip(text.as_deref());
    let lines = |errors: Vec<_>| {
        errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\nchronik-server: ")
    };
    let config = server::resolve_all(file, &variables, args).map_err(lines)?;
    check_image_hides_no_data_dir(&config, file, variables, args)?;
    Ok(config)
}

/// The image sets its data directory in a variable, which overrides the node file. A new node would ignore the volume that the file
/// names, and lose its records with the container.
fn check_image_hides_no_data_dir(
    config: &ServerConfig,
    file: Option<(&str, &str)>,
    mut variables: BTreeMap<String, String>,
    args: &StartArgs,
) -> Result<(), String> {
    const VARIABLE: &str = "CHRONIK_DATA_DIR";
    const IMAGE_DATA_DIR: &str = "/var/lib/chronik/data";
    if variables.remove(VARIABLE).as_deref() != Some(IMAGE_DATA_DIR)
        || identity_path(&config.data_dir).exists()
    {
        return Ok(());
    }
    let of_file = server::resolve(file, &variables, args).ok().map(|one| one.data_dir);
    let default = server::resolve(None, &BTreeMap::new(), &StartArgs::default()).ok().map(|one| one.data_dir);
    match of_file.filter(|own| *own != config.data_dir && Some(own) != default.as_ref()) {
        None => Ok(()),
        Some(own) => Err(format!(
            "the node file sets data_dir to {}, but {VARIABLE}={IMAGE_DATA_DIR}, the default of the container image, overrides \
             that: set the variable to the same directory, or remove data_dir from the file",
            own.display()
        )),
    }
}

/// Returns the environment variables. A value that is not UTF-8 is ignored, unless the name starts with
/// `CHRONIK_`.
fn variables() -> Result<BTreeMap<String, String>, String> {
    let mut variables = BTreeMap::new();
    for (name, value) in std::env::vars_os() {
        let Ok(name) = name.into_string() else { continue };
        match value.into_string() {
            Ok(value) => variables.insert(name, value),
            Err(_) if name.starts_with("CHRONIK_") => {
                return Err(format!("{name}: the value is not valid UTF-8"));
            }
            Err(_) => None,
        };
    }
    Ok(variables)
}

fn log_to_stderr(config: &ServerConfig) -> Result<(), String> {
    let filter = EnvFilter::try_new(server::log_filter(&config.log)).map_err(|error| {
        format!("--log (or CHRONIK_LOG) '{}': {error}; try 'info' or 'info,chronik_core=debug'", config.log)
    })?;
    // Use colours only on a terminal (not in a file, pipe or journal), and never if NO_COLOR is set
    // (no-color.org).
    let wants_colour = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(wants_colour && std::io::stderr().is_terminal())
        .with_writer(std::io::stderr);
    match config.log_format {
        LogFormat::Text => builder.init(),
        LogFormat::Json => builder.json().init(),
    }
    Ok(())
}
