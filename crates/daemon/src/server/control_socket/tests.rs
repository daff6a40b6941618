//! Tests of the control socket, on a cosigner that has not started Raft yet.

use std::collections::BTreeMap;

use cosigner_core::types::UnixMillis;
use cosigner_engine::history::History;
use cosigner_engine::key_state::KeyKeeper;
use cosigner_engine::protocol::Certificates;
use cosigner_home::rollback::Watermarks;
use cosigner_net::node::Control;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::*;
use crate::chain_check::ChainChecker;
use crate::control::ask_cosigner;
use crate::key_state::RunningHost;
use crate::lifecycle::reload::Reloader;
use crate::membership::certificates::CertificateKeeper;
use crate::membership::certificates::tests::cluster_of_two;
use crate::runtime::peer_calls::PeerCaller;
use crate::status::explainer::{Explainer, HistoryResponder};
use crate::status::standings::Standings;

fn home(dir: &Path, name: &str) -> Home {
    let home = Home::new(&dir.join(name));
    fs::create_dir_all(home.watermarks()).unwrap();
    home
}

fn open(home: &Home) -> ControlSocket {
    let me = MemberId::FIRST;
    let cluster = Arc::new(cluster_of_two());
    let certificates = CertificateKeeper {
        home: home.clone(),
        cluster: watch::Sender::new(Arc::clone(&cluster)).subscribe(),
        certificates: watch::Sender::new(Certificates::from_cluster(&cluster)),
        writing: Arc::default(),
    };

    let (memory, _) = HistoryResponder::new(History::default(), Handle::current());
    let events = unbounded_channel().0;
    fs::write(home.cosigner_toml(), "").unwrap();
    let reloader = Reloader::new(&crate::Origin::read(home, Default::default()).unwrap(), None);

    let peers = PeerCaller { me, channels: None, events: events.clone() };
    let checker = ChainChecker::start(std::iter::empty(), &peers);
    let host = RunningHost {
        home: home.clone(),
        watermarks: Watermarks::for_new_home(home).unwrap(),
        keys: BTreeMap::new(),
        peers,
        raft: watch::channel(None).1,
        reloader: reloader.clone(),
        key_changes: checker.key_changes().into(),
        checker,
        shares: None,
    };
    let keys = Arc::new(KeyKeeper::new(me, Box::new(host), []));
    let keepers =
        Keepers { certificates: Some(certificates), ..Keepers::standalone(keys, reloader) };

    let status = StatusSource {
        removed_chains: Arc::default(),
        nodes: Arc::default(),
        me,
        cluster: Some(watch::Sender::new(cluster).subscribe()),
        chains: Arc::new(BTreeMap::new()),
        events,
        control: Control::new(),
        raft: watch::channel(None).1,
        service: None,
        started: UnixMillis(0),
        explainer: Explainer { me, memory, others: None },
        disk_free: watch::channel(None).1,
        peer_id: None,
        backup: watch::channel(Default::default()).1,
        standings: Standings::start(&BTreeMap::new()),
        keepers: keepers.clone(),
        observed: watch::channel(Default::default()).1,
    };

    let (drain, is_draining) = (unbounded_channel().0, Default::default());
    ControlSocket::open(home, ControlHandler { status, keepers, drain, is_draining }).unwrap()
}

/// Sends a request in the way that a command does.
async fn ask(home: &Home) -> Result<Leadership, CallError> {
    let home = home.clone();
    let request = TransferLeadership { to: None };
    tokio::task::spawn_blocking(move || ask_cosigner(&home, &request)).await.unwrap()
}

async fn connect(home: &Home) -> UnixStream {
    UnixStream::connect(ShortSocketPath::new(&home.control_socket()).unwrap().path()).await.unwrap()
}

fn is_expected_reply(reply: Result<Leadership, CallError>) -> bool {
    matches!(reply, Err(CallError::Failed(why)) if why.contains("/readyz"))
}

#[tokio::test]
async fn control_socket_is_private_supports_long_paths_and_is_cleaned_up() {
    let dir = tempfile::tempdir().unwrap();
    let home = home(dir.path(), &"deep".repeat(40));
    assert!(matches!(ask(&home).await, Err(CallError::NoAnswer(io::ErrorKind::NotFound, _))));

    // Leave a stale socket behind, as a killed process does.
    let short_path = ShortSocketPath::new(&home.control_socket()).unwrap();
    drop(std::os::unix::net::UnixListener::bind(short_path.path()).unwrap());
    assert!(matches!(
        ask(&home).await,
        Err(CallError::NoAnswer(io::ErrorKind::ConnectionRefused, _))
    ));

    let socket = open(&home);
    let mode = fs::metadata(home.control_socket()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert!(is_expected_reply(ask(&home).await));

    drop(socket);
    assert!(!home.control_socket().exists());
}

#[tokio::test]
async fn control_socket_rejects_invalid_requests_and_tolerates_idle_clients() {
    let dir = tempfile::tempdir().unwrap();
    let home = home(dir.path(), "home");
    let _socket = open(&home);

    for request in [
        "\n",
        "{}\n",
        "leader transfer\n",
        "\"leader_transfer\"\n",
        "{\"leader_transfer\":{\"to\":2,\"by\":1}}\n",
        "{\"leader_transfer\":{\"to\":99}}\n",
        "x".repeat(MAX_REQUEST_BYTES).as_str(),
    ] {
        let mut stream = connect(&home).await;
        let mut reply = String::new();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.read_to_string(&mut reply).await.unwrap();
        let reply = cosigner_engine::call::decode_reply::<TransferLeadership>(reply.as_bytes());
        assert!(
            matches!(reply, Err(CallError::Rejected(_) | CallError::Unsupported)),
            "{request}: {reply:?}"
        );
    }

    let mut silent = Vec::new();
    for _ in 0..MAX_CONNECTIONS {
        silent.push(connect(&home).await);
    }
    assert!(is_expected_reply(ask(&home).await));
}
