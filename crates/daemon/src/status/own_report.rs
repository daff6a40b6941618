//! This cosigner's status for the work that repeats every second. The observer and all peers share
//! one copy, so that the signing thread takes at most two snapshots a second for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::types::MemberId;
use cosigner_engine::protocol::Misbehaviour;
use cosigner_monitor::Status;
use tokio::sync::Mutex;

use crate::status::source::StatusSource;

pub(super) const MAX_REPORT_AGE: Duration = Duration::from_millis(500);

pub(super) struct OwnReport {
    pub(super) made_at: Instant,
    /// Without the derived fields, which each reader fills in from its own view.
    pub(super) status: Status,
    pub(super) faults: BTreeMap<(MemberId, Misbehaviour), u64>,
}

#[derive(Clone, Default)]
pub(crate) struct OwnReportCache(Arc<Mutex<Option<Arc<OwnReport>>>>);

impl OwnReportCache {
    /// Returns `None` once the signing engine has stopped.
    pub(super) async fn get(&self, source: &StatusSource) -> Option<Arc<OwnReport>> {
        let mut cached = self.0.lock().await;
        if cached.as_ref().is_none_or(|report| report.made_at.elapsed() >= MAX_REPORT_AGE) {
            let engine = source.engine_status().await?;
            let status = source.own_status(&engine);
            let faults = engine.snapshot.faults;
            *cached = Some(Arc::new(OwnReport { made_at: Instant::now(), status, faults }));
        }
        cached.clone()
    }
}
