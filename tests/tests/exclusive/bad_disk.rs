//! Tests with faulty disks, corrupt files and restricted kernels. A broker that cannot serve reports why in
//! one clear line and exits with a failure. A broker that runs out of space rejects produce requests and
//! keeps running. No acknowledged record is lost.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use chronik_net::codec::ErrorCode;
use chronik_net::rt::executor::Runtime;
use chronik_tests::broker::{Broker, Options};
use chronik_tests::loopdisk::LoopDisk;
use chronik_tests::process::{Process, eventually};
use chronik_tests::program::run;
use chronik_tests::records::{batch, read_all};
use chronik_tests::wire::Connection;
use chronik_tests::{lock, report};

const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

fn produce(broker: &Broker, topic: &str, values: std::ops::Range<usize>) {
    let mut connection = broker.connect();
    connection.ensure_topic(topic);
    for n in values {
        let response = connection.produce(topic, 0, batch(&[format!("value {n}")])).expect("a response");
        assert_eq!(
            (response.error, response.base_offset),
            (ErrorCode::None, i64::try_from(n).expect("small"))
        );
    }
}

fn read_values(broker: &Broker, topic: &str) -> Vec<String> {
    let read = read_all(&mut broker.connect(), topic, 0).expect("the partition can be read");
    read.iter().map(|record| String::from_utf8_lossy(&record.value).into_owned()).collect()
}

fn expected_values(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("value {n}")).collect()
}

/// Asserts that the broker refuses to start, exits with a failure, and prints a line that contains one of
/// `hints`.
fn assert_start_fails(broker: &mut Broker, hints: &[&str]) {
    let log_len_before = broker.log().len();
    broker.spawn();
    let (status, log) = broker.wait_for_failed_start(EXIT_TIMEOUT);
    let output = &log[log_len_before..];
    assert!(!status.success(), "the broker must exit with a failure status:\n{output}");
    let line = output.lines().find(|line| line.starts_with("chronik-server: ")).unwrap_or_default();
    assert!(
        hints.iter().any(|hint| line.contains(hint)),
        "the error line must contain one of {hints:?}:\n{output}"
    );
    report(line);
}

#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn a_read_only_data_directory_is_rejected() {
    let Some(disk) = LoopDisk::mount(32) else { return };
    disk.set_read_only(true);
    let mut broker = Broker::prepare("read-only", Options::default().data_dir(&disk.path().join("data")));
    assert_start_fails(&mut broker, &["read-only", "Read-only", "not writable", "cannot be written"]);
}

#[test]
fn a_data_directory_that_is_a_file_is_rejected() {
    let directory = chronik_tests::paths::scratch("file-for-data");
    let path = directory.path().join("data");
    std::fs::write(&path, "not a directory").expect("a file can be written");
    let mut broker = Broker::prepare("file-for-data", Options::default().data_dir(&path));
    assert_start_fails(&mut broker, &["data"]);
}

/// The disk has too little space for the WAL at startup.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn a_disk_too_small_is_rejected() {
    let Some(disk) = LoopDisk::mount(40) else { return };
    let _filler = disk.fill(128);
    let mut broker = Broker::prepare("small-disk", Options::default().data_dir(&disk.path().join("data")));
    assert_start_fails(&mut broker, &["space", "No space", "full"]);
}

/// Rule 5: a full WAL disk is reported, and a change of the number of shards that does not fit costs no space.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn full_wal_disk_is_reported_and_a_failed_resharding_is_undone() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(400) else { return };
    let wal_dir = disk.path().join("fast");
    let options = Options::default().shards(8).argument("--wal-dir").argument(&wal_dir.display().to_string());
    let mut broker = Broker::start_with("full-wal-disk", options);
    produce(&broker, "kept", 0..10);
    let margin = disk.path().join("margin");
    std::fs::write(&margin, vec![1; 8 << 20]).expect("the disk has space");
    let _filler = disk.fill(0);
    eventually("the full disk is a health condition", EXIT_TIMEOUT, || {
        let response = chronik_tests::http::get(&broker.admin_address(), "/health");
        response.is_ok_and(|(_, body)| body.contains("wal_disk_full"))
    });
    broker.kill();
    std::fs::remove_file(margin).expect("the file exists");
    let resharded = Options::default().shards(32).data_dir(&broker.data_dir());
    assert_start_fails(&mut Broker::prepare("full-wal-disk-resharded", resharded), &["No space"]);
    assert!(!wal_dir.join("wal.new").exists());
    broker.restart();
    assert_eq!(read_values(&broker, "kept"), expected_values(10));
}

