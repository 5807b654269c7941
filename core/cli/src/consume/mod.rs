//! `consume`: prints a range of records to standard output, standalone or as a member of a group.
//!
//! The output is flushed before any wait, so a process that reads it through a pipe gets the records
//! immediately. If that process exits, the command exits too, even if no records arrive. Offsets are
//! committed only for records that have been written out.

mod decode;
mod format;

use std::io::{self, BufWriter, Write};
use std::ops::ControlFlow;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use chronik_net_client::brokers::Brokers;
use chronik_net_client::consumer::{Position, TopicConsumer};
use chronik_net_client::member::Member;
use chronik_net_client::offsets::{offset_ranges, resolve};
use chronik_net_client::position::OffsetSpec;
use chronik_wal_format::records::Record;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use signal_hook::consts::{SIGINT, SIGTERM};

use self::decode::Decoder;
pub(crate) use self::format::Format;
pub use self::format::record_json;
use crate::args::ConsumeArgs;
use crate::cluster::change::print_progress;
use crate::cluster::{Failure, Outcome, access, ignore_broken_pipe, print_outcome};
use crate::schema::client::RegistryClient;

/// Maximum wait of a fetch. After each wait the command checks whether the output still has a reader.
const FETCH_WAIT: Duration = Duration::from_millis(200);
/// Interval between offset commits.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// Size of the output buffer, in bytes.
const OUTPUT_BUFFER_BYTES: usize = 64 << 10;

/// Runs the command.
pub fn run(args: &ConsumeArgs) -> ExitCode {
    let outcome = access::connect(&args.client).and_then(|mut brokers| match &args.group {
        None => consume_standalone(&mut brokers, args),
        Some(group) => consume_in_group(&mut brokers, args, group),
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        // Standard output is reserved for records, so errors go to standard error even with --json.
        Err(failure) => print_outcome(false, Err::<Outcome, _>(failure)),
    }
}

fn warn_deleted(topic: &str, partition: i32, offsets: std::ops::Range<i64>) {
    let (first, last) = (offsets.start, offsets.end - 1);
    print_progress(&format!(
        "{topic}-{partition}: offsets {first} to {last} were deleted before they were read"
    ));
}

fn consume_standalone(brokers: &mut Brokers, args: &ConsumeArgs) -> Result<(), Failure> {
    let count = i32::try_from(brokers.leaders(&args.topic)?.len()).unwrap_or(i32::MAX);
    if let Some(unknown_partition) = args.partition.iter().find(|partition| **partition >= count) {
        return Err(Failure::Refused(format!(
            "there is no partition {}-{unknown_partition}; the partitions are 0 to {}",
            args.topic,
            count - 1
        )));
    }
    let partitions = match args.partition.is_empty() {
        true => (0..count).collect(),
        false => args.partition.clone(),
    };
    let start_position =
        args.from.unwrap_or(if args.until_end { OffsetSpec::Beginning } else { OffsetSpec::End });
    let mut reader = TopicConsumer::new(
        &args.topic,
        positions(brokers, args, &partitions, start_position)?,
        Box::new(warn_deleted),
    );
    let mut printer = Printer::new(args, brokers)?;
    while !reader.is_done() && printer.poll_and_print(brokers, &mut reader)? {}
    printer.finish()
}

/// Reads the partitions that the group assigns to this member, until the limit is reached or a signal
/// arrives. Then commits the final offsets.
fn consume_in_group(brokers: &mut Brokers, args: &ConsumeArgs, group: &str) -> Result<(), Failure> {
    brokers.leaders(&args.topic)?;
    let is_stopped = stop_flag()?;
    let mut member = Member::new(group, &args.topic);
    let mut printer = Printer::new(args, brokers)?;
    let mut reader = TopicConsumer::new(&args.topic, Vec::new(), Box::new(warn_deleted));
    let mut is_member = false;
    let mut last_commit = Instant::now();
    let mut written_positions: Vec<Position> = Vec::new();
    let mut outcome = Ok(true);
    while !is_stopped.load(Ordering::Relaxed) {
        if !is_member {
            let partitions = member.join(brokers)?;
            reader.positions = resume_positions(brokers, args, &mut member, &partitions, &written_positions)?;
            written_positions.clone_from(&reader.positions);
            is_member = true;
        }
        if args.until_end && reader.is_done() {
            break;
        }
        outcome = printer.poll_and_print(brokers, &mut reader);
        if !matches!(outcome, Ok(true)) {
            break;
        }
        written_positions.clone_from(&reader.positions);
        if last_commit.elapsed() >= COMMIT_INTERVAL {
            // Commits identify the topic by name, so first check that it has not been re-created.
            brokers.leaders(&args.topic)?;
            is_member = member.commit(brokers, &written_positions)?;
            last_commit = Instant::now();
        }
        is_member = is_member && member.heartbeat(brokers)?;
    }
    // Commit the records of the last fetch only if all of them have been written to the output.
    if outcome.is_ok() && printer.is_flushed {
        written_positions.clone_from(&reader.positions);
    }
    if is_member {
        let committed = brokers.leaders(&args.topic).and_then(|_| member.commit(brokers, &written_positions));
        member.leave(brokers);
        if !committed? {
            print_progress(
                "the last offsets were not committed, because the group is rebalancing; their records will be read again",
            );
        }
    }
    outcome.and_then(|_| printer.finish())
}

/// Returns a flag that the first SIGINT or SIGTERM sets. A second signal exits immediately.
fn stop_flag() -> Result<Arc<AtomicBool>, Failure> {
    let flag = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(signal, 1, flag.clone())?;
        signal_hook::flag::register(signal, flag.clone())?;
    }
    Ok(flag)
}

