//! Validates combinations of flags that clap cannot check.

use super::{Client, Compression, Mode, Options};
use crate::payload::HEADER_BYTES;

impl Options {
    /// Rejects incompatible flags.
    pub fn check(&self) -> anyhow::Result<()> {
        let has_header = matches!(self.mode, Mode::RoundTrip | Mode::EndToEnd);
        let is_producing = matches!(self.mode, Mode::Produce | Mode::Backlog);
        let needs_header = has_header || (self.validate && is_producing);
        if needs_header && self.message_size < HEADER_BYTES {
            anyhow::bail!(
                "--message-size {} is too small: --validate, round-trip mode and end-to-end mode need a \
                 header of {HEADER_BYTES} bytes in each message",
                self.message_size
            );
        }
        if self.concurrency < self.clients {
            anyhow::bail!("--clients {} exceeds --concurrency {}", self.clients, self.concurrency);
        }
        if self.consumer_group.is_some() && self.mode != Mode::Consume {
            anyhow::bail!(
                "--consumer-group is for consume mode: {} mode does not use consumer groups",
                self.mode.name()
            );
        }
        if self.rate_limit.is_some() && matches!(self.mode, Mode::Consume | Mode::Topics) {
            anyhow::bail!(
                "--rate-limit is not supported in {} mode, which has no send schedule",
                self.mode.name()
            );
        }
        let has_consumers = matches!(self.mode, Mode::EndToEnd | Mode::Backlog | Mode::Scenario);
        if self.consumers.is_some() && !has_consumers {
            anyhow::bail!("--consumers is for end-to-end and backlog mode, not for {}", self.mode.name());
        }
        if self.resume_sessions && !matches!(self.mode, Mode::Handshakes | Mode::Scenario) {
            anyhow::bail!("--resume-sessions is for handshakes mode, not for {}", self.mode.name());
        }
        if self.keep_topics && self.mode != Mode::Topics {
            anyhow::bail!(
                "--keep-topics is for topics mode; other modes keep their topic unless --delete-topic-after \
                 is given"
            );
        }
        if self.scenario.is_some() && self.mode != Mode::Scenario {
            anyhow::bail!("a scenario file requires scenario mode: add -m scenario");
        }
        if self.duration.is_zero() {
            anyhow::bail!("--duration must be longer than zero");
        }
        if self.validate
            && matches!(self.mode, Mode::Metadata | Mode::Connections | Mode::Handshakes | Mode::Topics)
        {
            anyhow::bail!(
                "--validate checks records, but --mode {} neither produces nor consumes any: omit --validate",
                self.mode.name()
            );
        }
        self.check_transactions()?;
        match self.client {
            Client::Librdkafka => Ok(()),
            Client::Native => self.check_native(),
        }
    }

    fn check_transactions(&self) -> anyhow::Result<()> {
        let Some(size) = self.transaction_size else { return Ok(()) };
        let is_producing =
            matches!(self.mode, Mode::Produce | Mode::EndToEnd | Mode::Backlog | Mode::Scenario);
        if !is_producing {
            anyhow::bail!(
                "--transaction-size is for produce, end-to-end and backlog mode, not for {}",
                self.mode.name()
            );
        }
        if !matches!(self.acks.as_str(), "all" | "-1") {
            anyhow::bail!("--transaction-size {size} needs --acks all, not {}", self.acks);
        }
        Ok(())
    }

    /// Rejects flags that the native client does not support.
    fn check_native(&self) -> anyhow::Result<()> {
        let hint = "use --client librdkafka";
        if self.compression != Compression::None {
            anyhow::bail!(
                "--client native does not support --compression {}: {hint}, or omit --compression",
                self.compression.name()
            );
        }
        if self.transaction_size.is_some() {
            anyhow::bail!(
                "--client native does not support --transaction-size: {hint}, or omit --transaction-size"
            );
        }
        if self.consumer_group.is_some() {
            anyhow::bail!(
                "--client native does not support --consumer-group: {hint}, or omit --consumer-group"
            );
        }
        Ok(())
    }
}
