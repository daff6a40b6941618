//! The relay's health checks and metrics.

use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use cosigner_monitor::METRICS_CONTENT_TYPE;
use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use super::dispatcher::{Answer, Outcome};
use crate::types::ChainId;

/// Clones share their values.
#[derive(Clone)]
pub(super) struct Metrics {
    node_connected: Gauge,
    cosigners_connected: Gauge,
    requests: Family<[(&'static str, &'static str); 1], Counter>,
    request_seconds: Histogram,
    failovers: Counter,
    refused_connections: Counter,
}

const fn label(outcome: Outcome) -> [(&'static str, &'static str); 1] {
    let result = match outcome {
        Outcome::Success => "signed",
        Outcome::Denied => "denied",
        Outcome::Retry | Outcome::OtherChain => "failed",
    };
    [("result", result)]
}

impl Default for Metrics {
    fn default() -> Self {
        // Counters start at 0, so that the first request shows as an increase.
        let requests = Family::<_, Counter>::default();
        for outcome in [Outcome::Success, Outcome::Denied, Outcome::Retry] {
            requests.get_or_create(&label(outcome)).inc_by(0);
        }

        Self {
            node_connected: Gauge::default(),
            cosigners_connected: Gauge::default(),
            requests,
            request_seconds: Histogram::new(exponential_buckets(0.0005, 2.0, 14)),
            failovers: Counter::default(),
            refused_connections: Counter::default(),
        }
    }
}

impl Metrics {
    pub(super) fn set_connected(&self, has_node: bool, cosigners: usize) {
        self.node_connected.set(has_node.into());
        self.cosigners_connected.set(cosigners.try_into().unwrap_or(i64::MAX));
    }

    pub(super) fn count(&self, answer: &Answer) {
        self.failovers.inc_by(answer.is_failover.into());
        if answer.needs_signature {
            self.requests.get_or_create(&label(answer.outcome)).inc();
            self.request_seconds.observe(answer.took.as_secs_f64());
        }
    }

    pub(super) fn count_refused_connection(&self) {
        self.refused_connections.inc();
    }

    pub(super) fn router(&self, chain: &ChainId) -> Router {
        let registry = Arc::new(self.registry(chain));
        let metrics = move || async move {
            let mut body = String::new();
            text::encode(&mut body, &registry).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
            Ok::<_, StatusCode>(([(CONTENT_TYPE, METRICS_CONTENT_TYPE)], body))
        };
        let this = self.clone();

        // These routes run on the relay's only thread, so any response shows that it is alive.
        Router::new()
            .route("/livez", get(|| async { "ok\n" }))
            .route("/healthz", get(|| async { "ok" }))
            .route("/readyz", get(move || std::future::ready(this.readiness())))
            .route("/metrics", get(metrics))
    }

    fn readiness(&self) -> (StatusCode, String) {
        let problems = [
            (&self.node_connected, "no_node: the relay is not connected to its node\n"),
            (&self.cosigners_connected, "no_cosigner: no cosigner is connected to the relay\n"),
        ];
        let problems = problems.into_iter().filter(|(gauge, _)| gauge.get() == 0);
        let text: String = problems.map(|(_, problem)| problem).collect();
        if text.is_empty() {
            return (StatusCode::OK, "ready\n".to_owned());
        }
        (StatusCode::SERVICE_UNAVAILABLE, text)
    }

    fn registry(&self, chain: &ChainId) -> Registry {
        let labels = [("chain_id".into(), chain.to_string().into())].into_iter();
        let mut registry = Registry::with_prefix_and_labels("cosigner_relay", labels);
        let all = self.clone();

        registry.register("node_connected", "1 if the node is connected", all.node_connected);
        registry.register(
            "cosigners_connected",
            "Cosigners that answer pings",
            all.cosigners_connected,
        );
        registry.register("sign_requests", "Signing requests, by result", all.requests);
        registry.register(
            "sign_seconds",
            "Time from a signing request to its reply",
            all.request_seconds,
        );
        registry.register("failovers", "Requests that needed another cosigner", all.failovers);
        registry.register("refused_connections", "Failed handshakes", all.refused_connections);
        registry
    }
}
