//! The write side of a connection. Sends responses in order, many per system call, and detects when all have
//! been sent so that the connection can close or move.

use std::future::Future;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_lite::future::{or, poll_fn};

use super::CloseReason;
use super::pipeline::Response;
use super::reader::close_reason;
use super::send_limit::step_bytes;
use super::set::Counters;
use super::shared::{CloseMode, Shared};
use crate::rt::executor::{sleep, yield_now};
use crate::rt::transport::{SendOutcome, Transport};

/// Time for which in-flight requests may still complete after the client has closed its side. The client may
/// have shut down only its sending half, and may still read the responses.
const HALF_CLOSE_GRACE: Duration = Duration::from_millis(500);

/// Unsent responses may be slices that keep larger buffers alive. If a client has read nothing for this long,
/// its responses are copied out of those buffers, in steps of `DETACH_STEP_BYTES`. After that, the response
/// budget accounts for all the memory that the responses hold.
const DETACH_AFTER: Duration = Duration::from_millis(20);
const DETACH_STEP_BYTES: usize = 1 << 20;

/// Parts of files are copied only after this much longer. A consumer that works between its polls keeps `sendfile`, and a stuck
/// one neither keeps a deleted file alive nor makes the shard wait for pages that the kernel has evicted meanwhile.
const DETACH_FILES_AFTER: Duration = Duration::from_secs(2);

/// Sends responses until the socket fails, or until the connection must close or move and nothing is left to
/// send.
pub(super) async fn run(shared: &Shared, socket: &Transport, counters: &Counters) {
    loop {
        if shared.close_mode() == Some(CloseMode::Abort) {
            return;
        }
        queue_ready_responses(shared);
        if shared.out_queue.borrow().is_empty() && !socket.has_unsent() {
            let is_closing_or_moving = shared.close_mode().is_some() || shared.move_target().is_some();
            if is_closing_or_moving && shared.pipeline.borrow().is_empty() {
                return;
            }
            wait_for_response(shared).await;
            continue;
        }
        if let Err(error) = send(shared, socket, counters).await {
            shared.request_close(CloseMode::Abort, close_reason(&error));
            return;
        }
        shared.reader_wakeup.notify();
    }
}

/// Moves the responses that are ready from the pipeline to the send queue.
fn queue_ready_responses(shared: &Shared) {
    let mut pipeline = shared.pipeline.borrow_mut();
    let mut out = shared.out_queue.borrow_mut();
    while let Some(response) = pipeline.take_next() {
        match response {
            Response::Frame(frame) => frame.for_each(|slice| out.push(slice)),
            Response::Closing(frame, reason) => {
                frame.for_each(|slice| out.push(slice));
                drop((pipeline, out));
                shared.abandon_requests();
                shared.request_close(CloseMode::Flush, reason);
                return;
            }
        }
    }
}

async fn wait_for_response(shared: &Shared) {
    if matches!(shared.close_mode(), Some(CloseMode::Flush))
        && matches!(shared.close_reason(), CloseReason::Client)
    {
        let grace = async {
            sleep(HALF_CLOSE_GRACE).await;
            shared.request_close(CloseMode::Abort, CloseReason::Client);
        };
        or(shared.response_ready.wait(), grace).await;
    } else {
        shared.response_ready.wait().await;
    }
}

/// Sends as much as the socket accepts, and waits if the socket is full.
async fn send(shared: &Shared, socket: &Transport, counters: &Counters) -> std::io::Result<()> {
    let now_ms = crate::rt::clock::monotonic_ms();
    let (sent, outcome) = socket.send(&mut shared.out_queue.borrow_mut(), step_bytes(now_ms))?;
    counters.count_sent(sent);
    shared.update_response_budget();
    if sent > 0 {
        shared.last_activity_ms.set(now_ms);
    }
    match outcome {
        SendOutcome::All => return Ok(()),
        SendOutcome::Yield => {
            yield_now().await;
            return Ok(());
        }
        SendOutcome::Full => {}
    }
    let detaching = async {
        sleep(DETACH_AFTER).await;
        while shared.out_queue.borrow_mut().detach_from_buffers(DETACH_STEP_BYTES) {
            yield_now().await;
        }
        let waited = shared.out_queue.borrow().files_skipped_for();
        sleep(DETACH_FILES_AFTER.saturating_sub(waited)).await;
        while shared.out_queue.borrow_mut().detach(DETACH_STEP_BYTES) {
            yield_now().await;
        }
        std::future::pending().await
    };
    let sending = poll_fn(|context| {
        // Poll the event until it is pending, only to register the waker. Whether a close was requested is
        // read from `close_mode`.
        while pin!(shared.writer_close_requested.wait()).poll(context).is_ready() {}
        if shared.close_mode() == Some(CloseMode::Abort) {
            return Poll::Ready(Ok(0));
        }
        socket.poll_send(context, &mut shared.out_queue.borrow_mut())
    });
    let sent = or(sending, detaching).await?;
    counters.count_sent(sent);
    shared.update_response_budget();
    shared.last_activity_ms.set(crate::rt::clock::monotonic_ms());
    Ok(())
}
