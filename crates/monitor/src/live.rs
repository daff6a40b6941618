//! The server-sent event stream that updates the status page every second.
//!
//! One sampler serves all streams, and sleeps while there are none.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::Event;
use axum::response::{IntoResponse, Sse};
use cosigner_core::types::MemberId;
use cosigner_engine::history::Vote;
use futures_util::stream::{self, Stream, StreamExt as _};
use serde_json::json;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};

use super::findings::group;
use super::overview::{headline, overview};
use super::source::Source;
use super::status::{Level, Status};
use super::view::View;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const MAX_STREAMS: usize = 16;

/// The JSON messages of one sample, by topic.
type Sample = Arc<BTreeMap<String, String>>;

#[derive(Clone)]
pub(crate) struct LiveUpdates {
    samples: Arc<watch::Sender<Option<Sample>>>,
    wake_sampler: Arc<Notify>,
    stream_permits: Arc<Semaphore>,
    stopping: watch::Receiver<bool>,
}

impl LiveUpdates {
    pub(crate) fn new(stopping: watch::Receiver<bool>) -> Self {
        Self {
            samples: Arc::new(watch::Sender::new(None)),
            wake_sampler: Arc::default(),
            stream_permits: Arc::new(Semaphore::new(MAX_STREAMS)),
            stopping,
        }
    }

    pub(crate) async fn sample(self, source: impl Source) -> Infallible {
        loop {
            if self.samples.receiver_count() == 0 {
                // Clear the sample, so that the next stream does not start with stale data.
                self.samples.send_replace(None);
                self.wake_sampler.notified().await;
            }

            let view = source.view().await;
            self.samples.send_replace(Some(Arc::new(messages(&view))));
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }
}

pub(crate) async fn events(
    State(live): State<LiveUpdates>,
    headers: HeaderMap,
) -> Result<impl IntoResponse, (StatusCode, &'static str)> {
    // Another site cannot read a stream, but it could use up all the permits.
    if is_cross_origin(&headers) {
        return Err((StatusCode::FORBIDDEN, "cross-site requests are not allowed\n"));
    }

    let permit = Arc::clone(&live.stream_permits).try_acquire_owned();
    let permit = permit
        .map_err(|_| (StatusCode::SERVICE_UNAVAILABLE, "too many status pages are open\n"))?;

    let samples = live.samples.subscribe();
    live.wake_sampler.notify_one();
    let mut stopping = live.stopping;
    let stopped = async move {
        // A dropped sender also means stop.
        let _ = stopping.wait_for(|stopping| *stopping).await;
    };

    // Without this header, nginx buffers the response until the stream ends.
    let unbuffered = [("x-accel-buffering", "no")];
    Ok((unbuffered, Sse::new(changes(samples, permit).take_until(stopped))))
}

/// Whether a page from another origin sent the request. Browsers send `Sec-Fetch-Site` only to
/// loopback and HTTPS addresses, so `Origin` is checked too.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    let header = |name: &str| headers.get(name).map(|value| value.as_bytes());
    let site = header("sec-fetch-site");
    let origin = header("origin").and_then(|origin| {
        origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"))
    });
    matches!(site, Some(b"cross-site" | b"same-site"))
        || (header("origin").is_some() && (origin.is_none() || origin != header("host")))
}

/// Streams the current state, then each message that differs from the previous one on its topic.
fn changes(
    samples: watch::Receiver<Option<Sample>>,
    permit: OwnedSemaphorePermit,
) -> impl Stream<Item = Result<Event, Infallible>> {
    let start = (samples, Sample::default(), permit);
    let changed = stream::unfold(start, |(mut samples, seen, permit)| async move {
        let is_new = |latest: &Option<Sample>| {
            latest.as_ref().is_some_and(|latest| !Arc::ptr_eq(latest, &seen))
        };
        let sample = samples.wait_for(is_new).await.ok()?.clone()?;
        let updates = sample.iter().filter(|(topic, message)| seen.get(*topic) != Some(*message));
        let updates: Vec<_> =
            updates.map(|(_, message)| Ok(Event::default().data(message))).collect();
        Some((stream::iter(updates), (samples, sample, permit)))
    });
    changed.flatten()
}

/// Builds one message for each chain and one for the cluster. The cluster message contains the
/// time, so it is sent with every sample.
fn messages(view: &View) -> BTreeMap<String, String> {
    let findings = &view.findings;
    let rows = overview(view);
    let member = |(id, status): (&MemberId, &Result<_, String>)| match status {
        Ok(status) => json!({ "id": id.get(), "status": status }),
        Err(error) => json!({ "id": id.get(), "silent": error }),
    };
    let cluster = json!({
        "me": view.me.get(),
        "now": view.now.0,
        "level": findings.first().map_or(Level::Well, |worst| worst.level),
        "headline": headline(findings, &rows),
        "concerns": group(findings),
        "overview": rows,
        "margin": view.own().and_then(Status::margin),
        "members": view.members.iter().map(member).collect::<Vec<_>>(),
    });

    let chain_message = |(chain, votes): (&String, &Vec<Vote>)| {
        (format!("chain {chain}"), json!({ "chain": chain, "votes": votes }).to_string())
    };
    let cluster = [("cluster".to_owned(), cluster.to_string())];
    cluster.into_iter().chain(view.votes.iter().map(chain_message)).collect()
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn cross_origin_event_stream_requests_are_detected() {
        let is_rejected = |headers: &[(&'static str, &'static str)]| {
            let headers = headers
                .iter()
                .map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value)));
            is_cross_origin(&headers.collect())
        };

        let here = ("host", "10.0.0.11:2223");
        for own in [
            None,
            Some(("sec-fetch-site", "same-origin")),
            Some(("origin", "http://10.0.0.11:2223")),
        ] {
            let own: Vec<_> = [here].into_iter().chain(own).collect();
            assert!(!is_rejected(&own), "{own:?}");
        }

        for (name, other) in [
            ("sec-fetch-site", "cross-site"),
            ("origin", "http://site.example"),
            ("origin", "null"),
        ] {
            assert!(is_rejected(&[here, (name, other)]), "{name}: {other}");
        }
    }
}
