//! Tests of threads, pinning and panics. Also runs this crate's test suites on every runtime.

use std::sync::{Arc, Mutex};

use super::*;
use crate::rt::mailbox::mailbox;

#[test]
fn shard_threads_are_named_and_joined() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let config = ShardsConfig::new(3);
    let shard_params = vec![seen.clone(), seen.clone(), seen.clone()];
    let shards = run_shards(&config, shard_params, |context, seen| async move {
        let name = thread::current().name().map(str::to_owned);
        yield_now().await;
        seen.lock().unwrap().push((context.shard, context.shard_count, name));
    })
    .unwrap();
    shards.join();
    let mut seen = seen.lock().unwrap().clone();
    seen.sort();
    let expected: Vec<_> = (0..3).map(|shard| (shard, 3, Some(format!("shard-{shard}")))).collect();
    assert_eq!(seen, expected);
}

#[test]
fn yielding_task_lets_its_shard_receive_mailbox_messages() {
    let shards = run_shards(&ShardsConfig::new(1), vec![()], |_, ()| async move {
        let (sender, inbox) = mailbox::<()>(1).unwrap();
        let mut inbox = inbox.bind().unwrap();
        let received = std::rc::Rc::new(std::cell::Cell::new(false));
        let received_in_task = received.clone();
        spawn(async move {
            inbox.recv().await;
            received_in_task.set(true);
        });
        yield_now().await;
        let sender_thread = thread::spawn(move || sender.try_send(()).unwrap());
        // The message needs far fewer yields than this to arrive. The loop uses all of them only if yielding
        // keeps the shard too busy to receive it.
        for _ in 0..100_000 {
            if received.get() {
                break;
            }
            yield_now().await;
        }
        assert!(received.get(), "the message must arrive while the task keeps yielding");
        sender_thread.join().unwrap();
    });
    shards.unwrap().join();
}

/// This mimics a connection's task, which is woken by each of its responses even while its read side is
/// yielding.
#[test]
fn yield_lets_timers_fire_even_if_the_task_is_woken_repeatedly() {
    const PAUSE: Duration = Duration::from_millis(1);
    let shards = run_shards(&ShardsConfig::new(1), vec![()], |_, ()| async move {
        for _ in 0..5 {
            let has_fired = std::rc::Rc::new(std::cell::Cell::new(false));
            let fired_flag = has_fired.clone();
            spawn(async move {
                sleep(PAUSE).await;
                fired_flag.set(true);
            });
            thread::sleep(2 * PAUSE);
            let self_waking = std::future::poll_fn(|context| {
                context.waker().wake_by_ref();
                std::task::Poll::Pending
            });
            // Yield twice, because the task whose timer is due may be behind this one in the queue.
            let yielding = async {
                yield_now().await;
                yield_now().await;
            };
            futures_lite::future::or(yielding, self_waking).await;
            assert!(has_fired.get(), "the timer that was due must have fired");
        }
    });
    shards.unwrap().join();
}

#[test]
fn shards_are_pinned_only_to_chosen_cores_or_to_all() {
    let (all, cores) = (available_cpus(), available_cpus().len());
    let has_quota = usable_cpu_count() < cores;
    let cases = [
        (1, vec![], cores == 1),
        (cores, vec![], !has_quota),
        (1, all.clone(), true),
        (cores + 1, all, false),
    ];
    for (count, cpus, pinned) in cases {
        let config = ShardsConfig { cpus, ..ShardsConfig::new(count) };
        let shards = run_shards(&config, vec![(); count], move |context, ()| async move {
            assert_eq!(context.cpu.is_some(), pinned);
            if pinned {
                assert_eq!(available_cpus().len(), 1);
            }
        })
        .unwrap();
        shards.join();
    }
}

#[test]
fn wrong_counts_are_rejected() {
    let none = run_shards(&ShardsConfig::new(0), Vec::<()>::new(), |_, ()| async {});
    assert!(matches!(none, Err(ShardsError::Count { count: 0 })));
    let short = run_shards(&ShardsConfig::new(2), vec![()], |_, ()| async {});
    assert!(matches!(short, Err(ShardsError::Seeds { seeds: 1, count: 2 })));
}

#[test]
fn ring_creation_failure_is_reported_and_no_shard_runs() {
    let config = ShardsConfig { runtime: Runtime::Ring, ring_depth: 1 << 20, ..ShardsConfig::new(2) };
    let error =
        run_shards(&config, vec![(), ()], |_, ()| async { panic!("a shard started despite the failure") });
    let message = error.unwrap_err().to_string();
    assert!(message.contains("io_uring") && !message.contains('\n'), "{message}");
}

#[test]
fn connections_links_and_mailboxes_are_the_same_on_every_runtime() {
    if std::env::var_os(TEST_RUNTIME).is_some() {
        return;
    }
    for runtime in Runtime::ALL.into_iter().filter(|runtime| *runtime != Runtime::default()) {
        let mut suites = std::process::Command::new(std::env::current_exe().unwrap());
        suites.args(["connection::", "peer::", "rt::"]).env(TEST_RUNTIME, runtime.name());
        let output = suites.output().unwrap();
        assert!(output.status.success(), "{runtime:?}: {}", String::from_utf8_lossy(&output.stdout));
    }
}

const CHILD: &str = "CHRONIK_TEST_EXECUTOR_CHILD";

#[test]
fn a_panic_of_a_task_ends_the_process() {
    if std::env::var_os(CHILD).is_none() {
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "rt::executor::tests::a_panic_of_a_task_ends_the_process"])
            .env(CHILD, "1")
            .output()
            .unwrap();
        let signal = std::os::unix::process::ExitStatusExt::signal(&output.status);
        assert_eq!(signal, Some(libc::SIGABRT));
        return;
    }
    let shards = run_shards(&ShardsConfig::new(1), vec![()], |_, ()| async {
        spawn(async {
            yield_now().await;
            panic!("a broken invariant");
        });
        sleep(Duration::from_secs(10)).await;
    });
    shards.unwrap().join();
}

#[test]
fn a_plain_thread_wakes_a_shard() {
    let (sender, unbound) = mailbox::<u64>(8).unwrap();
    let total = Arc::new(Mutex::new(0));

    let result = total.clone();
    let shards = run_shards(&ShardsConfig::new(1), vec![unbound], move |_, unbound_mailbox| {
        let result = result.clone();
        async move {
            let mut receiver = unbound_mailbox.bind().unwrap();
            for _ in 0..100 {
                *result.lock().unwrap() += receiver.recv().await;
            }
        }
    })
    .unwrap();
    for number in 0..100u64 {
        let mut message = number;
        while let Err(full) = sender.try_send(message) {
            message = full.0;
            thread::yield_now();
        }
        if number % 10 == 0 {
            thread::sleep(Duration::from_millis(2));
        }
    }
    shards.join();
    assert_eq!(*total.lock().unwrap(), 4_950);
}
