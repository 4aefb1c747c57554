//! Readers as streams, for programs that combine them with others.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use crate::events::{Events, Notice};
use crate::topics::{Delivery, Subscription};
use crate::watch::Watch;

/// The next item, and the reader to go on with. `None` at the end.
type NextItemFuture<R, T> = Pin<Box<dyn Future<Output = Option<(T, R)>> + Send>>;

/// A reader as a stream.
pub(crate) struct ReaderStream<R, T> {
    read_next: fn(R) -> NextItemFuture<R, T>,
    /// `None` after the end.
    pending_read: Option<NextItemFuture<R, T>>,
}

impl<R, T> ReaderStream<R, T> {
    pub(crate) fn new(reader: R, read: fn(R) -> NextItemFuture<R, T>) -> Self {
        Self { read_next: read, pending_read: Some(read(reader)) }
    }
}

impl<R, T> Stream for ReaderStream<R, T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        let Some(next) = &mut self.pending_read else { return Poll::Ready(None) };
        let read = ready!(next.as_mut().poll(context));
        let (item, reader) = read.unzip();
        self.pending_read = reader.map(self.read_next);
        Poll::Ready(item)
    }
}

impl<R, T> fmt::Debug for ReaderStream<R, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Items").finish_non_exhaustive()
    }
}

macro_rules! impl_into_stream {
    ($($reader:ty: $item:ty),+) => {$(
        impl $reader {
            /// This reader as a `Stream` of the crate `futures-core`, with all its combinators. It ends as `next` does.
            pub fn into_stream(self) -> impl Stream<Item = $item> + fmt::Debug + Send + Unpin + 'static {
                ReaderStream::new(self, |mut reader| {
                    Box::pin(async move { reader.next().await.map(|item| (item, reader)) })
                })
            }
        }
    )+};
}
impl_into_stream!(Events: Notice, Watch: Notice, Subscription: Delivery);
