//! Tests of generating, parsing and writing identities.

use super::*;

const ID: &str = "12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB";

fn seed() -> [u8; 32] {
    std::array::from_fn(|index| index as u8)
}

fn refusal(text: &str) -> IdentityError {
    Identity::parse(text.as_bytes()).unwrap_err()
}

#[test]
fn identity_file_round_trips_and_accepts_the_cosmos_kms_format() {
    let identity = Identity::from_seed(&seed()).unwrap();
    assert_eq!(identity.peer_id().to_string(), ID);
    let text = identity.render();
    assert_eq!(
        *text,
        "{\"priv_key\":{\"type\":\"tendermint/PrivKeyEd25519\",\"value\":\
         \"AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8DoQe/884Qvh1w3RjnS8CZZ+TWMJulDV8d3IZkElUxuA==\"}}\n"
    );
    assert!(text.len() < FILE_CAPACITY);
    assert_eq!(Identity::parse(text.as_bytes()).unwrap().peer_id(), identity.peer_id());

    // Later CometBFT versions write the file with whitespace.
    let indented = text.replace(":{", " : {\n ").replace("\",\"", "\",\n \"");
    assert_eq!(Identity::parse(indented.as_bytes()).unwrap().peer_id(), identity.peer_id());
    let escaped = format!("\u{feff}{}", text.replace('/', "\\/").replace('=', "\\u003D"));
    assert_eq!(Identity::parse(escaped.as_bytes()).unwrap().peer_id(), identity.peer_id());

    assert!(!format!("{identity:?}").contains("AAEC"));
}

#[test]
fn secp256k1_identity_round_trips() {
    // The test key pair from the libp2p specification.
    let secret = hex::decode("53dadf1d5a164d6b4acdb15e24aa4c5b1d3461bdbd42abedb0a4404d56ced8fb");
    let secret = secret.unwrap();
    let text = format!(
        "{{\"priv_key\":{{\"type\":\"tendermint/PrivKeySecp256k1\",\"value\":\"{}\"}}}}\n",
        BASE64.encode(&secret)
    );

    let identity = Identity::parse(text.as_bytes()).unwrap();
    assert_eq!(
        hex::encode(identity.peer_id().encoded_key()),
        "08021221037777e994e452c21604f91de093ce415f5432f701dd8cd1a7a6fea0e630bfca99"
    );
    assert_eq!(*identity.render(), text);
}

#[test]
fn generated_noise_identities_differ() {
    let [one, other] = [(); 2].map(|()| Identity::generate().unwrap());
    assert_ne!(one.peer_id(), other.peer_id());
}

#[test]
fn invalid_identity_file_is_refused_without_revealing_values() {
    let good = Identity::from_seed(&seed()).unwrap().render().to_string();
    let halves = BASE64.encode([7; 64]);
    let value = good.split('"').nth(9).unwrap().to_owned();

    assert_eq!(refusal(&good.replace(&value, &halves)), IdentityError::Halves);
    assert_eq!(refusal(&good.replace(&value, &BASE64.encode(seed()))), IdentityError::Encoding(64));
    assert_eq!(refusal(&good.replace(&value, "!")), IdentityError::Encoding(64));
    assert_eq!(refusal(&good.replace(&value, &"A".repeat(1000))), IdentityError::Encoding(64));

    let other = good.replace("tendermint/PrivKeyEd25519", "cometbft/PrivKeyBls12_381");
    assert_eq!(refusal(&other), IdentityError::Type("cometbft/PrivKeyBls12_381".to_owned()));
    let zero = good.replace(ED25519, SECP256K1).replace(&value, &BASE64.encode([0; 32]));
    assert_eq!(refusal(&zero), IdentityError::Encoding(32));

    for text in ["", "{}", "[]", "{\"priv_key\":\"c2VjcmV0\"}"] {
        let refused = refusal(text);
        assert!(matches!(refused, IdentityError::Json { .. }), "{text}: {refused:?}");
        assert!(!refused.to_string().contains("c2VjcmV0"));
    }
}