/// Rule 5: on a full disk, produce requests fail with a retriable error while reads and deletes continue, and
/// the broker recovers by itself when space is freed. No acknowledged record is lost, even across a restart.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn full_disk_rejects_produce_and_recovers_automatically() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(1024) else { return };
    let mut broker =
        Broker::start_with("full-disk", Options::default().shards(1).data_dir(&disk.path().join("data")));
    produce(&broker, "full", 0..10);
    let filler = disk.fill(512);
    let mut connection = broker.connect();
    let mut count = 10;
    let deadline = Instant::now() + Duration::from_secs(180);
    let rejection = loop {
        // Use 64 KiB batches, because the WAL keeps accepting writes until its existing segments are full.
        let value = format!("value {count}{}", " ".repeat(64 << 10));
        let response = connection.produce("full", 0, batch(&[value])).expect("a response");
        if response.error != ErrorCode::None {
            break response.error;
        }
        count += 1;
        assert!(Instant::now() < deadline, "a full disk accepted {count} batches");
    };
    assert!(rejection.retriable(), "{rejection:?} must be retriable");
    let trimmed =
        |values: Vec<String>| -> Vec<String> { values.iter().map(|v| v.trim_end().to_string()).collect() };
    assert_eq!(trimmed(read_values(&broker, "full")), expected_values(count), "reads continue");
    std::fs::remove_file(filler).expect("the filler can be deleted");
    let deadline = Instant::now() + Duration::from_secs(30);
    while connection.produce("full", 0, batch(&[format!("value {count}")])).expect("a response").error
        != ErrorCode::None
    {
        assert!(Instant::now() < deadline, "produce recovers automatically");
        std::thread::sleep(Duration::from_millis(100));
    }
    count += 1;
    assert_eq!(trimmed(read_values(&broker, "full")), expected_values(count), "all records are readable");
    broker.kill();
    broker.restart();
    assert_eq!(
        trimmed(read_values(&broker, "full")),
        expected_values(count),
        "all records are readable after a kill"
    );
}

/// btrfs overwrites the WAL in place, as the broker requests, but only until the WAL's files share blocks
/// with a copy. After that, even an overwrite needs free space, so the broker notices a full disk only when
/// it writes a record. The broker must acknowledge only records that are on disk, keep running, and recover
/// by itself when space is freed.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn full_copy_on_write_disk_rejects_produce_and_recovers_automatically() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount_btrfs(512) else { return };
    let mut broker =
        Broker::start_with("full-btrfs", Options::default().shards(1).data_dir(&disk.path().join("data")));
    produce(&broker, "full", 0..10);
    let wal_directory = broker.data_dir().join("wal/0");
    let flags = Command::new("lsattr").arg("-d").arg(&wal_directory).output().expect("lsattr starts");
    assert!(
        String::from_utf8_lossy(&flags.stdout).contains('C'),
        "the WAL directory must have the no-copy-on-write flag: {flags:?}"
    );
    // A no-copy-on-write file can share blocks only with other such files.
    let copy = disk.path().join("copy");
    std::fs::create_dir(&copy).expect("a directory for the copy");
    run("chattr", Command::new("chattr").arg("+C").arg(&copy));
    run("cp", Command::new("cp").args(["-r", "--reflink=always"]).arg(&wal_directory).arg(&copy));
    let filler = disk.fill(0);
    let mut connection = broker.connect();
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut count = 10;
    while connection
        .produce_with_timeout("full", 0, batch(&[format!("value {count}")]), 1_000)
        .expect("a response")
        .error
        == ErrorCode::None
    {
        count += 1;
        assert!(Instant::now() < deadline, "a full disk accepted {count} batches");
    }
    assert!(broker.process().exit_status().is_none(), "the broker must keep running:\n{}", broker.log_tail());
    assert_eq!(read_values(&broker, "full")[..count], expected_values(count), "reads continue");
    std::fs::remove_file(filler).expect("the filler can be deleted");
    std::fs::remove_dir_all(&copy).expect("the copy can be deleted");
    let deadline = Instant::now() + Duration::from_secs(30);
    while connection.produce("full", 0, batch(&["at last"])).expect("a response").error != ErrorCode::None {
        assert!(Instant::now() < deadline, "produce recovers automatically");
        std::thread::sleep(Duration::from_millis(100));
    }
    broker.kill();
    broker.restart();
    let read = read_values(&broker, "full");
    assert_eq!(read[..count], expected_values(count), "all acknowledged records must be readable");
    // A record whose request timed out may also have been stored.
    assert_eq!(read.last().map(String::as_str), Some("at last"));
}

