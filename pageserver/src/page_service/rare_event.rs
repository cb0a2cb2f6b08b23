//! Waits for an event in a loop that runs for every page request.

use futures::{StreamExt, stream::FuturesUnordered};

/// Polls `event` only after it has signaled progress.
///
/// A `select!` polls all its branches whenever one of them is woken. Cancellation tokens and watch channels take a
/// mutex at each poll, which all connections would share.
pub async fn when_signaled<F: Future>(event: F) -> F::Output {
    FuturesUnordered::from_iter([event]).select_next_some().await
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::poll_fn, pin::pin};

    use futures::FutureExt;

    use super::*;

    #[test]
    fn the_event_is_polled_only_after_its_signal() {
        let (polls, (sender, mut receiver)) = (Cell::new(0), futures::channel::oneshot::channel());
        let mut event = pin!(when_signaled(poll_fn(|context| {
            polls.set(polls.get() + 1);
            receiver.poll_unpin(context)
        })));
        (0..100).for_each(|_| assert!(event.as_mut().now_or_never().is_none()));
        sender.send(7).unwrap();
        assert_eq!((event.now_or_never(), polls.get()), (Some(Ok(7)), 2));
    }
}
