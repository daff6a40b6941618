//! Tests of which certificates are accepted.
//!
//! The member list pins each cosigner's TLS certificate by its fingerprint.

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, ClientConfig};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::Code;

use super::*;

/// The TLS alert that a caller receives from cosigner 1.
async fn alert(network: &TestNetwork, config: Arc<ClientConfig>) -> AlertDescription {
    let tcp = TcpStream::connect(&network.addresses[0]).await.unwrap();
    let name = ServerName::try_from("cosigner").unwrap();
    // In TLS 1.3, the client finishes its handshake before the server checks its certificate.
    let refused = match TlsConnector::from(config).connect(name, tcp).await {
        Ok(mut stream) => timeout(TEST_TIMEOUT, stream.read_u8()).await.unwrap().unwrap_err(),
        Err(error) => error,
    };

    match refused.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(&rustls::Error::AlertReceived(alert)) => alert,
        _ => panic!("expected a TLS alert, got {refused:?}"),
    }
}

#[tokio::test]
async fn a_caller_without_a_listed_certificate_is_refused() {
    let mut network = TestNetwork::new(2).await;
    let mut one = network.start(1);
    let certificates = network.default_setup(2).certificates.subscribe();
    let as_client =
        |identity: &Identity| client_config(identity, id(1), certificates.clone()).unwrap();

    let stranger = as_client(&Identity::generate().unwrap());
    assert_eq!(alert(&network, stranger).await, AlertDescription::CertificateUnknown);

    let own_certificate = as_client(&network.identities[0]);
    assert_eq!(alert(&network, own_certificate).await, AlertDescription::CertificateUnknown);

    let mut anonymous = (*as_client(&network.identities[1])).clone();
    anonymous.client_auth_cert_resolver = Arc::new(NoCertificate);
    assert_eq!(alert(&network, Arc::new(anonymous)).await, AlertDescription::CertificateRequired);
    assert!(one.events.try_recv().is_err());
}

#[derive(Debug)]
struct NoCertificate;

impl rustls::client::ResolvesClientCert for NoCertificate {
    fn resolve(
        &self,
        _hints: &[&[u8]],
        _schemes: &[rustls::SignatureScheme],
    ) -> Option<Arc<rustls::sign::CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

/// The caller presents a member's certificate without having its private key.
#[tokio::test]
async fn copied_certificate_is_refused_without_its_private_key() {
    let mut network = TestNetwork::new(2).await;
    let _one = network.start(1);

    let certificates = network.default_setup(2).certificates.subscribe();
    let config = client_config(&network.identities[1], id(1), certificates).unwrap();
    let mut config = (*config).clone();
    let mut copied = network.identities[1].certified_key();
    copied.key = Identity::generate().unwrap().certified_key().key;
    config.client_auth_cert_resolver = Arc::new(rustls::sign::SingleCertAndKey::from(copied));

    assert_eq!(alert(&network, Arc::new(config)).await, AlertDescription::DecryptError);
}

#[tokio::test]
async fn dialer_refuses_a_different_cosigner_at_the_expected_address() {
    let mut network = TestNetwork::new(3).await;
    let _three = network.start(3);
    let one = network.default_setup(1);
    set_addresses(&one, &[(2, &network.addresses[2]), (3, &network.addresses[1])]);

    let refused = dialer(&one, 2).connect().await.err().unwrap().to_string();
    let [presented, pinned] = [2, 1].map(|index: usize| network.identities[index].pin());
    let address = &network.addresses[2];
    let expected = format!(
        "{address} failed the TLS handshake: the peer presented certificate {presented}, expected \
         {pinned}. That certificate belongs to cosigner 3. Correct the address of cosigner 2"
    );
    assert_eq!(refused, expected);
}

#[tokio::test]
async fn peer_is_identified_by_its_certificate_not_its_hello() {
    let mut network = TestNetwork::new(3).await;
    let mut three = network.start(3);

    // Cosigner 1 sends the hello of cosigner 2.
    let mut one = network.default_setup(1);
    one.hello = network.default_setup(2).hello;

    let mock_peer = MockPeer::greet(&one, 3).await;
    assert_eq!(three.up().await.0.peer, id(1));
    mock_peer.send(Message::Ping(1)).await;
    assert_eq!(three.message().await.0, id(1));
}

#[tokio::test]
async fn connection_from_a_higher_member_id_is_refused() {
    let mut network = TestNetwork::new(2).await;
    let mut one = network.start(1);
    let two = network.default_setup(2);
    let refused = MockPeer::connect(&two, 1, vec![wire::encode_hello(&two.hello)]).await;
    let status = refused.err().unwrap();
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert_eq!(status.message(), "cosigner 1 must dial cosigner 2, not the other way round");
    assert!(one.events.try_recv().is_err());
}

#[tokio::test]
async fn peer_setup_refuses_an_unlisted_own_identity() {
    let network = TestNetwork::new(2).await;
    let mut setup = network.default_setup(1);
    setup.identity = Identity::generate().unwrap();
    assert!(matches!(setup.check(), Err(SetupError::OtherIdentity { .. })));
    assert!(matches!(RaftChannels::new(Arc::new(setup)), Err(SetupError::OtherIdentity { .. })));
}
