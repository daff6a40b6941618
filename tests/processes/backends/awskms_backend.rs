//! Keys in AWS KMS, against an emulator that speaks its protocol over HTTP.

#![cfg(feature = "awskms")]

use std::env;
use std::fs;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use cosigner::types::{Algorithm, PublicKey, Signature, Verifier};
use cosigner_engine::signing::KeyFault;
use cosigner_home::backend::{AwsKmsSource, Backends, OpenError, Permit, Source, WholeKey};
use serde_json::json;
use support::approved;
use support::kms_fault::{self, Call, MockKms};
use support::ministack::Ministack;

/// Example credentials. The emulator accepts any.
const CREDENTIALS: [(&str, &str); 4] = [
    ("AWS_ACCESS_KEY_ID", "AKIAIOSFODNN7EXAMPLE"),
    ("AWS_SECRET_ACCESS_KEY", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"),
    ("AWS_REGION", "us-east-1"),
    ("AWS_EC2_METADATA_DISABLED", "true"),
];

/// Runs `test` again in a child process whose only AWS configuration is `environment`. Returns
/// `true` in the child, and `false` in the parent after the child has passed.
fn in_environment(test: &str, environment: &[(&str, &str)]) -> bool {
    const INSIDE: &str = "COSIGNER_TEST_INSIDE";
    if env::var_os(INSIDE).is_some() {
        return true;
    }

    let home = tempfile::tempdir().unwrap();
    let mut command = Command::new(env::current_exe().unwrap());
    let test = format!("backends::awskms_backend::{test}");
    command.args(["--exact", &test, "--include-ignored", "--nocapture"]).env(INSIDE, "1");
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("AWS_")) {
        command.env_remove(name);
    }
    command.env("HOME", home.path()).envs(environment.iter().copied());

    let output = command.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let stdout = text(&output.stdout);
    let stderr = text(&output.stderr);
    assert!(output.status.success() && stdout.contains("1 passed"), "{stdout}\n{stderr}");
    false
}

fn source(endpoint: String, key_id: &str) -> Source {
    source_of(Algorithm::Ed25519, endpoint, key_id)
}

fn source_of(algorithm: Algorithm, endpoint: String, key_id: &str) -> Source {
    Source::AwsKms(AwsKmsSource {
        algorithm,
        key_id: key_id.to_owned(),
        region: None,
        profile: None,
        endpoint: Some(endpoint),
    })
}

fn assert_verifies(key: &PublicKey, message: &[u8], signature: Option<&Signature>) {
    assert!(Verifier::new(key).unwrap().accepts(message, signature.unwrap()));
}

/// Signs a precommit with an extension, and verifies both.
fn sign(key: &mut dyn WholeKey, height: i64) -> Result<(), KeyFault> {
    let dir = tempfile::tempdir().unwrap();
    let extension = Some(b"extension".to_vec());
    let case = approved::precommit(dir.path(), key.public_key(), height, extension);
    let signed = key.sign(Permit::Approved(case.approved))?;
    assert_verifies(key.public_key(), &case.vote, signed.vote.as_ref());
    assert_verifies(key.public_key(), &case.extension.unwrap(), signed.extension.as_ref());
    Ok(())
}