#[test]
fn the_directory_of_another_node_is_rejected() {
    let mut broker = Broker::start("other-node");
    produce(&broker, "kept", 0..3);
    broker.stop_cleanly();
    let options = Options::default().data_dir(&broker.data_dir()).argument("--node-id").argument("7");
    let mut other = Broker::prepare("other-node-7", options);
    assert_start_fails(&mut other, &["node"]);
    broker.restart();
    assert_eq!(
        read_values(&broker, "kept"),
        expected_values(3),
        "the original node must still start and serve its data"
    );
}

/// A corrupt WAL tail is treated as a torn write, and all earlier acknowledged records survive.
#[test]
fn torn_wal_tail_is_truncated() {
    let mut broker = Broker::start_with("torn-tail", Options::default().shards(1));
    produce(&broker, "torn", 0..50);
    broker.kill();
    let segment = written_segment(&broker.data_dir());
    let end = written_end_position(&segment);
    let file = OpenOptions::new().write(true).open(&segment).expect("the segment can be opened");
    // Simulate a WAL write that a power failure interrupted halfway.
    file.write_all_at(&[0xa5; 700], end).expect("the segment can be written");
    drop(file);
    broker.restart();
    assert_eq!(
        read_values(&broker, "torn"),
        expected_values(50),
        "all acknowledged records must be readable"
    );
    produce(&broker, "torn", 50..60);
    assert_eq!(read_values(&broker, "torn"), expected_values(60), "later records are appended");
}

