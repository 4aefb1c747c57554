//! Adapts the library's readers, such as `Events`, `Watch` and `Subscription`, to the `Stream` trait, for use
//! with stream combinators.
//!
//! A reader's `next` future borrows the reader, so a stream cannot store both. The adapter moves the reader
//! into the future instead, and gets it back with each item.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

/// A future that owns a reader, and returns the next item together with the reader, or `None` at the end.
type NextItemFuture<R, T> = Pin<Box<dyn Future<Output = Option<(T, R)>> + Send>>;

/// A `Stream` of the items `T` of a reader `R`.
pub(crate) struct ReaderAsStream<R, T> {
    read_next: fn(R) -> NextItemFuture<R, T>,
    /// The read in progress, which owns the reader. `None` once the reader has ended.
    pending_read: Option<NextItemFuture<R, T>>,
}

impl<R, T> ReaderAsStream<R, T> {
    pub(crate) fn new(reader: R, read_next: fn(R) -> NextItemFuture<R, T>) -> Self {
        Self { read_next, pending_read: Some(read_next(reader)) }
    }
}

impl<R, T> Stream for ReaderAsStream<R, T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        let Some(pending_read) = &mut self.pending_read else { return Poll::Ready(None) };
        let output = ready!(pending_read.as_mut().poll(context));
        let (item, reader) = output.unzip();
        self.pending_read = reader.map(self.read_next);
        Poll::Ready(item)
    }
}

impl<R, T> fmt::Debug for ReaderAsStream<R, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Items").finish_non_exhaustive()
    }
}

/// Adds the method `into_stream` to a reader whose `next` method returns `Option<$item>`.
macro_rules! impl_into_stream {
    ($reader:ty, $item:ty) => {
        impl $reader {
            /// Converts this reader into a `Stream` from `futures-core`. The stream ends when
            /// [`next`](Self::next) would return `None`.
            pub fn into_stream(
                self,
            ) -> impl futures_core::Stream<Item = $item> + std::fmt::Debug + Send + Unpin + 'static {
                $crate::runtime::reader_as_stream::ReaderAsStream::new(self, |mut reader| {
                    Box::pin(async move { reader.next().await.map(|item| (item, reader)) })
                })
            }
        }
    };
}
pub(crate) use impl_into_stream;
