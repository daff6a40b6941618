//! The stream behind the page: what has changed, every second.
//!
//! One sampler serves all streams, and rests while there is none.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::Event;
use axum::response::{IntoResponse, Sse};
use futures_util::stream::{self, Stream, StreamExt as _};
use serde_json::json;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};

use super::overview::overview;
use super::source::Source;
use super::status::{Level, Status};
use super::view::View;
use crate::history::Vote;
use crate::types::MemberId;

/// Between two samples.
const INTERVAL: Duration = Duration::from_secs(1);
pub(super) const MOST_STREAMS: usize = 16;

/// A sample: messages as JSON, by what they are about.
type Sample = Arc<BTreeMap<String, String>>;

#[derive(Clone)]
pub(super) struct Live {
    samples: Arc<watch::Sender<Option<Sample>>>,
    /// Wakes the sampler.
    wanted: Arc<Notify>,
    places: Arc<Semaphore>,
    stopping: watch::Receiver<bool>,
}

impl Live {
    pub(super) fn new(stopping: watch::Receiver<bool>) -> Self {
        Self {
            samples: Arc::new(watch::Sender::new(None)),
            wanted: Arc::default(),
            places: Arc::new(Semaphore::new(MOST_STREAMS)),
            stopping,
        }
    }

    pub(super) async fn sample(self, source: impl Source) -> Infallible {
        loop {
            if self.samples.receiver_count() == 0 {
                // The next stream begins with the state of then.
                self.samples.send_replace(None);
                self.wanted.notified().await;
            }
            let view = source.view().await;
            self.samples.send_replace(Some(Arc::new(messages(&view))));
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

pub(super) async fn events(
    State(live): State<Live>,
    headers: HeaderMap,
) -> Result<impl IntoResponse, (StatusCode, &'static str)> {
    // Another site could not read a stream, but take the places of all.
    if is_for_another_site(&headers) {
        return Err((StatusCode::FORBIDDEN, "cross-site requests are not allowed\n"));
    }
    let place = Arc::clone(&live.places).try_acquire_owned();
    let place =
        place.map_err(|_| (StatusCode::SERVICE_UNAVAILABLE, "too many status pages are open\n"))?;
    let samples = live.samples.subscribe();
    live.wanted.notify_one();
    let mut stopping = live.stopping;
    let stopped = async move {
        // A dropped sender also means stop.
        let _ = stopping.wait_for(|stopping| *stopping).await;
    };
    // nginx would wait until a stream ends.
    let unbuffered = [("x-accel-buffering", "no")];
    Ok((unbuffered, Sse::new(changes(samples, place).take_until(stopped))))
}

/// Whether a page of another address asks. Browsers name that address, and whether it is another one only to loopback and HTTPS.
fn is_for_another_site(headers: &HeaderMap) -> bool {
    let header = |name: &str| headers.get(name).map(|value| value.as_bytes());
    let site = header("sec-fetch-site");
    let origin = header("origin").and_then(|origin| {
        origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"))
    });
    matches!(site, Some(b"cross-site" | b"same-site"))
        || (header("origin").is_some() && (origin.is_none() || origin != header("host")))
}

/// The present state, then each message that differs from the last one about the same.
fn changes(
    samples: watch::Receiver<Option<Sample>>,
    place: OwnedSemaphorePermit,
) -> impl Stream<Item = Result<Event, Infallible>> {
    let start = (samples, Sample::default(), place);
    let changed = stream::unfold(start, |(mut samples, seen, place)| async move {
        let is_new = |it: &Option<Sample>| it.as_ref().is_some_and(|it| !Arc::ptr_eq(it, &seen));
        let sample = samples.wait_for(is_new).await.ok()?.clone()?;
        let news = sample.iter().filter(|(about, message)| seen.get(*about) != Some(*message));
        let news: Vec<_> = news.map(|(_, message)| Ok(Event::default().data(message))).collect();
        Some((stream::iter(news), (samples, sample, place)))
    });
    changed.flatten()
}

/// One message about the cluster, which has the time and so is sent with every sample, and one about each chain.
fn messages(view: &View) -> BTreeMap<String, String> {
    let concerns = &view.findings;
    let member = |(id, status): (&MemberId, &Result<_, String>)| match status {
        Ok(status) => json!({ "id": id.get(), "status": status }),
        Err(why) => json!({ "id": id.get(), "silent": why }),
    };
    let cluster = json!({
        "me": view.me.get(),
        "now": view.now.0,
        "level": concerns.first().map_or(Level::Well, |worst| worst.level),
        "concerns": concerns,
        "overview": overview(view),
        "margin": view.own().and_then(Status::margin),
        "members": view.members.iter().map(member).collect::<Vec<_>>(),
    });
    let of_chain = |(chain, votes): (&String, &Vec<Vote>)| {
        (format!("chain {chain}"), json!({ "chain": chain, "votes": votes }).to_string())
    };
    let cluster = [("cluster".to_owned(), cluster.to_string())];
    cluster.into_iter().chain(view.votes.iter().map(of_chain)).collect()
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn a_page_of_another_address_gets_no_stream() {
        let asks = |headers: &[(&'static str, &'static str)]| {
            let headers = headers
                .iter()
                .map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value)));
            is_for_another_site(&headers.collect())
        };
        let here = ("host", "10.0.0.11:2223");
        for own in [
            None,
            Some(("sec-fetch-site", "same-origin")),
            Some(("origin", "http://10.0.0.11:2223")),
        ] {
            let own: Vec<_> = [here].into_iter().chain(own).collect();
            assert!(!asks(&own), "{own:?}");
        }
        for (name, other) in [
            ("sec-fetch-site", "cross-site"),
            ("origin", "http://site.example"),
            ("origin", "null"),
        ] {
            assert!(asks(&[here, (name, other)]), "{name}: {other}");
        }
    }
}
