//! `produce`: sends each line of standard input or of a file as a record, with `acks=all`.
//!
//! A separate thread reads the input while earlier lines are being sent. Lines are sent as soon as they have
//! been read, so that a typed line is stored without delay.

mod input;
mod json;

use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::process::ExitCode;
use std::time::Duration;

use chronik_net_client::producer::{FailedRecord, NumberedRecord, Producer};
use chronik_wal_format::compress::Compression;
use serde_json::{Value, json};

use self::input::{Line, RecordParser, read_ahead};
use crate::args::{Codec, ProduceArgs};
use crate::cluster::change::print_progress;
use crate::cluster::{Failure, Outcome, access, print_outcome};

/// Maximum number of failed line ranges listed in the JSON output. Further ones are only counted.
const FAILED_RANGES_MAX: usize = 1000;

/// Runs the command.
pub fn run(args: &ProduceArgs) -> ExitCode {
    print_outcome(args.client.json, execute(args))
}

fn execute(args: &ProduceArgs) -> Result<Outcome, Failure> {
    let mut brokers = access::connect(&args.client)?;
    let partitions = brokers.leaders(&args.topic)?.len();
    if let Some(partition) = args.partition.filter(|partition| *partition as usize >= partitions) {
        let last = partitions.saturating_sub(1);
        return Err(Failure::Refused(format!(
            "there is no partition {}-{partition}; the partitions are 0 to {last}",
            args.topic
        )));
    }
    let input = open(args)?;
    let parser = RecordParser::from_args(args);
    let codec = match args.compression {
        Codec::None => Compression::None,
        Codec::Gzip => Compression::Gzip,
        Codec::Snappy => Compression::Snappy,
        Codec::Lz4 => Compression::Lz4,
        Codec::Zstd => Compression::Zstd,
    };
    let mut sender =
        Producer::new(&mut brokers, &args.topic, args.partition, codec, Duration::from_secs(args.timeout))?;
    let mut stats = ProduceStats::default();
    for lines in read_ahead(input, args.delimiter.clone()) {
        let lines = lines.map_err(|error| Failure::Refused(format!("cannot read the input: {error}")))?;
        let mut records = Vec::with_capacity(lines.len());
        let mut rejected = Vec::new();
        for Line { number, bytes } in lines {
            if bytes.as_ref().is_ok_and(|bytes| parser.is_blank(bytes)) {
                continue;
            }
            match bytes.and_then(|bytes| parser.parse(bytes)) {
                Ok(record) => records.push(NumberedRecord { line: number, record }),
                Err(reason) => rejected.push(FailedRecord { line: number, why: reason }),
            }
        }
        stats.stored_count += records.len() as u64;
        let (unsent, abort_reason) = sender.send(records);
        stats.stored_count -= unsent.len() as u64;
        rejected.extend(unsent);
        stats.report_failures(rejected);
        if let Some(reason) = abort_reason {
            return Ok(stats.outcome(&args.topic, Some(&reason)));
        }
    }
    Ok(stats.outcome(&args.topic, None))
}

fn open(args: &ProduceArgs) -> Result<Box<dyn Read + Send>, Failure> {
    let Some(path) = &args.file else {
        if io::stdin().is_terminal() {
            print_progress("each line is a record; press Ctrl-D to finish");
        }
        return Ok(Box::new(io::stdin()));
    };
    let read_error = |error: io::Error| Failure::Refused(format!("cannot read {}: {error}", path.display()));
    let file = File::open(path).map_err(read_error)?;
    if file.metadata().map_err(read_error)?.is_dir() {
        return Err(read_error(io::ErrorKind::IsADirectory.into()));
    }
    Ok(Box::new(file))
}

/// Counts the lines that are stored, and those that are not.
#[derive(Default)]
struct ProduceStats {
    stored_count: u64,
    failed_count: u64,
    failed_ranges: Vec<Value>,
}

impl ProduceStats {
    /// Reports the lines that were not stored, grouping consecutive lines with the same reason.
    fn report_failures(&mut self, mut unsent: Vec<FailedRecord>) {
        self.failed_count += unsent.len() as u64;
        unsent.sort_by_key(|one| one.line);
        for run in unsent.chunk_by(|one, next| next.line == one.line + 1 && next.why == one.why) {
            let (Some(first), Some(last)) = (run.first(), run.last()) else { continue };
            let lines = match first.line == last.line {
                true => format!("line {} is", first.line),
                false => format!("lines {} to {} are", first.line, last.line),
            };
            print_progress(&format!("{lines} not stored: {}", first.why));
            if self.failed_ranges.len() < FAILED_RANGES_MAX {
                self.failed_ranges
                    .push(json!({ "first": first.line, "last": last.line, "reason": first.why }));
            }
        }
    }

    fn outcome(&self, topic: &str, abort_reason: Option<&str>) -> Outcome {
        let Self { stored_count: stored, failed_count: not_stored, failed_ranges } = self;
        let mut text = format!("{stored} record(s) stored in {topic}");
        if *not_stored > 0 {
            text.push_str(&format!(", {not_stored} not stored"));
        }
        if abort_reason.is_some() {
            text.push_str("; the rest of the input was not sent");
        }
        text.push('\n');
        let json = json!({
            "topic": topic, "stored": stored, "not_stored": not_stored, "lines_not_stored": failed_ranges,
            "given_up": abort_reason
        });
        Outcome { text, json, is_ok: *not_stored == 0 && abort_reason.is_none() }
    }
}
