//! Generates the messages of one client in order: values, keys and sequence numbers. Independent of the
//! client library.

use crate::cli::Options;
use crate::payload::{Keys, Payloads};
use crate::run::Run;

/// Message generator of one client.
pub struct MessageGenerator {
    payloads: Payloads,
    keys: Keys,
    next_sequence: u64,
}

/// One message. Its bytes are borrowed from the generator.
pub struct Message<'a> {
    /// Sequence number within the client, starting at 0.
    pub sequence: u64,
    /// The key, if the run uses keys.
    pub key: Option<&'a [u8]>,
    /// The value, which starts with a header if it is large enough.
    pub value: &'a [u8],
}

impl MessageGenerator {
    /// Creates the generator for client `client`. All random data is generated here, in advance.
    pub fn new(options: &Options, run: &Run, client: u32) -> Self {
        Self {
            payloads: Payloads::new(options.payload_pattern, options.message_size, run.id, client),
            keys: Keys::new(options.key_pattern, run.id, client),
            next_sequence: 0,
        }
    }

    /// Returns the next message, with the intended time `intended_wall_ns`. The sequence number does not
    /// advance until `advance` is called.
    pub fn peek(&mut self, intended_wall_ns: u64) -> Message<'_> {
        let sequence = self.next_sequence;
        Message {
            sequence,
            key: self.keys.key(sequence),
            value: self.payloads.value(sequence, intended_wall_ns),
        }
    }

    /// Marks the message last returned by `peek` as sent.
    pub fn advance(&mut self) {
        self.next_sequence += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use clap::Parser;

    use super::*;
    use crate::payload::read_checked;

    #[test]
    fn peek_does_not_advance_the_sequence() {
        let options = Options::parse_from(["chronik-bench", "-s", "64", "--key-pattern", "sequential"]);
        let run = Run::new(&options, mpsc::channel().0);
        let mut messages = MessageGenerator::new(&options, &run, 3);
        let mut sequence_in_value = |take: bool| {
            let message = messages.peek(7);
            let header = read_checked(message.value).unwrap();
            assert_eq!((header.sequence, header.client, header.run), (message.sequence, 3, run.id));
            assert_eq!(message.key, Some(format!("{:016x}", message.sequence).as_bytes()));
            if take {
                messages.advance();
            }
            header.sequence
        };
        assert_eq!([false, true, true, false].map(&mut sequence_in_value), [0, 0, 1, 2]);
    }
}