/// Waits until the key becomes healthy again without intervention.
fn wait_until_healthy(key: &mut dyn WholeKey) {
    let started_at = Instant::now();
    while let Err(fault) = key.health() {
        assert!(started_at.elapsed() < Duration::from_secs(20), "still: {fault}");
        thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn credentials_come_from_the_environment() {
    if !in_environment("credentials_come_from_the_environment", &CREDENTIALS) {
        return;
    }
    let kms = MockKms::start([42; 32]);
    let mut key =
        Backends::default().open(&source(kms.endpoint(), kms_fault::ALIAS), None).unwrap();
    sign(key.as_mut(), 7).unwrap();
}

/// Without credentials, the error names the places that were searched.
#[test]
fn missing_credentials_error_lists_the_searched_locations() {
    let environment = [CREDENTIALS[2], CREDENTIALS[3]];
    let name = "missing_credentials_error_lists_the_searched_locations";
    if !in_environment(name, &environment) {
        return;
    }
    let kms = MockKms::start([42; 32]);
    let refused =
        Backends::default().open(&source(kms.endpoint(), kms_fault::ALIAS), None).err().unwrap();
    let OpenError::Fault { backend: "awskms", fault } = &refused else { panic!("{refused}") };
    assert_eq!(fault.reason_code(), "credentials");
    assert!(refused.to_string().contains("AWS_ACCESS_KEY_ID"), "{refused}");
}

/// Opens the key with `profile`, which is resolved in the test's environment.
fn open_with_profile(kms: &MockKms, profile: &str) -> Result<Box<dyn WholeKey>, OpenError> {
    let Source::AwsKms(mut source) = source(kms.endpoint(), kms_fault::ALIAS) else { panic!() };
    source.profile = Some(profile.to_owned());
    Backends::default().open(&Source::AwsKms(source), None)
}

/// A missing profile is an error. The backend does not fall back to the credentials in the
/// environment.
#[test]
fn missing_profile_does_not_fall_back_to_environment_credentials() {
    let name = "missing_profile_does_not_fall_back_to_environment_credentials";
    if !in_environment(name, &CREDENTIALS) {
        return;
    }
    let kms = MockKms::start([42; 32]);
    let refused = open_with_profile(&kms, "validators").err().unwrap().to_string();
    assert!(refused.contains("cannot load credentials from profile \"validators\""), "{refused}");
    assert_eq!(kms.calls(Call::GetPublicKey), 0);
}

/// The backend reads the credentials file again, so a profile that is added later works without a
/// restart.
#[test]
fn profile_added_later_is_loaded_without_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("credentials");
    let environment =
        [CREDENTIALS[2], CREDENTIALS[3], ("AWS_SHARED_CREDENTIALS_FILE", file.to_str().unwrap())];
    if !in_environment("profile_added_later_is_loaded_without_a_restart", &environment) {
        return;
    }

    let file = env::var_os("AWS_SHARED_CREDENTIALS_FILE").unwrap();
    let profile = |name: &str| {
        format!("[{name}]\naws_access_key_id = AKIDEXAMPLE\naws_secret_access_key = secret\n")
    };
    fs::write(&file, profile("somebody")).unwrap();
    let kms = MockKms::start([42; 32]);
    assert!(open_with_profile(&kms, "validators").is_err());

    let Source::AwsKms(mut source) = source(kms.endpoint(), kms_fault::ALIAS) else { panic!() };
    source.profile = Some("validators".to_owned());
    let expected = kms.public_key();
    let mut key = Backends::default().open(&Source::AwsKms(source), Some(&expected)).unwrap();
    assert_eq!(key.health().unwrap_err().reason_code(), "credentials");

    fs::write(&file, profile("validators")).unwrap();
    wait_until_healthy(key.as_mut());
    sign(key.as_mut(), 7).unwrap();
}

/// The output of a failed `credential_process` may hold secrets, so the error omits it.
#[test]
fn credential_process_output_is_omitted_from_errors() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("config");
    let process = "sh -c 'echo hunter2; echo hunter2 >&2; exit 3'";
    fs::write(&file, format!("[profile validators]\ncredential_process = {process}\n")).unwrap();
    let environment = [CREDENTIALS[2], CREDENTIALS[3], ("AWS_CONFIG_FILE", file.to_str().unwrap())];
    if !in_environment("credential_process_output_is_omitted_from_errors", &environment) {
        return;
    }
    let kms = MockKms::start([42; 32]);
    let refused = open_with_profile(&kms, "validators").err().unwrap().to_string();
    assert!(refused.contains("exit status: 3"), "{refused}");
    assert!(!refused.contains("hunter2"), "{refused}");
}

#[test]
#[ignore = "needs the KMS emulator; step: kms"]
fn an_emulated_key_signs_by_id_arn_and_alias() {
    if !in_environment("an_emulated_key_signs_by_id_arn_and_alias", &CREDENTIALS) {
        return;
    }

    let kms = Ministack::start();
    let metadata = kms.create_key();
    let id = metadata["KeyId"].as_str().unwrap();
    let arn = metadata["Arn"].as_str().unwrap();
    kms.create_alias("alias/validator", id);

    let mut public_keys = Vec::new();
    for name in [id, arn, "alias/validator"] {
        let mut key = Backends::default().open(&source(kms.endpoint(), name), None).unwrap();
        sign(key.as_mut(), 7).unwrap();
        assert_eq!(key.health(), Ok(()));
        public_keys.push(key.public_key().clone());
    }
    public_keys.dedup();
    assert_eq!(public_keys.len(), 1);

    // The key opens if it matches the expected public key, and is refused otherwise.
    let by_alias = source(kms.endpoint(), "alias/validator");
    Backends::default().open(&by_alias, Some(&public_keys[0])).unwrap();
    let other = PublicKey::ed25519([9; 32]);
    let refused = Backends::default().open(&by_alias, Some(&other)).err().unwrap();
    let OpenError::Fault { fault, .. } = refused else { panic!("{refused}") };
    assert_eq!(fault.reason_code(), "wrong_key");
}

