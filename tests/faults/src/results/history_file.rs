//! Saves a run's history as JSON Lines, so that it can be searched with `grep` and judged again.

use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::cluster::service_layout::Instance;
use crate::results::run_history::{
    ClusterCondition, Delivery, History, Key, Lookup, Node, Port, Publication, Read, ResourceSample, Route,
    TimelineEvent, Write,
};
use crate::results::time_set::{ElapsedSecs, Span};

/// One line of the file.
#[derive(Serialize, Deserialize)]
enum Record {
    Run { started_at: Option<SystemTime>, ended_at: ElapsedSecs },
    Condition(ClusterCondition, Vec<Span>),
    Instance(Port, Instance),
    Event(TimelineEvent),
    ProcessFailure(TimelineEvent),
    Lookup(Lookup),
    Route(Route),
    Writes(Key, Vec<Write>),
    Read(Read),
    Publications(Node, Vec<Publication>),
    Deliveries((Node, Node), Vec<(ElapsedSecs, Delivery)>),
    Samples((Node, u32), Vec<ResourceSample>),
}

pub(crate) fn save(history: History, path: &Path) -> Result<()> {
    let History { started_at, ended_at, .. } = history;
    let records = [Record::Run { started_at, ended_at }]
        .into_iter()
        .chain(
            history.condition_spans.into_iter().map(|(condition, spans)| Record::Condition(condition, spans)),
        )
        .chain(history.instances.into_iter().map(|(port, instance)| Record::Instance(port, instance)))
        .chain(history.events.into_iter().map(Record::Event))
        .chain(history.process_failures.into_iter().map(Record::ProcessFailure))
        .chain(history.lookups.into_iter().map(Record::Lookup))
        .chain(history.routes.into_iter().map(Record::Route))
        .chain(history.writes.into_iter().map(|(key, writes)| Record::Writes(key, writes)))
        .chain(history.reads.into_iter().map(Record::Read))
        .chain(history.publications.into_iter().map(|(node, sent)| Record::Publications(node, sent)))
        .chain(history.deliveries.into_iter().map(|(nodes, received)| Record::Deliveries(nodes, received)))
        .chain(
            history.resource_samples.into_iter().map(|(process, samples)| Record::Samples(process, samples)),
        );
    let mut writer = BufWriter::new(File::create(path)?);
    for record in records {
        serde_json::to_writer(&mut writer, &record)?;
        writeln!(writer)?;
    }
    Ok(writer.flush()?)
}

pub(crate) fn load(path: &Path) -> Result<History> {
    let file = File::open(path).with_context(|| format!("could not open {}", path.display()))?;
    let mut history = History::default();
    for line in BufReader::new(file).lines() {
        let record = serde_json::from_str(&line?)
            .with_context(|| format!("{} is not a history of this version of the test", path.display()))?;
        match record {
            Record::Run { started_at, ended_at } => history = History { started_at, ended_at, ..history },
            Record::Condition(condition, spans) => history.condition_spans.extend([(condition, spans)]),
            Record::Instance(port, instance) => history.instances.extend([(port, instance)]),
            Record::Event(event) => history.events.push(event),
            Record::ProcessFailure(event) => history.process_failures.push(event),
            Record::Lookup(lookup) => history.lookups.push(lookup),
            Record::Route(route) => history.routes.push(route),
            Record::Writes(key, writes) => history.writes.extend([(key, writes)]),
            Record::Read(read) => history.reads.push(read),
            Record::Publications(node, sent) => history.publications.extend([(node, sent)]),
            Record::Deliveries(nodes, received) => history.deliveries.extend([(nodes, received)]),
            Record::Samples(process, samples) => history.resource_samples.extend([(process, samples)]),
        }
    }
    Ok(history)
}
