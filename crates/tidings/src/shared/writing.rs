//! Takes a request to write shared keys through the driver, which must not spend long on a large one.

use std::sync::Arc;

use tidings_core::{
    SharedBatch, SharedEffect, SharedError, SharedRecord, SharedWriteId, SharedWriter, Time, Value,
};
use tokio::sync::oneshot;

use super::packed_keys::PackedKeys;
use super::{SharedKeys, SharedWrite};
use crate::driver::Driver;
use crate::error::Error;

#[derive(Debug)]
pub(super) enum WriteRequest {
    Set { keys: Vec<(String, Value, u64)>, is_restore: bool },
    ImportPacked { keys: PackedKeys, pruned_prefix: Option<String>, is_restore: bool },
    Delete(String),
    DeletePrefix(String),
}

/// A batch that the node has accepted, and the channel that tells whether it has taken effect.
type Submitted = (SharedBatch, SharedWriteId, Option<oneshot::Receiver<bool>>);

impl WriteRequest {
    /// Finds mistakes that should not wait for the node to become ready.
    fn validate(&self) -> Result<(), SharedError> {
        match self {
            Self::Set { keys, .. } => {
                keys.iter().try_for_each(|(name, value, _)| SharedRecord::validate(name, value))
            }
            Self::Delete(name) => SharedRecord::validate(name, b""),
            Self::ImportPacked { .. } | Self::DeletePrefix(_) => Ok(()),
        }
    }

    /// Returns whether the driver can build the batch itself.
    fn is_small(&self) -> bool {
        match self {
            Self::Set { keys, .. } => keys.len() <= 1,
            Self::Delete(_) => true,
            Self::ImportPacked { .. } | Self::DeletePrefix(_) => false,
        }
    }

    fn writer(&self, driver: &Driver, now: Time) -> Result<SharedWriter, SharedError> {
        match self {
            Self::Set { is_restore: true, .. } | Self::ImportPacked { is_restore: true, .. } => {
                driver.core.shared_restorer(now)
            }
            Self::ImportPacked { .. } => driver.core.shared_importer(now),
            Self::Set { .. } | Self::Delete(_) | Self::DeletePrefix(_) => driver.core.shared_writer(now),
        }
    }

    fn build(&self, writer: &SharedWriter) -> Result<SharedBatch, SharedError> {
        match self {
            Self::Set { keys, .. } => writer.write(
                keys.iter().map(|(name, value, flags)| (name.as_str(), Some(value.as_bytes()), *flags)),
            ),
            Self::ImportPacked { keys, pruned_prefix: None, .. } => writer.write(keys.writes()),
            Self::ImportPacked { keys, pruned_prefix: Some(prefix), .. } => {
                writer.replace_prefix(prefix, keys.writes())
            }
            Self::Delete(name) => writer.write([(name.as_str(), None, 0)]),
            Self::DeletePrefix(prefix) => Ok(writer.delete_prefix(prefix)),
        }
    }
}

/// Like [`delete_prefix`](SharedKeys::delete_prefix), but takes any text, as Consul does.
pub async fn delete_starting_with(shared: &SharedKeys, prefix: &str) -> Result<Vec<SharedWrite>, Error> {
    let mut writes = shared.apply(WriteRequest::DeletePrefix(prefix.to_owned())).await?;
    let store = shared.ready_store().await?;
    let is_earlier_deletion = |record: &&SharedRecord| {
        record.is_deleted() && writes.binary_search_by(|write| write.record().cmp(&Some(record))).is_err()
    };
    let earlier: Vec<_> = store.records(prefix).filter(is_earlier_deletion).collect();
    if !earlier.is_empty() {
        let id = shared.node.run_in_driver(|driver, now| driver.core.confirm_shared_store(now)).await??;
        writes.extend(
            shared.new_writes(earlier.into_iter().map(|record| (record, SharedEffect::Unchanged)), id),
        );
        writes.sort_by(|one, other| one.record.cmp(&other.record));
    }
    Ok(writes)
}

impl SharedKeys {
    /// Carries out `request` in one step, and waits until its records are saved and visible.
    pub(super) async fn apply(&self, request: WriteRequest) -> Result<Vec<SharedWrite>, Error> {
        request.validate()?;
        let request = Arc::new(request);
        let (batch, id, outcome) = self.once_ready(|| self.submit(Arc::clone(&request))).await?;
        if !request.is_small() {
            // Freeing a large request takes time.
            self.run_blocking(move || drop(request)).await?;
        }
        if let Some(outcome) = outcome
            && !outcome.await.map_err(|_| Error::Stopped)?
        {
            return Err(SharedError::Disk.into());
        }
        Ok(self.new_writes(batch.effects(), id))
    }

    /// Returns the batch that `request` would write, or fails as it would.
    pub(super) async fn preview(&self, request: WriteRequest) -> Result<SharedBatch, Error> {
        let request = Arc::new(request);
        let batch = self.once_ready(|| self.build_in_background(Arc::clone(&request))).await?;
        let checked = batch.clone();
        self.node.inspect_state(move |view| view.core.check_shared_batch(&checked)).await??;
        Ok(batch)
    }

    async fn submit(&self, request: Arc<WriteRequest>) -> Result<Result<Submitted, SharedError>, Error> {
        if request.is_small() {
            let write = move |driver: &mut Driver, now| {
                let batch = request.build(&request.writer(driver, now)?)?;
                submit(driver, now, batch)
            };
            return self.node.run_in_driver(write).await;
        }
        let _turn = self.node.shared_link()?.batch_turn.lock().await;
        let batch = self.build_in_background(request).await?;
        self.node.run_in_driver(move |driver, now| submit(driver, now, batch?)).await
    }

    async fn build_in_background(
        &self,
        request: Arc<WriteRequest>,
    ) -> Result<Result<SharedBatch, SharedError>, Error> {
        let begin = move |driver: &mut Driver, now| (request.writer(driver, now), request);
        let (writer, request) = self.node.run_in_driver(begin).await?;
        self.run_blocking(move || request.build(&writer?)).await
    }
}

/// Returns the records of `writes`, each with what it did to its key.
pub fn effects(writes: &[SharedWrite]) -> impl Iterator<Item = (&SharedRecord, SharedEffect)> {
    writes.iter().filter_map(|write| Some((write.record()?, write.effect)))
}

fn submit(driver: &mut Driver, now: Time, batch: SharedBatch) -> Result<Submitted, SharedError> {
    let id = driver.core.submit_shared(now, &batch)?;
    let outcome = (!batch.is_empty()).then(|| driver.shared_keys.follow_write(id));
    Ok((batch, id, outcome))
}

#[cfg(test)]
mod tests {
    use crate::testing::Network;
    use crate::{Error, Node};

    #[tokio::test]
    async fn concurrent_requests_take_effect_one_after_the_other() -> Result<(), Error> {
        let node = Node::builder("ann").network(&Network::new()).shared_keys(true).start().await?;
        node.found().await?;
        let shared = node.shared()?;
        let keys =
            |names: &[&str]| Vec::from_iter(names.iter().map(|name| ((*name).to_owned(), "1".into(), 0)));
        shared.set_all(keys(&["route/a"])).await?;
        tokio::try_join!(biased; shared.set_all(keys(&["route/a", "route/b"])), shared.delete_prefix("route/"))?;
        assert_eq!(shared.list("route/").await?.records, []);
        Ok(())
    }
}