#[test]
#[ignore = "needs the KMS emulator; step: kms"]
fn emulated_secp256k1_keys_sign_for_both_algorithms() {
    if !in_environment("emulated_secp256k1_keys_sign_for_both_algorithms", &CREDENTIALS) {
        return;
    }

    let kms = Ministack::start();
    for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
        let metadata = kms.create_key_of(algorithm);
        let id = metadata["KeyId"].as_str().unwrap();
        let by_id = source_of(algorithm, kms.endpoint(), id);
        let mut key = Backends::default().open(&by_id, None).unwrap();
        assert_eq!(key.public_key().algorithm(), algorithm);
        // ECDSA nonces are random, so many signatures are needed to cover different values of s and
        // v.
        for height in 1..20 {
            sign(key.as_mut(), height).unwrap();
        }
        assert_eq!(key.health(), Ok(()));
        let refused = Backends::default().open(&source(kms.endpoint(), id), None).err().unwrap();
        let text = refused.to_string();
        assert!(text.contains("ECC_SECG_P256K1") && text.contains("\"ed25519\""), "{text}");
    }
}

#[test]
#[ignore = "needs the KMS emulator; step: kms"]
fn emulated_keys_that_cannot_be_used_are_refused() {
    if !in_environment("emulated_keys_that_cannot_be_used_are_refused", &CREDENTIALS) {
        return;
    }

    let kms = Ministack::start();
    let reason_code = |name: &str| {
        let refused = Backends::default().open(&source(kms.endpoint(), name), None).err().unwrap();
        let OpenError::Fault { fault, .. } = refused else { panic!("{refused}") };
        fault.reason_code()
    };

    assert_eq!(reason_code("alias/nobody"), "not_found");
    let curve = json!({ "KeySpec": "ECC_NIST_P256", "KeyUsage": "SIGN_VERIFY" });
    let created = kms.call("CreateKey", &curve);
    assert_eq!(reason_code(created["KeyMetadata"]["KeyId"].as_str().unwrap()), "unfit");

    // A key that is disabled while it is in use.
    let created = kms.create_key();
    let id = created["KeyId"].as_str().unwrap();
    let mut key = Backends::default().open(&source(kms.endpoint(), id), None).unwrap();
    kms.call("DisableKey", &json!({ "KeyId": id }));
    let fault = sign(key.as_mut(), 7).unwrap_err();
    assert!(fault.to_string().contains("aws kms enable-key"), "{fault}");
    kms.call("EnableKey", &json!({ "KeyId": id }));
    sign(key.as_mut(), 8).unwrap();
}

#[test]
#[ignore = "needs the KMS emulator; step: kms"]
fn emulated_kms_key_recovers_after_an_outage_or_hang() {
    let name = "emulated_kms_key_recovers_after_an_outage_or_hang";
    if !in_environment(name, &CREDENTIALS) {
        return;
    }

    let mut kms = Ministack::start();
    let metadata = kms.create_key();
    kms.create_alias("alias/validator", metadata["KeyId"].as_str().unwrap());
    let alias = source(kms.endpoint(), "alias/validator");
    let mut key = Backends::default().open(&alias, None).unwrap();
    sign(key.as_mut(), 7).unwrap();

    kms.stop();
    let since = Instant::now();
    let mut height = 8;
    while since.elapsed() < Duration::from_secs(5) {
        let fault = sign(key.as_mut(), height).unwrap_err();
        assert_eq!(fault.reason_code(), "unreachable", "{fault}");
        assert!(!fault.to_string().contains('\n'), "{fault}");
        height += 1;
        thread::sleep(Duration::from_millis(200));
    }

    // A cosigner that knows the public key can start during the outage.
    let expected = key.public_key().clone();
    let mut started = Backends::default().open(&alias, Some(&expected)).unwrap();
    assert_eq!(started.health().unwrap_err().reason_code(), "unreachable");

    kms.start_again();
    for key in [&mut key, &mut started] {
        wait_until_healthy(key.as_mut());
        sign(key.as_mut(), 100).unwrap();
    }

    kms.freeze();
    let started_at = Instant::now();
    let fault = sign(key.as_mut(), 101).unwrap_err();
    assert_eq!(fault.reason_code(), "no_answer", "{fault}");
    assert!(started_at.elapsed() < Duration::from_secs(3), "took {:?}", started_at.elapsed());
    kms.thaw();
    wait_until_healthy(key.as_mut());
    sign(key.as_mut(), 102).unwrap();
}
