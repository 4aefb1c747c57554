//! A running node.

use std::collections::BTreeMap;
use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;
use tidings::internal::builder::{check_safety, in_python, installation_dir, seeds_are_hosts};
use tidings::internal::shared::{SavedMap, has_whole_store, retire_saved, saved_map};
use tidings::internal::{
    are_other_machines_gone, expects_other_machine, found_on_own_machine, restore_key_files,
    set_misses_other_machine, set_rate_limit_head_start,
};
use tidings::shared::{SharedReader, SharedWrite};
use tidings::{Error, MemberState, NodeName, Value};

use crate::counters;
use crate::errors::{describe, reword, to_exception};
use crate::future::Future;
use crate::process_local::ProcessLocal;
use crate::rate_limit::RateLimit;
use crate::stream::{Source, Stream};
use crate::watch::Watch;

#[pyclass(frozen, module = "tidings._native")]
pub(crate) struct Node {
    node: ProcessLocal<tidings::Node>,
    keys: ProcessLocal<SharedReader>,
    /// Is false if the disk was full when the node started.
    #[pyo3(get)]
    has_data_dir: bool,
}

const FULL_DISK_PROBLEM: &str = "the disk was full when this process started, so it saves nothing and cannot write \
    keys: free some space, and then restart the process";

#[pyfunction]
pub(crate) fn start(
    name: &str,
    cluster: &str,
    data_dir: PathBuf,
    listen: &str,
    seeds: Vec<String>,
    key: &str,
    adopted_key: Option<String>,
) -> PyResult<Future> {
    let builder = in_python(seeds_are_hosts(tidings::Node::builder(name)));
    let mut builder = installation_dir(builder, data_dir.parent().unwrap_or(&data_dir))
        .cluster(cluster)
        .listen(listen.parse::<SocketAddr>()?)
        .seeds(seeds)
        .encryption_keys(key)
        .shared_keys(true)
        .remember_peers(false)
        .expect_others(true)
        .dedicated_thread(true);
    if let Some(fingerprint) = adopted_key {
        builder = builder.adopt_key(fingerprint);
    }
    let started = async move {
        let with_data_dir = builder.clone().data_dir(data_dir);
        let result = match with_data_dir.clone().start().await {
            // The host has been renamed since this slot was last used.
            Err(Error::DataDirOfAnother { owner, .. }) => {
                with_data_dir.clone().renamed_from(owner).start().await
            }
            result => result,
        };
        let (node, has_data_dir) = match result {
            Err(Error::DataDir { source, .. }) if matches!(source.kind(), StorageFull | QuotaExceeded) => {
                // The node still merges the saved keys, which must be those of its installation.
                check_safety(&with_data_dir).await?;
                (builder.in_memory().start().await?, false)
            }
            result => (result?, true),
        };
        let keys = ProcessLocal::new(node.shared()?.reader()?);
        Ok(Node { keys, node: ProcessLocal::new(node), has_data_dir })
    };
    Ok(Future::new(async { started.await.map_err(|error: Error| to_exception(error)) }))
}

/// Waits until `writes` are confirmed, or until no node could do that. Returns false if another machine should have.
async fn are_safe(
    node: &tidings::Node,
    writes: impl IntoIterator<Item = SharedWrite>,
) -> Result<bool, Error> {
    for write in writes {
        if !write.confirmed_or_alone().await? {
            return Ok(!expects_other_machine(node).await?);
        }
    }
    Ok(true)
}

impl Node {
    fn check_writable(&self) -> PyResult<()> {
        if self.has_data_dir { Ok(()) } else { Err(crate::errors::Error::new_err(FULL_DISK_PROBLEM)) }
    }

    fn call<T, F>(&self, operation: impl FnOnce(tidings::Node) -> F) -> PyResult<Future>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
        F: std::future::Future<Output = Result<T, Error>> + Send + 'static,
    {
        let future = operation(self.node.get()?.clone());
        Ok(Future::new(async { future.await.map_err(to_exception) }))
    }
}

#[pymethods]
impl Node {
    #[getter]
    fn name(&self) -> PyResult<&str> {
        Ok(self.node.get()?.name().as_str())
    }

    #[getter]
    fn address(&self) -> PyResult<String> {
        Ok(self.node.get()?.address().to_string())
    }

    #[getter]
    fn has_loaded_keys(&self) -> PyResult<bool> {
        Ok(saved_map(self.node.get()?).map_err(to_exception)? == SavedMap::Present)
    }

