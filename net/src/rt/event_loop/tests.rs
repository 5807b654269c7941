//! Tests of the loop with a real ring: ordering, yielding, timers, closing descriptors, files and shutdown.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::Instant;

use futures_lite::future::{or, poll_fn, poll_once, yield_now};

use super::ready::{Direction, Readiness};
use super::*;

fn run_on_each_backend<F: Future<Output = ()> + 'static>(body: impl Fn() -> F) {
    prepare_uring(64).unwrap().run(&body);
    prepare_epoll().unwrap().run(&body);
}

#[test]
fn task_runs_immediately_until_its_first_wait_and_yields_to_others() {
    run_on_each_backend(|| async {
        let order = Rc::new(RefCell::new(Vec::new()));
        for number in 0..3 {
            let order = order.clone();
            let task = spawn(async move {
                order.borrow_mut().push(number);
                yield_now().await;
                order.borrow_mut().push(10 + number);
            });
            task.detach();
        }
        assert_eq!(*order.borrow(), [0, 1, 2]);
        yield_now().await;
        yield_now().await;
        assert_eq!(*order.borrow(), [0, 1, 2, 10, 11, 12]);
    });
}

#[test]
fn timers_fire_in_time_beside_a_task_that_always_yields() {
    run_on_each_backend(|| async {
        let started_at = Instant::now();
        let busy = || async {
            loop {
                yield_now().await;
            }
        };
        for _ in 0..10 {
            or(sleep(Duration::from_millis(2)), busy()).await;
        }
        or(busy(), sleep(Duration::from_millis(10))).await;
        let elapsed = started_at.elapsed();
        assert!(elapsed >= Duration::from_millis(30), "{elapsed:?}");
        assert_eq!(with_current(|event_loop| event_loop.timers.borrow().is_empty()), Some(true));
    });
}

#[test]
fn readiness_is_noticed_promptly_alongside_a_slow_task() {
    run_on_each_backend(|| async {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        theirs.write_all(b"x").unwrap();
        let readable = Readiness::new(Direction::Read);
        for _ in 0..3 {
            let mut iterations = 0;
            while poll_once(poll_fn(|context| readable.poll(ours.as_fd(), context))).await.is_none() {
                std::thread::sleep(Duration::from_millis(2));
                iterations += 1;
                yield_now().await;
            }
            assert_eq!(iterations, 1);
        }
    });
}

#[test]
fn one_poll_reports_each_signal_and_ends_with_its_owner() {
    let started_at = Instant::now();
    run_on_each_backend(|| async {
        let eventfd = rustix::event::eventfd(0, rustix::event::EventfdFlags::CLOEXEC).unwrap();
        let signals = Readiness::new(Direction::Signal);
        let signal = || poll_fn(|context| signals.poll(eventfd.as_fd(), context));
        for _ in 0..3 {
            rustix::io::write(&eventfd, &1_u64.to_ne_bytes()).unwrap();
            // The signal arrives while no task waits for it, or before the first poll.
            sleep(Duration::from_millis(1)).await;
            signal().await;
            assert!(signals.is_active());
            assert!(poll_once(signal()).await.is_none());
            sleep(Duration::from_millis(1)).await;
            assert!(poll_once(signal()).await.is_none(), "the counter is not zero, but nothing is new");
        }
        rustix::io::write(&eventfd, &1_u64.to_ne_bytes()).unwrap();
    });
    assert!(started_at.elapsed() < EXIT_WAIT * EXIT_WAITS_MAX as u32, "the loop waited for the poll in vain");
}

#[test]
fn dropped_timer_is_removed() {
    run_on_each_backend(|| async {
        for _ in 0..1_000 {
            let mut long_sleep = sleep(Duration::from_secs(3_600));
            assert!(poll_once(&mut long_sleep).await.is_none());
        }
        assert_eq!(with_current(|event_loop| event_loop.timers.borrow().is_empty()), Some(true));
    });
}

