//! `ping`: checks that the node on this machine accepts Kafka connections, for the health check of a container. It
//! needs no credentials, and finds the node's ports however they were configured.

use std::net::{SocketAddr, TcpStream};
use std::process::ExitCode;
use std::time::Duration;

use chronik_net_client::local_admin::local_listeners;
use serde_json::Value;

use crate::cluster::{Failure, Outcome, print_outcome, waiting};

const TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the command.
pub fn run() -> ExitCode {
    print_outcome(
        false,
        check()
            .map(|kafka| {
                Outcome::success(format!("the node accepts Kafka connections on {kafka}\n"), Value::Null)
            })
            .map_err(Failure::Refused),
    )
}

fn check() -> Result<SocketAddr, String> {
    let port_from_env = |name| std::env::var(name).ok()?.rsplit(':').next()?.parse::<u16>().ok();
    let listeners = local_listeners();
    // Containers on the host's network see each other's nodes. A flag may have overridden the variable.
    let sole_node = listeners.first().filter(|(_, first)| listeners.iter().all(|(_, admin)| admin == first));
    let own_addresses = listeners
        .iter()
        .find(|(_, admin)| Some(admin.port()) == port_from_env("CHRONIK_ADMIN"))
        .or(sole_node);
    // A node without an admin endpoint does not publish its ports.
    let kafka = own_addresses.map_or_else(
        || ([127, 0, 0, 1], port_from_env("CHRONIK_KAFKA").unwrap_or(9092)).into(),
        |(kafka, _)| *kafka,
    );
    TcpStream::connect_timeout(&kafka, TIMEOUT).map_err(|error| {
        format!("no node accepts Kafka connections on {kafka} ({error}); the server log says why")
    })?;
    own_addresses.and_then(|(_, admin)| waiting::liveness_failure(*admin)).map_or(Ok(kafka), Err)
}
