//! The broker under test: chronik, or Apache Kafka when `CHRONIK_TEST_SUBJECT=kafka`. Running a client suite
//! against Kafka validates the suite, since any failure there is a bug in the suite.

use crate::broker::{Broker, Options};
use crate::reference::ReferenceKafka;

/// The broker that a client suite runs against.
#[derive(Debug)]
pub enum BrokerUnderTest {
    /// chronik-server.
    Chronik(Box<Broker>),
    /// Apache Kafka.
    Kafka(Box<ReferenceKafka>),
}

impl BrokerUnderTest {
    /// Starts the broker under test, with default settings except for short group intervals.
    #[must_use]
    pub fn start(name: &str) -> Self {
        let options = Options::default().with_short_group_intervals();
        if std::env::var("CHRONIK_TEST_SUBJECT").is_ok_and(|subject| subject == "kafka") {
            let configs: Vec<(&str, &str)> =
                options.kafka.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
            return BrokerUnderTest::Kafka(Box::new(ReferenceKafka::start(&configs)));
        }
        BrokerUnderTest::Chronik(Box::new(Broker::start_with(name, options)))
    }

    /// Returns the broker's address.
    #[must_use]
    pub fn address(&self) -> String {
        match self {
            BrokerUnderTest::Chronik(broker) => broker.address(),
            BrokerUnderTest::Kafka(kafka) => kafka.address(),
        }
    }

    /// Returns the broker's process.
    pub fn process(&mut self) -> &mut crate::process::Process {
        match self {
            BrokerUnderTest::Chronik(broker) => broker.process(),
            BrokerUnderTest::Kafka(kafka) => kafka.process(),
        }
    }
}
