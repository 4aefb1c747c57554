//! Subscriptions and watches.

use std::sync::Arc;

use pyo3::prelude::*;
use tidings::topics::{Delivery, Subscription, Topic};
use tokio::sync::Mutex;

use crate::errors::{Closed, to_exception};
use crate::event::Event;
use crate::future::Future;
use crate::process_local::ProcessLocal;
use crate::watch::{Watch, WatchedKeys};

#[pyclass(frozen, module = "tidings._native")]
pub(crate) struct Stream {
    source: ProcessLocal<Arc<Mutex<Source>>>,
    closed: Event,
}

pub(crate) enum Source {
    Subscription(Box<Subscription>),
    Watch(Watch),
}

#[derive(IntoPyObject)]
enum Item {
    Message(String, Vec<u8>),
    Gap(String, Option<u64>),
    Keys(WatchedKeys),
}

impl Stream {
    pub(crate) fn new(source: Source) -> Self {
        Self { source: ProcessLocal::new(Arc::new(Mutex::new(source))), closed: Event::new() }
    }
}

#[pymethods]
impl Stream {
    fn next(&self) -> PyResult<Future> {
        let source = Arc::clone(self.source.get()?);
        let closed = self.closed.until_set()?;
        Ok(Future::new(async move {
            let item = tokio::select! {
                biased;
                () = closed => None,
                item = async { source.lock().await.next().await } => item,
            };
            item.ok_or_else(|| Closed::new_err("the stream is closed"))
        }))
    }

    fn close(&self) -> PyResult<()> {
        self.closed.set()
    }
}

impl Source {
    async fn next(&mut self) -> Option<Item> {
        match self {
            Self::Watch(watch) => watch.next().await.map(Item::Keys),
            Self::Subscription(subscription) => loop {
                match subscription.next().await? {
                    Delivery::Message(message) => {
                        return Some(Item::Message(
                            message.node.to_string(),
                            message.value.as_bytes().to_vec(),
                        ));
                    }
                    Delivery::Gap(gap) => return Some(Item::Gap(gap.node.to_string(), gap.missed)),
                    _ => {}
                }
            },
        }
    }
}

#[pyfunction]
pub(crate) fn validate_topic(topic: &str) -> PyResult<()> {
    Topic::new(topic).map(drop).map_err(to_exception)
}