/// A flipped bit in data known to be durable is corruption, which must never be served or silently truncated.
/// With one replica, either the partition goes offline, or the node refuses to start and says what to do.
#[test]
fn flipped_bit_in_the_wal_is_never_served() {
    let mut broker = Broker::start_with("flipped-wal", Options::default().shards(1));
    produce(&broker, "flipped", 0..200);
    broker.kill();
    let segment = written_segment(&broker.data_dir());
    flip_bit_at(&segment, position_in_file(&segment, b"value 100"));
    broker.spawn();
    let deadline = Instant::now() + EXIT_TIMEOUT;
    loop {
        if broker.process().exit_status().is_some() {
            let (status, log) = broker.wait_for_failed_start(EXIT_TIMEOUT);
            assert!(
                !status.success() && (log.contains("corrupt") || log.contains("damaged")),
                "the broker must exit with an error that reports the corruption:\n{log}"
            );
            report(log.lines().last().unwrap_or_default());
            return;
        }
        if let Ok(mut connection) = Connection::try_open(&broker.address()) {
            let read = read_all(&mut connection, "flipped", 0);
            // The read must either return every record (if the partition files have the data that is corrupt
            // in the WAL) or fail. It must never silently return fewer records.
            match read {
                Ok(records) => assert_eq!(records.len(), 200, "no record may be silently missing"),
                Err(error) => report(&format!("fetch: {error:#}")),
            }
            return;
        }
        assert!(Instant::now() < deadline, "the broker neither started nor exited:\n{}", broker.log_tail());
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// A flipped bit in a partition file after a clean stop must never be served either.
#[test]
fn a_flipped_bit_in_a_partition_file_is_never_served() {
    let mut broker = Broker::start_with("flipped-file", Options::default().shards(1));
    produce(&broker, "flipped", 0..200);
    broker.wait_for_file("flipped", 0, b"value 199");
    broker.stop_cleanly();
    let segment = broker.first_segment("flipped", 0);
    flip_bit_at(&segment, position_in_file(&segment, b"value 100"));
    broker.spawn();
    let deadline = Instant::now() + EXIT_TIMEOUT;
    loop {
        if broker.process().exit_status().is_some() {
            let (status, log) = broker.wait_for_failed_start(EXIT_TIMEOUT);
            assert!(
                !status.success() && (log.contains("corrupt") || log.contains("damaged")),
                "the broker must exit with an error that reports the corruption:\n{log}"
            );
            return;
        }
        if let Ok(mut connection) = Connection::try_open(&broker.address()) {
            match read_all(&mut connection, "flipped", 0) {
                Ok(records) => {
                    let read: Vec<String> = records
                        .iter()
                        .map(|record| String::from_utf8_lossy(&record.value).into_owned())
                        .collect();
                    assert_eq!(read, expected_values(200), "the WAL still has the records");
                }
                // Kafka would serve the batch unchanged and the client would detect the bad CRC. Either way
                // the reader gets an error.
                Err(error) => report(&format!("fetch: {error:#}")),
            }
            return;
        }
        assert!(Instant::now() < deadline, "the broker neither started nor exited:\n{}", broker.log_tail());
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Containers and hardened machines may forbid io_uring. If io_uring is requested explicitly, the node exits
/// with one line that explains the problem and the fix. Otherwise it runs without io_uring.
#[test]
fn forbidden_io_uring_fails_if_requested_and_otherwise_falls_back_to_epoll() {
    let start = |broker: &Broker| {
        let mut command = broker.command();
        // SAFETY: between fork and exec only prctl is called, and the filter passed to it outlives the call.
        unsafe {
            command.pre_exec(forbid_io_uring);
        }
        Process::start("no-io-uring", &mut command, &broker.log_path()).expect("the server starts")
    };
    let requested = Options { runtime: Some(Runtime::Ring), ..Options::default() };
    let broker = Broker::prepare("ring-forbidden", requested);
    let status = start(&broker).wait(EXIT_TIMEOUT);
    let output = broker.log();
    assert!(
        status.is_some_and(|status| !status.success()),
        "the broker must exit with a failure status:\n{output}"
    );
    let line = output.lines().find(|line| line.starts_with("chronik-server: ")).unwrap_or_default();
    assert!(line.contains("io_uring"), "the error line must mention io_uring:\n{output}");
    assert!(!output.contains("panicked at"), "the broker must not panic:\n{output}");
    report(line);

    let broker = Broker::prepare("no-io-uring", Options::default());
    let mut process = start(&broker);
    eventually("the broker accepts connections", EXIT_TIMEOUT, || {
        Connection::try_open(&broker.address()).is_ok()
    });
    produce(&broker, "without", 0..200);
    assert_eq!(read_all(&mut broker.connect(), "without", 0).expect("the partition can be read").len(), 200);
    process.signal(libc::SIGTERM);
    assert!(process.wait(EXIT_TIMEOUT).is_some_and(|status| status.success()), "{}", broker.log());
    assert!(broker.log().contains("using the epoll runtime"), "{}", broker.log());
}

/// Installs a seccomp filter that makes io_uring_setup fail with EPERM, as container runtimes do.
fn forbid_io_uring() -> io::Result<()> {
    const LOAD_SYSCALL: u16 = 0x20; // BPF_LD | BPF_W | BPF_ABS; the system call number is at offset 0
    const JUMP_IF_EQUAL: u16 = 0x15; // BPF_JMP | BPF_JEQ | BPF_K
    const RETURN: u16 = 0x06; // BPF_RET | BPF_K
    let instruction = |code, jt, jf, k| libc::sock_filter { code, jt, jf, k };
    let setup = u32::try_from(libc::SYS_io_uring_setup).map_err(io::Error::other)?;
    let reject = libc::SECCOMP_RET_ERRNO | u32::try_from(libc::EPERM).map_err(io::Error::other)?;
    let mut filter = [
        instruction(LOAD_SYSCALL, 0, 0, 0),
        instruction(JUMP_IF_EQUAL, 0, 1, setup),
        instruction(RETURN, 0, 0, reject),
        instruction(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: 4, filter: filter.as_mut_ptr() };
    // SAFETY: the arguments of prctl are integers and a pointer to `program`, which outlives the call.
    let result = unsafe {
        if libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0 {
            return Err(io::Error::last_os_error());
        }
        libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns the path of the WAL segment that holds the test's records.
fn written_segment(data: &Path) -> PathBuf {
    let mut segments: Vec<PathBuf> = std::fs::read_dir(data.join("wal/0"))
        .expect("the WAL of shard 0")
        .map(|entry| entry.expect("a readable entry").path())
        .collect();
    segments.sort();
    let has_record =
        |path: &PathBuf| std::fs::read(path).is_ok_and(|bytes| position_of(&bytes, b"value 1").is_some());
    segments.into_iter().find(has_record).expect("a segment holds the records")
}

fn position_of(bytes: &[u8], wanted: &[u8]) -> Option<u64> {
    bytes.windows(wanted.len()).position(|window| window == wanted).and_then(|at| u64::try_from(at).ok())
}

fn position_in_file(path: &Path, wanted: &[u8]) -> u64 {
    let bytes = std::fs::read(path).expect("the file can be read");
    position_of(&bytes, wanted).unwrap_or_else(|| panic!("{} holds the value", path.display()))
}

/// Returns the file position after the last block that is not all zeros.
fn written_end_position(path: &Path) -> u64 {
    let bytes = std::fs::read(path).expect("the segment can be read");
    let last =
        bytes.chunks(4096).rposition(|block| block.iter().any(|byte| *byte != 0)).expect("a written block");
    u64::try_from((last + 1) * 4096).expect("a small file")
}

fn flip_bit_at(path: &Path, position: u64) {
    let file = File::options().read(true).write(true).open(path).expect("the file can be opened");
    let mut byte = [0];
    file.read_exact_at(&mut byte, position).expect("the byte can be read");
    file.write_all_at(&[byte[0] ^ 1], position).expect("the byte can be written");
}
