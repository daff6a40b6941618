//! Tests that send valid and forged incarnations between cosigners.
//!
//! An incarnation is signed with the key of its cosigner's certificate, because a forged one could
//! stop that cosigner.

use std::collections::BTreeMap;

use tonic::Code;

use super::*;

fn incarnation(number: u64) -> Incarnation {
    Incarnation { number, id: [number as u8; 16] }
}

/// An incarnation of `member`, signed with the key of `signer`.
fn signed_incarnation(
    network: &TestNetwork,
    signer: usize,
    member: usize,
    number: u64,
) -> SignedIncarnation {
    SignedIncarnation::sign(&network.identities[signer - 1], id(member), incarnation(number))
        .unwrap()
}

#[tokio::test]
async fn recovery_request_and_answers_are_delivered_over_a_link() {
    let mut network = TestNetwork::new(3).await;
    let mut one = network.start(1);
    let mut two = network.start(2);
    let (to_two, _) = one.up().await;
    let (to_one, _) = two.up().await;

    let ask = Message::AskRecovery(signed_incarnation(&network, 1, 1, 7));
    to_two.send(ask.clone()).unwrap();
    let (peer, _, message, _) = two.message().await;
    assert_eq!((peer, message), (id(1), ask));

    // The incarnation that cosigner 2 has forged for cosigner 3 is ignored.
    let incarnations = vec![
        signed_incarnation(&network, 1, 1, 7),
        signed_incarnation(&network, 2, 3, 9),
        signed_incarnation(&network, 2, 2, 4),
    ];
    let answer = |incarnations| {
        let body = RecoveryBody::Given(PeerKnowledge {
            incarnation: incarnation(4),
            watermarks: vec![],
            incarnations,
            signers: KnownSigners::default(),
            replaced: BTreeMap::new(),
            predecessor: None,
            logs: BTreeMap::new(),
        });
        Message::RecoveryAnswer(RecoveryAnswer { asked: incarnation(7), body })
    };

    to_one.send(answer(incarnations.clone())).unwrap();
    let (peer, _, message, _) = one.message().await;
    assert_eq!(
        (peer, message),
        (id(2), answer(vec![incarnations[0].clone(), incarnations[2].clone()]))
    );

    let body = RecoveryBody::Refused(signed_incarnation(&network, 1, 1, 8));
    let refused = Message::RecoveryAnswer(RecoveryAnswer { asked: incarnation(7), body });
    to_one.send(refused.clone()).unwrap();
    assert_eq!(one.message().await.2, refused);
}

#[tokio::test]
async fn a_forged_incarnation_ends_the_stream() {
    let mut network = TestNetwork::new(3).await;
    let refusal = |signed_incarnation| {
        let body = RecoveryBody::Refused(signed_incarnation);
        Message::RecoveryAnswer(RecoveryAnswer { asked: incarnation(1), body })
    };
    let forged = signed_incarnation(&network, 1, 3, 9);
    let not_its_own = Message::AskRecovery(signed_incarnation(&network, 2, 2, 9));
    let stranger = Message::Superseded(signed_incarnation(&network, 3, 4, 9));

    let mut two = network.start(2);
    for (message, reason) in [
        (
            Message::AskRecovery(signed_incarnation(&network, 3, 1, 9)),
            "is signed with the unknown certificate",
        ),
        (not_its_own, "cosigner 1 requested state recovery for cosigner 2"),
        (Message::Superseded(forged.clone()), "is signed with the unknown certificate"),
        (refusal(forged), "is signed with the unknown certificate"),
        (stranger, "which is not in the member list"),
    ] {
        let mut one = MockPeer::greet(&network.default_setup(1), 2).await;
        two.up().await;
        one.send(message).await;
        let (peer, _, found) = two.down().await;
        assert!(peer == id(1) && found.contains(reason), "{found}");
        let status = one.end().await;
        assert_eq!((status.code(), status.message()), (Code::InvalidArgument, found.as_str()));
    }
}