/// Returns the position at which a group member resumes in each partition. This is the member's own previous
/// position or the committed offset, whichever is later. If there is neither, `--from` applies.
fn resume_positions(
    brokers: &mut Brokers,
    args: &ConsumeArgs,
    member: &mut Member,
    partitions: &[i32],
    previous_positions: &[Position],
) -> Result<Vec<Position>, Failure> {
    let committed = member.committed(brokers)?;
    let mut positions = positions(brokers, args, partitions, args.from.unwrap_or(OffsetSpec::Beginning))?;
    for position in &mut positions {
        if let Some(offset) = committed.get(&position.partition) {
            (position.next, position.least) = (*offset, 0);
        }
        if let Some(previous_position) = previous_positions
            .iter()
            .find(|previous_position| previous_position.partition == position.partition)
            && previous_position.next >= position.next
        {
            *position = *previous_position;
        }
    }
    Ok(positions)
}

/// Resolves `start_position` in each partition. With `--until-end`, also records the end offset.
fn positions(
    brokers: &mut Brokers,
    args: &ConsumeArgs,
    partitions: &[i32],
    start_position: OffsetSpec,
) -> Result<Vec<Position>, Failure> {
    let extents = offset_ranges(brokers, &args.topic, partitions)?;
    let starts = resolve(brokers, &args.topic, &extents, start_position)?;
    let position = |(index, start): (&i32, &i64)| Position {
        partition: *index,
        next: *start,
        least: if let OffsetSpec::Offset(offset) = start_position { offset } else { 0 },
        end: extents.get(index).map(|extent| extent.end).filter(|_| args.until_end),
    };
    Ok(starts.iter().map(position).collect())
}

/// Whether standard output is a pipe whose reader has exited.
fn is_stdout_closed() -> bool {
    let stdout = io::stdout();
    let mut poll_fds = [PollFd::new(&stdout, PollFlags::empty())];
    let polled = poll(&mut poll_fds, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }));
    polled.is_ok() && poll_fds[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}

/// Writes records to standard output.
struct Printer<'a> {
    out: BufWriter<io::Stdout>,
    topic: &'a str,
    format: Format,
    decoder: Option<Decoder>,
    delimiter: &'a [u8],
    remaining_count: Option<u64>,
    /// Whether every record taken from the reader has been written.
    is_flushed: bool,
}

impl<'a> Printer<'a> {
    fn new(args: &'a ConsumeArgs, brokers: &Brokers) -> Result<Self, Failure> {
        let decoder = |selection| {
            Decoder::new(RegistryClient::new(args.registry.as_deref(), &brokers.access)?, selection)
        };
        let decoder = args.decode.as_deref().map(decoder).transpose()?;
        let format = if args.client.json { Format::json() } else { args.format.clone() };
        let delimiter = args.delimiter.as_deref().unwrap_or(b"\n");
        let delimiter = if format.ends_with(delimiter) { b"" } else { delimiter };
        let out = BufWriter::with_capacity(OUTPUT_BUFFER_BYTES, io::stdout());
        Ok(Self {
            out,
            topic: &args.topic,
            format,
            decoder,
            delimiter,
            remaining_count: args.count,
            is_flushed: true,
        })
    }

    fn finish(&self) -> Result<(), Failure> {
        self.decoder.as_ref().map_or(Ok(()), Decoder::finish)
    }

    /// Prints the available records, or waits briefly for some. Returns `false` when the command should stop.
    fn poll_and_print(&mut self, brokers: &mut Brokers, reader: &mut TopicConsumer) -> Result<bool, Failure> {
        if self.remaining_count == Some(0) {
            return Ok(false);
        }
        self.is_flushed = false;
        let printed =
            reader.fetch(brokers, FETCH_WAIT, &mut |partition, record| self.print(partition, record));
        let flushed = printed.map_err(Failure::from).and_then(|has_records| {
            self.out.flush()?;
            self.is_flushed = true;
            Ok(has_records)
        });
        match flushed {
            Ok(has_records) => Ok(self.remaining_count != Some(0) && (has_records || !is_stdout_closed())),
            Err(Failure::Output(error)) => match error.downcast::<Failure>() {
                Ok(registry_failure) => Err(registry_failure),
                Err(error) => Ok(ignore_broken_pipe(error).map(|()| false)?),
            },
            Err(failure) => Err(failure),
        }
    }

    /// Prints one record. Returns `Break` once `--count` is reached.
    fn print(&mut self, partition: i32, record: &Record<'_>) -> io::Result<ControlFlow<()>> {
        let decoded =
            self.decoder.as_mut().map_or(Ok([None, None]), |decoder| decoder.decode(partition, record));
        self.format.write(
            &mut self.out,
            self.topic,
            partition,
            record,
            &decoded.map_err(io::Error::other)?,
        )?;
        self.out.write_all(self.delimiter)?;
        self.remaining_count = self.remaining_count.map(|left| left - 1);
        Ok(if self.remaining_count == Some(0) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }
}
