//! Renders `/metrics` from a table with one entry for each metric.
//!
//! Counters are updated after each reply, and gauges are read at each scrape. Labels contain only
//! names from the settings and the member list, and a few fixed codes. They never contain a height,
//! a hash or anything else that a node or a peer can choose.

mod table;

use std::collections::BTreeMap;
use std::fmt;

use cosigner_core::types::{ChainId, MemberId, UnixMillis};
use cosigner_engine::history::InBlock;
use cosigner_engine::signing::Misbehaviour;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::durations::Durations;
use super::request_stats::RequestStats;
use super::status::Status;
use table::TABLE;

pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Clone, Debug)]
pub struct Sample {
    /// The same data as `/status`.
    pub status: Status,
    pub request_stats: RequestStats,
    pub faults: BTreeMap<(MemberId, Misbehaviour), u64>,
    pub started: UnixMillis,
    /// The chains that `cosigner chain remove` has removed.
    pub removed_chains: Vec<ChainId>,
    pub writes: BTreeMap<ChainId, Durations>,
    /// For each chain with `rpc`, how many blocks this cosigner has compared, by outcome.
    pub compared: BTreeMap<ChainId, BTreeMap<InBlock, u64>>,
}

type Labels = &'static [&'static str];
type Rows = Box<dyn Fn(&Sample) -> Vec<Row> + Send + Sync>;

pub struct Metric {
    /// The name, for counters without `_total`.
    pub name: &'static str,
    pub kind: MetricType,
    pub labels: Labels,
    pub help: &'static str,
    rows: Rows,
}

/// One series: the values of its labels, and its own value.
struct Row(Vec<String>, Value);

enum Value {
    Count(u64),
    Number(i64),
    Real(f64),
    Durations(Durations),
}

/// All exported metrics, in the order of the export.
pub fn descriptions() -> impl Iterator<Item = &'static Metric> {
    TABLE.iter()
}

pub(crate) fn render(sample: Sample) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(sample));
    let mut out = String::new();
    text::encode(&mut out, &registry)?;
    Ok(out)
}

impl Collector for Sample {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for metric in TABLE.iter() {
            let mut family =
                encoder.encode_descriptor(metric.name, metric.help, None, metric.kind)?;
            for Row(values, value) in (metric.rows)(self) {
                if metric.labels.is_empty() {
                    value.encode(&mut family)?;
                    continue;
                }
                let labels: Vec<(&str, String)> =
                    metric.labels.iter().copied().zip(values).collect();
                value.encode(&mut family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

impl Value {
    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => encoder.encode_counter::<NoLabelSet, _, u64>(count, None),
            Self::Number(number) => encoder.encode_gauge(number),
            Self::Real(real) => encoder.encode_gauge(real),
            Self::Durations(durations) => encoder.encode_histogram::<NoLabelSet>(
                durations.sum,
                durations.count,
                &durations.buckets(),
                None,
            ),
        }
    }
}

#[cfg(test)]
mod tests;
