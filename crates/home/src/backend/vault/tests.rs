//! Tests against a mock of the Transit API on loopback. `scripts/test vault` uses a real server.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::Router;
use axum::extract::ConnectInfo;
use axum::http::{HeaderMap, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::types::Algorithm;
use ed25519_dalek::{Signer as _, SigningKey};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::*;
use crate::backend::tests_support::{approval, key_pair, raw};
use crate::backend::{Backends, Source};

const TOKEN: &str = "hvs.s3cret";

#[derive(Default)]
struct State {
    /// The seed of each key version.
    seeds: Vec<u8>,
    /// Replaces the correct response.
    response: Option<(u16, Value)>,
    /// Whether the key is read correctly despite `response`.
    fails_only_to_sign: bool,
    /// The `Authorization` header of each request.
    requests: Vec<String>,
    connections: BTreeSet<SocketAddr>,
}

impl State {
    fn correct_response(&self, body: &str) -> Value {
        let Ok(request) = serde_json::from_str::<Value>(body) else {
            let versions =
                self.seeds.iter().map(|seed| json!({ "public_key": public(*seed).base64() }));
            let keys: Value = (1..).map(|number: u32| number.to_string()).zip(versions).collect();
            return json!({ "data": { "type": "ed25519", "derived": false, "keys": keys } });
        };

        let version = request["key_version"].as_u64().map_or(self.seeds.len(), |n| n as usize);
        let key = SigningKey::from_bytes(&[self.seeds[version - 1]; 32]);
        let results = request["batch_input"].as_array().unwrap().iter().map(|item| {
            let signature = key.sign(&BASE64.decode(item["input"].as_str().unwrap()).unwrap());
            json!({ "signature": format!("vault:v{version}:{}", BASE64.encode(signature.to_bytes())) })
        });
        json!({ "data": { "batch_results": results.collect::<Value>() } })
    }
}

struct Mock {
    address: SocketAddr,
    source: VaultSource,
    state: Arc<Mutex<State>>,
    _runtime: BlockingRuntime,
    _directory: TempDir,
}

impl Mock {
    fn start() -> Self {
        let state = Arc::new(Mutex::new(State { seeds: vec![1], ..State::default() }));
        let shared = Arc::clone(&state);
        let respond = move |ConnectInfo(peer), headers: HeaderMap, body: String| async move {
            let mut state = shared.lock().unwrap();
            state.connections.insert(peer);
            state.requests.push(headers["authorization"].to_str().unwrap().to_owned());
            let (status, body) = match state.response.clone() {
                // As a listener with `require_request_header` does.
                _ if headers.get("x-vault-request").is_none_or(|value| value != "true") => {
                    (412, errors("missing 'X-Vault-Request' header"))
                }
                Some(response) if !(state.fails_only_to_sign && body.is_empty()) => response,
                _ => (200, state.correct_response(&body)),
            };
            (StatusCode::from_u16(status).unwrap(), [("location", "/elsewhere")], body.to_string())
        };
        let service =
            Router::new().fallback(respond).into_make_service_with_connect_info::<SocketAddr>();

        let runtime = BlockingRuntime::new("mock").unwrap();
        let address = runtime.run(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            tokio::spawn(axum::serve(listener, service).into_future());
            address
        });

        let address = address.unwrap();
        let directory = tempfile::tempdir().unwrap();
        let source = VaultSource {
            url: format!("http://{address}"),
            mount: "transit".to_owned(),
            key_name: "validator".to_owned(),
            token_file: directory.path().join("token"),
            ca_file: None,
        };
        let mock = Self { address, source, state, _runtime: runtime, _directory: directory };
        mock.write_token(TOKEN, 0o600);
        mock
    }

    fn write_token(&self, text: &str, mode: u32) {
        fs::write(&self.source.token_file, text).unwrap();
        fs::set_permissions(&self.source.token_file, fs::Permissions::from_mode(mode)).unwrap();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn open(&self) -> VaultKey {
        VaultKey::open(&self.source, Some(&public(1))).unwrap()
    }
}

/// Opens the key through one name that resolves to all `servers`.
fn open_cluster(servers: &[Mock], expected: Option<&PublicKey>) -> VaultKey {
    let resolver = Resolver::Fixed(servers.iter().map(|server| server.address).collect());
    let source = VaultSource { url: "http://localhost".to_owned(), ..servers[0].source.clone() };
    VaultKey::open_with(resolver, &source, expected).unwrap()
}

fn public(seed: u8) -> PublicKey {
    key_pair(Algorithm::Ed25519, seed).1
}

fn sign(key: &mut VaultKey) -> Result<Signatures, KeyFault> {
    key.sign(Permit::Raw(raw(100)))
}

fn errors(message: &str) -> Value {
    json!({ "errors": [message] })
}

#[track_caller]
fn assert_fault<T>(result: Result<T, KeyFault>, code: &str, expected: &str) {
    let fault = result.err().unwrap();
    let text = format!("{fault} {fault:?}");
    assert_eq!(fault.reason_code(), code, "{text}");
    assert!(text.contains(expected) && !text.contains("s3cret") && !text.contains('\n'), "{text}");
}

#[test]
fn vote_with_an_extension_costs_one_request_on_the_open_connection() {
    let mock = Mock::start();
    let mut key = mock.open();
    let (approved, vote, extension) = approval(&public(1), 5, Some(b"extension"));
    let signed = key.sign(Permit::Approved(approved)).unwrap();
    key.health().unwrap();

    let expected = |message: &[u8]| SigningKey::from_bytes(&[1; 32]).sign(message).to_bytes();
    assert_eq!(signed.vote.unwrap().as_bytes(), expected(&vote));
    assert_eq!(signed.extension.unwrap().as_bytes(), expected(&extension.unwrap()));
    assert_eq!(mock.state().requests.len(), 2);
    assert_eq!(mock.state().connections.len(), 1);
}

#[test]
fn key_version_is_pinned_by_the_public_key() {
    let mock = Mock::start();
    mock.state().seeds = (0..=10).collect();
    sign(&mut mock.open()).unwrap();

    assert_eq!(VaultKey::open(&mock.source, None).unwrap().public_key, public(10));
    assert_fault(VaultKey::open(&mock.source, Some(&public(11))), "wrong_key", "");
}

#[test]
fn replaced_key_is_never_used() {
    let mock = Mock::start();
    let mut key = mock.open();
    mock.state().seeds = vec![2];
    assert_fault(sign(&mut key), "bad_signature", "");
    assert_fault(sign(&mut key), "wrong_key", "");

    mock.state().seeds = vec![2, 1];
    sign(&mut key).unwrap();
}

#[test]
fn derived_key_or_key_of_another_type_is_refused() {
    let mock = Mock::start();
    for (kind, derived) in [("aes256-gcm96", false), ("ed25519", true)] {
        let key = json!({ "data": { "type": kind, "derived": derived, "keys": { "1": 1 } } });
        mock.state().response = Some((200, key));
        assert_fault(VaultKey::open(&mock.source, Some(&public(1))), "unfit", "type=ed25519");
    }
}

#[test]
fn each_error_has_a_reason_without_the_token_and_clears_by_itself() {
    let mock = Mock::start();
    let mut key = mock.open();
    let results = |results| json!({ "data": { "batch_results": results } });

    for (status, body, code, expected) in [
        (503, errors("Vault is sealed"), "unreachable", "once it is unsealed"),
        (403, errors("* permission denied\n\t* invalid token\n"), "credentials", "has expired"),
        (403, errors("permission denied"), "credentials", "policy"),
        (400, errors("signing key not found"), "not_found", "transit/sign/validator"),
        (404, json!({ "errors": [] }), "not_found", "`mount`"),
        (429, errors("rate limit quota exceeded"), "throttled", "quota"),
        (307, Value::Null, "unreachable", "redirects are not followed"),
        (500, errors(&format!("bad header {TOKEN}")), "unreachable", "bad header (token)"),
        (400, json!(TOKEN), "failed", "https://"),
        (200, json!({ "data": TOKEN }), "failed", "not a Transit response"),
        (200, results(json!([])), "failed", "not a Transit response"),
        (200, results(json!([{ "error": TOKEN }])), "failed", "version 1"),
        (200, results(json!([{ "signature": TOKEN }])), "bad_signature", ""),
        (200, json!("x".repeat(1 << 17)), "unreachable", "more than 65536 bytes"),
    ] {
        *mock.state() =
            State { seeds: vec![1], response: Some((status, body)), ..State::default() };
        assert_fault(sign(&mut key), code, expected);
        assert_eq!(mock.state().requests.len(), 1, "no retry or redirect after {status}");
        assert!(key.health().is_err());

        mock.state().response = None;
        key.health().unwrap();
        assert!(mock.state().connections.len() > 1, "a new connection after {status}");
    }
}

#[test]
fn oversized_message_does_not_make_the_key_unavailable() {
    let mock = Mock::start();
    let mut key = mock.open();
    key.health().unwrap();
    assert_fault(key.sign(Permit::Raw(raw(MAX_MESSAGE_BYTES + 1))), "too_long", "786432");

    for response in [(413, Value::Null), (500, errors("JSON string value exceeds allowed length"))]
    {
        mock.state().response = Some(response);
        assert_fault(sign(&mut key), "too_long", "");
        assert!(key.connection.is_some() && key.last_success.is_some());
    }
}

#[test]
fn token_file_is_validated_and_read_for_every_request() {
    let mock = Mock::start();
    fs::remove_file(&mock.source.token_file).unwrap();
    let mut key = mock.open();
    assert_fault(key.health(), "credentials", "not found");

    for (text, mode, expected) in [
        ("\n", 0o600, "empty"),
        (r#"{"token":"s3cret"}"#, 0o600, "wrapped"),
        (TOKEN, 0o644, "chmod 0600"),
    ] {
        mock.write_token(text, mode);
        assert_fault(key.health(), "credentials", expected);
    }

    for token in ["a\n", "b"] {
        mock.write_token(token, 0o600);
        sign(&mut key).unwrap();
    }
    assert_eq!(mock.state().requests, ["Bearer a", "Bearer a", "Bearer b"]);
}

#[test]
fn unusable_ca_file_is_reported_before_any_request() {
    let mut mock = Mock::start();
    for (name, expected) in [("missing", "No such file"), ("token", "no PEM certificate")] {
        mock.source.ca_file = Some(mock.source.token_file.with_file_name(name));
        assert_fault(mock.open().health(), "failed", expected);
    }
    assert!(mock.state().requests.is_empty());
}

#[test]
fn hanging_server_times_out() {
    let mock = Mock::start();
    let mut key = mock.open();
    let blocks_the_server = mock.state();
    assert_fault(sign(&mut key), "no_answer", "");

    drop(blocks_the_server);
    sign(&mut key).unwrap();
}

#[test]
fn unavailable_server_does_not_hide_the_active_one() {
    for response in [
        (503, errors("Vault is sealed")),
        (503, errors("local node not active but active cluster node not found")),
        (500, errors("internal error")),
        (307, Value::Null),
    ] {
        let servers = [(); 3].map(|()| Mock::start());
        let activate = |active: usize| {
            for (index, server) in servers.iter().enumerate() {
                server.state().response = (index != active).then(|| response.clone());
            }
        };

        // `init` does not know the public key, and reads it only once.
        activate(2);
        let mut key = open_cluster(&servers, None);
        for active in [2, 1, 0, 2] {
            activate(active);
            sign(&mut key).unwrap();
        }
    }
}

#[test]
fn servers_that_fail_only_to_sign_are_skipped_and_the_next_one_is_kept() {
    let servers = [(); 3].map(|()| Mock::start());
    for server in &servers[..2] {
        server.state().response = Some((500, errors("internal error")));
        server.state().fails_only_to_sign = true;
    }
    let mut key = open_cluster(&servers, None);
    sign(&mut key).unwrap();

    // The first server recovers, but the key stays with the server that works.
    servers[0].state().response = None;
    let requests = servers[2].state().requests.len();
    sign(&mut key).unwrap();
    assert_eq!(servers[2].state().requests.len(), requests + 1);
}

#[test]
fn hanging_server_does_not_hide_the_active_one() {
    let servers = [(); 2].map(|()| Mock::start());
    servers[1].state().response = Some((503, errors("Vault is sealed")));
    let mut key = open_cluster(&servers, None);

    servers[1].state().response = None;
    let _blocks_the_server = servers[0].state();
    sign(&mut key).unwrap();
    open_cluster(&servers, None);
}

#[test]
fn refused_token_is_reported_instead_of_an_unavailable_server() {
    let servers = [(); 2].map(|()| Mock::start());
    servers[0].state().response = Some((503, errors("Vault is sealed")));
    servers[1].state().response = Some((403, errors("permission denied")));
    assert_fault(open_cluster(&servers, Some(&public(1))).health(), "credentials", "policy");
}

#[test]
fn startup_does_not_wait_for_vault() {
    let mock = Mock::start();
    let source = Source::Vault(mock.source.clone());
    let mut key = Backends::default().open_or_defer(&source, &public(1)).unwrap();
    assert!(mock.state().requests.is_empty());
    assert_eq!(key.message_limit(), Some(MAX_MESSAGE_BYTES));
    key.health().unwrap();
}
