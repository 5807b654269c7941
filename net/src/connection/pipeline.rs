//! Tracks the requests of one connection from arrival to response. Decides which requests may start, and
//! which response is sent next.
//!
//! Pure; owned by one connection. Each request gets a slot (`ResponseSlot`) in arrival order. Responses fill the
//! slots in any order, but are taken only from the front, so they are sent in request order. Invariant: while
//! a request that is not pipelined is in flight, no other request is.

use std::collections::VecDeque;

use super::{CloseReason, ResponseFrame};

/// The response that fills a slot.
#[derive(Debug)]
pub(super) enum Response {
    /// Bytes to send; none for a request that gets no response.
    Frame(ResponseFrame),
    /// The last bytes to send, if any, before the connection closes. Nothing after this slot is sent.
    Closing(ResponseFrame, CloseReason),
}

#[derive(Debug)]
enum ResponseSlot {
    InFlight { request_bytes: usize },
    Filled(Response),
}

#[derive(Debug, Default)]
pub(super) struct Pipeline {
    slots: VecDeque<ResponseSlot>,
    /// Sequence number of the first slot.
    first_sequence: u64,
    in_flight_count: usize,
    /// The in-flight request that must run alone, if any.
    exclusive_sequence: Option<u64>,
    request_bytes: usize,
    /// Bytes of responses that have not been taken.
    response_bytes: usize,
}

impl Response {
    fn bytes(&self) -> usize {
        match self {
            Self::Frame(frame) | Self::Closing(frame, _) => frame.len_bytes(),
        }
    }
}

impl Pipeline {
    /// Whether a request may start. A pipelined request may run alongside other pipelined requests, and any
    /// other request must run alone.
    pub(super) fn may_start(&self, pipelined: bool) -> bool {
        if pipelined { self.exclusive_sequence.is_none() } else { self.in_flight_count == 0 }
    }

    /// Returns the number of requests without a response.
    pub(super) fn in_flight_count(&self) -> usize {
        self.in_flight_count
    }

    /// Returns the total bytes of the requests without a response.
    pub(super) fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    /// Returns the total bytes of queued responses, including those that wait for an earlier request to
    /// complete.
    pub(super) fn response_bytes(&self) -> usize {
        self.response_bytes
    }

    /// Whether every request has completed and every response has been taken.
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns the number of slots, filled or not.
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Allocates a slot for a request and returns its sequence number.
    pub(super) fn allocate_slot(&mut self, request_bytes: usize, pipelined: bool) -> u64 {
        assert!(self.may_start(pipelined), "a request started alongside one that must run alone");
        let sequence = self.first_sequence + self.slots.len() as u64;
        self.slots.push_back(ResponseSlot::InFlight { request_bytes });
        self.in_flight_count += 1;
        self.request_bytes += request_bytes;
        if !pipelined {
            self.exclusive_sequence = Some(sequence);
        }
        sequence
    }

    /// Stops counting the size of a request that is in flight, and returns it.
    pub(super) fn take_request_bytes(&mut self, sequence: u64) -> usize {
        let index = sequence.checked_sub(self.first_sequence).and_then(|index| usize::try_from(index).ok());
        let Some(ResponseSlot::InFlight { request_bytes }) =
            index.and_then(|index| self.slots.get_mut(index))
        else {
            return 0;
        };
        self.request_bytes -= *request_bytes;
        std::mem::take(request_bytes)
    }

    /// Fills a slot. Returns the size of its request in bytes, or `None` if the slot was already filled.
    pub(super) fn fill(&mut self, sequence: u64, response: Response) -> Option<usize> {
        let index = usize::try_from(sequence.checked_sub(self.first_sequence)?).ok()?;
        let slot = self.slots.get_mut(index)?;
        let ResponseSlot::InFlight { request_bytes } = *slot else {
            return None;
        };
        self.response_bytes += response.bytes();
        *slot = ResponseSlot::Filled(response);
        self.in_flight_count -= 1;
        self.request_bytes -= request_bytes;
        if self.exclusive_sequence == Some(sequence) {
            self.exclusive_sequence = None;
        }
        Some(request_bytes)
    }

    /// Discards all requests, because nothing after a [`Response::Closing`] gets a response. Returns the bytes of
    /// the in-flight requests. Sequence numbers keep increasing, so a late response finds no slot.
    pub(super) fn discard_all(&mut self) -> usize {
        self.first_sequence += self.slots.len() as u64;
        self.slots.clear();
        self.in_flight_count = 0;
        self.response_bytes = 0;
        self.exclusive_sequence = None;
        std::mem::take(&mut self.request_bytes)
    }

    /// Takes the next response that is ready to be sent.
    pub(super) fn take_next(&mut self) -> Option<Response> {
        if !matches!(self.slots.front(), Some(ResponseSlot::Filled(_))) {
            return None;
        }
        self.first_sequence += 1;
        match self.slots.pop_front() {
            Some(ResponseSlot::Filled(response)) => {
                self.response_bytes -= response.bytes();
                Some(response)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::prelude::*;

    fn frame(sequence: u64) -> Response {
        Response::Frame(Bytes::copy_from_slice(&sequence.to_be_bytes()).into())
    }

    fn drain(pipeline: &mut Pipeline) -> Vec<u64> {
        let mut numbers = Vec::new();
        while let Some(Response::Frame(frame)) = pipeline.take_next() {
            frame.for_each(|slice| numbers.push(u64::from_be_bytes(slice[..].try_into().unwrap())));
        }
        numbers
    }

    #[test]
    fn responses_are_taken_in_request_order() {
        let mut pipeline = Pipeline::default();
        for sequence in 0..4 {
            assert_eq!(pipeline.allocate_slot(10, true), sequence);
        }
        assert_eq!(pipeline.fill(2, frame(2)), Some(10));
        assert_eq!(pipeline.fill(1, frame(1)), Some(10));
        assert!(drain(&mut pipeline).is_empty());
        assert_eq!((pipeline.in_flight_count(), pipeline.request_bytes(), pipeline.len()), (2, 20, 4));
        pipeline.fill(0, frame(0));
        assert_eq!(drain(&mut pipeline), [0, 1, 2]);
        assert_eq!(pipeline.fill(1, frame(9)), None, "a slot cannot be filled twice");
        pipeline.fill(3, frame(3));
        assert_eq!(drain(&mut pipeline), [3]);
        assert!(pipeline.is_empty());
    }

    #[test]
    fn non_pipelined_request_runs_alone() {
        let mut pipeline = Pipeline::default();
        let produce = pipeline.allocate_slot(1, true);
        assert!(pipeline.may_start(true) && !pipeline.may_start(false));
        pipeline.fill(produce, frame(produce));
        // The request only has to be complete. Its response need not have been sent.
        assert!(pipeline.may_start(false));
        let fetch = pipeline.allocate_slot(1, false);
        assert!(!pipeline.may_start(true) && !pipeline.may_start(false));
        pipeline.fill(fetch, frame(fetch));
        assert!(pipeline.may_start(true));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn any_order_of_completion_gives_the_order_of_requests(
            order in Just((0..50u64).collect::<Vec<_>>()).prop_shuffle(),
        ) {
            let mut pipeline = Pipeline::default();
            for _ in &order {
                pipeline.allocate_slot(1, true);
            }
            let mut left = Vec::new();
            for number in order {
                pipeline.fill(number, frame(number));
                left.extend(drain(&mut pipeline));
            }
            prop_assert_eq!(left, (0..50).collect::<Vec<_>>());
            prop_assert_eq!(pipeline.request_bytes(), 0);
        }
    }
}
