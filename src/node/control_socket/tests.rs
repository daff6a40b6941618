//! The socket of a node that has no part in elections yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::watch;

use super::super::explainer::{Explainer, Memory};
use super::*;
use crate::history::History;
use crate::protocol::Certificates;
use crate::rollback::membership;
use crate::types::UnixMillis;
use crate::validator::Control;

fn home(dir: &Path, name: &str) -> Home {
    let home = Home::new(&dir.join(name));
    fs::create_dir_all(home.state()).unwrap();
    home
}

fn open(dir: &Path, home: &Home) -> ControlSocket {
    let (me, cluster) = (MemberId::FIRST, Arc::new(membership(dir).cluster));
    let certificates = CertificateKeeper {
        home: home.clone(),
        cluster: watch::Sender::new(Arc::clone(&cluster)).subscribe(),
        certificates: watch::Sender::new(Certificates::first(&cluster)),
        writing: Arc::default(),
    };
    let (memory, _) = Memory::new(History::default(), Handle::current());
    let events = unbounded_channel().0;
    fs::write(home.cosigner_toml(), "").unwrap();
    let reloader =
        Reloader::new(&crate::node::Origin::read(home, Default::default()).unwrap(), None);
    let begins = BeginKeeper::start(me, home, [].iter(), &events, &History::default(), None);
    let checker = ChainChecker::start(me, std::iter::empty(), &events, &History::default(), None);
    let actions = Arc::new(ChainActions::new(me, home, &events, None, &reloader, &begins));
    let keepers = Keepers {
        certificates: Some(certificates),
        ..Keepers::alone(begins, checker, actions, reloader)
    };
    let node = StatusSource {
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
        keepers: keepers.clone(),
        observed: watch::channel(Default::default()).1,
    };
    ControlSocket::open(home, ControlHandler { node, keepers, drain: unbounded_channel().0 })
        .unwrap()
}

/// As a command asks.
async fn ask(home: &Home) -> io::Result<ControlReply> {
    let (home, request) = (home.clone(), ControlRequest::LeaderTransfer { to: None });
    tokio::task::spawn_blocking(move || ask_node(&home, &request)).await.unwrap()
}

async fn connect(home: &Home) -> UnixStream {
    UnixStream::connect(Near::to(&home.control_socket()).unwrap().path()).await.unwrap()
}

fn answers(reply: io::Result<ControlReply>) -> bool {
    matches!(reply, Ok(ControlReply::Failed { why }) if why.contains("/readyz"))
}

#[tokio::test]
async fn a_home_of_any_depth_has_a_socket_for_its_user_as_long_as_its_node_runs() {
    let dir = tempfile::tempdir().unwrap();
    let home = home(dir.path(), &"deep".repeat(40));
    assert_eq!(ask(&home).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    // What a process leaves that was killed.
    let near = Near::to(&home.control_socket()).unwrap();
    drop(std::os::unix::net::UnixListener::bind(near.path()).unwrap());
    assert_eq!(ask(&home).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    let socket = open(dir.path(), &home);
    let mode = fs::metadata(home.control_socket()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert!(answers(ask(&home).await));
    drop(socket);
    assert!(!home.control_socket().exists());
}

#[tokio::test]
async fn nonsense_is_refused_and_silence_keeps_nobody_out() {
    let dir = tempfile::tempdir().unwrap();
    let home = home(dir.path(), "home");
    let _socket = open(dir.path(), &home);
    for said in [
        "\n",
        "{}\n",
        "leader transfer\n",
        "\"leader_transfer\"\n",
        "{\"leader_transfer\":{\"to\":2,\"by\":1}}\n",
        "{\"leader_transfer\":{\"to\":99}}\n",
        "x".repeat(4096).as_str(),
    ] {
        let (mut stream, mut reply) = (connect(&home).await, String::new());
        stream.write_all(said.as_bytes()).await.unwrap();
        stream.read_to_string(&mut reply).await.unwrap();
        let reply: ControlReply = serde_json::from_str(&reply).unwrap();
        assert!(matches!(reply, ControlReply::Unfit { .. }), "{said}: {reply:?}");
    }
    let mut silent = Vec::new();
    for _ in 0..CONNECTIONS {
        silent.push(connect(&home).await);
    }
    assert!(answers(ask(&home).await));
}