#[test]
fn peer_sees_the_close_of_a_descriptor_that_was_polled() {
    run_on_each_backend(|| async {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let readable = Readiness::new(Direction::Read);
        assert!(poll_once(poll_fn(|context| readable.poll(ours.as_fd(), context))).await.is_none());
        yield_now().await;
        drop(readable);
        drop(ours);
        sleep(Duration::from_millis(1)).await;
        theirs.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        assert_eq!(theirs.read(&mut [0; 8]).unwrap(), 0, "the peer must see end-of-file");
        assert_eq!(with_current(|event_loop| event_loop.operations.borrow().is_empty()), Some(true));
    });
}

#[test]
fn handles_more_operations_than_the_ring_holds() {
    run_on_each_backend(|| async {
        let pairs: Vec<_> = (0..400).map(|_| UnixStream::pair().unwrap()).collect();
        let received = Rc::new(Cell::new(0));
        for (ours, _) in &pairs {
            let (ours, received) = (ours.try_clone().unwrap(), received.clone());
            let task = spawn(async move {
                let readable = Readiness::new(Direction::Read);
                poll_fn(|context| readable.poll(ours.as_fd(), context)).await;
                received.set(received.get() + 1);
            });
            task.detach();
        }
        pairs.iter().for_each(|(_, theirs)| (&*theirs).write_all(b"x").unwrap());
        while received.get() < pairs.len() {
            sleep(Duration::from_millis(1)).await;
        }
    });
}

#[test]
fn opens_writes_and_syncs_files_and_reports_errors() {
    let directory = std::env::current_exe().unwrap().parent().unwrap().to_owned();
    let path = directory.join(format!("event-loop-{}", std::process::id()));
    File::create(&path).unwrap();
    let file_path = path.clone();
    let body = async |file_path: std::path::PathBuf| {
        let block = bytes::Bytes::from_owner(Block(Box::new(Aligned([7; 8192]))));
        let direct = file::open(&file_path).await.unwrap();
        let write =
            |bytes, position| file::start_write(&direct, bytes, position, file::Durability::ThenSync).wait();
        write(block.clone(), 4096).await.unwrap();
        // A write that is dropped in flight still completes, and its buffer stays alive.
        assert!(poll_once(write(block.slice(..4096), 0)).await.is_none());
        let unaligned = write(block.slice(1..100), 0).await;
        let Err(file::NotDurable::Write(error)) = unaligned else { panic!("{unaligned:?}") };
        assert_eq!(error.raw_os_error(), Some(libc::EINVAL));
        let missing = file::open(std::path::Path::new("/nowhere/at/all")).await;
        assert_eq!(missing.unwrap_err().kind(), io::ErrorKind::NotFound);
    };
    run_on_each_backend(|| body(file_path.clone()));
    assert_eq!(std::fs::read(&path).unwrap(), [7; 12288]);
    std::fs::remove_file(&path).unwrap();
}

#[repr(align(4096))]
struct Aligned([u8; 8192]);
struct Block(Box<Aligned>);

impl AsRef<[u8]> for Block {
    fn as_ref(&self) -> &[u8] {
        &self.0.0
    }
}

#[test]
fn loop_exit_drops_every_task_including_those_spawned_on_drop() {
    struct DropCounter(Rc<Cell<u32>>);
    impl Drop for DropCounter {
        fn drop(&mut self) {
            self.0.set(self.0.get() + 1);
        }
    }
    struct SpawnOnDrop(Rc<Cell<u32>>);
    impl Drop for SpawnOnDrop {
        fn drop(&mut self) {
            let drop_counter = DropCounter(self.0.clone());
            spawn(async move {
                let _drop_counter = drop_counter;
                std::future::pending::<()>().await;
            })
            .detach();
        }
    }
    let dropped = Rc::new(Cell::new(0));
    let body = async |count: Rc<Cell<u32>>| {
        for _ in 0..10 {
            let (drop_counter, spawn_on_drop) = (DropCounter(count.clone()), SpawnOnDrop(count.clone()));
            spawn(async move {
                let _held = (drop_counter, spawn_on_drop);
                sleep(Duration::from_secs(3_600)).await;
            })
            .detach();
        }
        // This task is cancelled, but has not yet been dropped when the loop exits.
        let drop_counter = DropCounter(count.clone());
        drop(spawn(async move {
            let _drop_counter = drop_counter;
            std::future::pending::<()>().await;
        }));
    };
    run_on_each_backend(|| body(dropped.clone()));
    assert_eq!(dropped.get(), 2 * 21);
}
