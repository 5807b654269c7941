//! An address as advertised to clients and other nodes. Stored in the metadata log as JSON.

use serde::{Deserialize, Serialize};

/// The address at which clients of one listener reach a broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// Host name or address, as advertised.
    pub host: String,
    /// Port, as advertised.
    pub port: u16,
}