    /// Python checks for a fork whenever it looks up the process's node.
    fn get<'py>(&self, py: Python<'py>, key: &str) -> PyResult<Option<Bound<'py, PyBytes>>> {
        let record = self.keys.get_unchecked().get(key).map_err(to_exception)?;
        Ok(record.map(|record| PyBytes::new(py, record.value())))
    }

    fn get_prefix(&self, prefix: &str) -> PyResult<BTreeMap<String, Vec<u8>>> {
        let records = self.keys.get()?.list(prefix).map_err(to_exception)?;
        Ok(records.iter().map(|record| (record.name().to_owned(), record.value().to_vec())).collect())
    }

    fn write(&self, key: String, value: Option<&[u8]>) -> PyResult<Future> {
        self.check_writable()?;
        let value = value.map(Value::from);
        self.call(async move |node| {
            let write = match value {
                Some(value) => node.shared()?.set(&key, value).await?,
                None => node.shared()?.delete(&key).await?,
            };
            are_safe(&node, [write]).await
        })
    }

    fn set_many(&self, values: Vec<(String, PyBackedBytes)>) -> PyResult<Future> {
        self.check_writable()?;
        let keys = values.into_iter().map(|(key, value)| (key, Value::from(&*value), 0)).collect();
        self.call(async move |node| are_safe(&node, node.shared()?.set_all(keys).await?).await)
    }

    fn delete_prefix(&self, prefix: String) -> PyResult<Future> {
        self.check_writable()?;
        self.call(async move |node| are_safe(&node, node.shared()?.delete_prefix(&prefix).await?).await)
    }

    fn watch(&self, prefix: String) -> PyResult<Future> {
        self.call(async move |node| Ok(Stream::new(Source::Watch(Watch::new(&node.shared()?, prefix)))))
    }

    fn publish(&self, topic: String, value: &[u8]) -> PyResult<Future> {
        let value = Value::from(value);
        self.call(async move |node| node.publish(topic, value).await)
    }

    fn subscribe(&self, topic: String) -> PyResult<Future> {
        self.call(async move |node| {
            Ok(Stream::new(Source::Subscription(node.subscribe(topic).await?.into())))
        })
    }

    fn rate_limit(
        &self,
        name: String,
        per_second: f64,
        burst: Option<f64>,
        head_start: f64,
    ) -> PyResult<Future> {
        let burst = burst.map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX));
        let head_start = Duration::try_from_secs_f64(head_start).unwrap_or_default();
        self.call(async move |node| {
            set_rate_limit_head_start(&node, head_start);
            Ok(RateLimit(ProcessLocal::new(node.rate_limit(&name, per_second).await?.with_burst(burst))))
        })
    }

    fn counters(&self, other_data_dirs: Vec<PathBuf>) -> PyResult<Future> {
        self.call(|node| counters::load(node, other_data_dirs))
    }

    fn route(&self, key: Vec<u8>) -> PyResult<Future> {
        self.call(async move |node| {
            let ring = node.ring().await?;
            let descriptions = node.descriptions().await?;
            let is_python =
                |name: &&NodeName| descriptions.get(*name).is_some_and(|description| description.python);
            let owner = ring.owners(key, usize::MAX).into_iter().find(is_python);
            owner.map(ToString::to_string).ok_or(Error::Stopped)
        })
    }

    fn members(&self) -> PyResult<Future> {
        self.call(async |node| {
            let members =
                node.members().await?.into_iter().filter(|member| member.standing != MemberState::Departed);
            let to_tuple = |member: tidings::Member| {
                (member.name.to_string(), member.address.to_string(), member.standing == MemberState::Live)
            };
            Ok(members.map(to_tuple).collect::<Vec<_>>())
        })
    }

    fn warnings(&self) -> PyResult<Future> {
        let disk_problem = (!self.has_data_dir).then(|| FULL_DISK_PROBLEM.to_owned());
        self.call(async move |node| {
            let warnings = node.status().await?.warnings;
            Ok(warnings.iter().map(|text| reword(text)).chain(disk_problem).collect::<Vec<_>>())
        })
    }

    fn ready(&self) -> PyResult<Future> {
        self.call(async |node| node.shared()?.ready().await)
    }

    fn not_ready_reason(&self) -> PyResult<Future> {
        self.call(async |node| {
            Ok(node.shared()?.status().await?.not_ready.map(|error| describe(&error.into())))
        })
    }

    fn has_keys(&self) -> PyResult<Future> {
        self.call(async |node| Ok(node.shared()?.status().await?.is_holder))
    }

    fn has_whole_store(&self) -> PyResult<Future> {
        self.call(async |node| has_whole_store(&node.shared()?).await)
    }

    fn has_key_mismatch(&self) -> PyResult<Future> {
        self.call(async |node| node.has_key_mismatch().await)
    }

    fn restore_key_files(&self) -> PyResult<Future> {
        self.call(async |node| restore_key_files(&node).await)
    }

    fn merge_saved(&self, data_dir: PathBuf, is_vacant: bool) -> PyResult<Future> {
        self.call(async move |node| {
            let keys = node.shared()?;
            let result = if is_vacant {
                retire_saved(&keys, data_dir).await
            } else {
                keys.merge_saved(data_dir).await.map(drop)
            };
            match result {
                Err(Error::DataDir { path, source }) => Ok(Some((path, source.to_string()))),
                result => result.map(|()| None),
            }
        })
    }

    fn found(&self) -> PyResult<Future> {
        self.call(async |node| found_on_own_machine(&node).await)
    }

    fn are_other_machines_gone(&self) -> PyResult<Future> {
        self.call(async |node| are_other_machines_gone(&node).await)
    }

    fn set_misses_other_machine(&self, misses_other_machine: bool) -> PyResult<Future> {
        self.call(async move |node| set_misses_other_machine(&node, misses_other_machine).await)
    }

    fn set_seeds(&self, seeds: Vec<String>) -> PyResult<Future> {
        self.call(async move |node| node.set_seeds(seeds).await)
    }

    fn join(&self, seeds: Vec<String>) -> PyResult<Future> {
        self.call(async move |node| node.join(seeds).await.map(drop))
    }

    fn seed_addresses(&self) -> PyResult<Future> {
        self.call(async |node| {
            let mut addresses = BTreeMap::<_, Vec<_>>::new();
            for contact in node.seeds().await? {
                addresses
                    .entry(contact.seed)
                    .or_default()
                    .extend(contact.addresses.iter().map(ToString::to_string));
            }
            Ok(addresses)
        })
    }

    fn leave(&self) -> PyResult<Future> {
        self.call(async |node| node.leave().await)
    }

    fn stop(&self) -> PyResult<Future> {
        self.call(async |node| {
            node.stop().await;
            Ok(())
        })
    }

    fn stop_error(&self) -> PyResult<Option<String>> {
        Ok(self.node.get()?.stop_error().as_ref().map(describe))
    }
}
