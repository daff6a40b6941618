//! Checks the library that other projects use: the released API still exists, and the examples work.
//! For the imports below, the test is that they compile.

#![allow(unused_imports, deprecated)]

use cosigner::frost::deal::{DealError, Dealt, deal};
use cosigner::frost::{
    FrostError, HedgeSecret, NonceCommitment, Nonces, PointFault, PointKind, RawCommitment,
    RawShare, SigningPackage, SigningShare, VerifyingKey, VerifyingShare, commit, sign,
};
use cosigner::privval::{
    BlockId, CanonicalError, Dialect, Echo, Extension, ExtensionSignature, Fields, FramingError,
    Hash, InvalidRequest, Kind, Likeness, MAX_EXTENSION_BYTES, MAX_RAW_BYTES, MAX_REQUEST_BYTES,
    MessageReader, Proposal, RawAllowed, RawBytes, RawMessage, RawRefused, Reply, ReplyError,
    ReplyKind, Request, RequestError, SignRequest, SignedReply, UnknownWord, Version, Vote,
    VoteKind, extension_sign_bytes, extension_sign_bytes_len, noise, parse, parse_for,
    parse_sign_bytes, proto, secret_connection, sign_bytes, write_message,
};
use cosigner::types::{
    Algorithm, CertificatePin, ChainId, ChainIdError, Cluster, ClusterError, ClusterKey, Height,
    Hrs, HrsError, Incarnation, KeyId, Line, LineLimit, Member, MemberId, MemberIdError, PublicKey,
    PublicKeyError, Round, SetupHash, Signature, Step, Threshold, ThresholdError, Timestamp,
    TimestampError, UnfitKey, UnixMillis, UnknownAlgorithm, Verifier,
};
use cosigner::watermark::{
    BootId, Decision, Denial, Fault, FileDisk, FileError, ImportError, JumpLimit, MAX_CREDIT, Mark,
    Mend, Opened, ReadFile, Record, SLOT_BYTES, Sighting, SlotDisk, Stored, Tag, Unproven, Verify,
    WatermarkFile, Watermarked, Witness, WitnessError, WitnessSlot, Witnessing, adopt, decide,
    file_name, highest, list, peek, read_state, to_cometbft_state,
};

/// The public methods of version 0.1.0 still work under their old names.
#[test]
fn methods_keep_their_0_1_0_names() {
    let vote = Fields::Vote(Vote {
        kind: VoteKind::Prevote,
        height: Height::new(1).unwrap(),
        round: Round::new(0).unwrap(),
        block_id: None,
        timestamp: Timestamp::new(0, 0).unwrap(),
    });
    let later = vote.with_timestamp(Timestamp::new(1, 0).unwrap());
    assert_eq!(vote.likeness(&later), Likeness::TimestampOnly);

    let home = tempfile::tempdir().unwrap();
    let chain = ChainId::new("c").unwrap();
    let key = KeyId::from_bytes([1; 32]);
    let record = Record::never_signed(UnixMillis(0));
    WatermarkFile::create(home.path(), &chain, &key, &record).unwrap();
    let mended = WatermarkFile::mend(home.path(), &chain, &key, &record);
    assert!(matches!(mended, Err(FileError { fault: Fault::NotDamaged, .. })));
    match WatermarkFile::open_for_fence(home.path(), &chain, &key).unwrap() {
        Opened::Whole(file) => assert_eq!(*file.record(), record),
        Opened::Damaged { best, mend } => panic!("{best:?} {mend:?}"),
    }
}

/// Items that were renamed after a release still work under their deprecated names.
#[test]
fn renamed_items_keep_their_released_names() {
    use cosigner::types::{CheckNumber, always_meet, without_mark};
    use cosigner::watermark::{Elsewhere, Event, Told};

    let staged = Record::before_begin(UnixMillis(0));

    assert!(staged.awaits_begin());
    assert_eq!(staged, Record::staged(UnixMillis(0)));
    assert_eq!(staged.set_ceiling(), staged.configured_ceiling());
    assert_eq!(staged.elsewhere(), staged.inactive_reason());
    assert_eq!(staged.lowest(), staged.min_generation());
    assert_eq!((Tag::NOBODYS, Tag::ALONE), (Tag::NONE, Tag::STANDALONE));
    assert_eq!(Threshold::ALONE, Threshold::STANDALONE);
    assert_eq!(CheckNumber::of(&[1; 32]).unwrap(), CheckNumber::from_hash(&[1; 32]).unwrap());
}

/// Each example as it was last released, because users have copied them.
#[allow(dead_code, reason = "they only have to compile")]
#[path = "../fixtures/released/examples"]
mod released_examples {
    mod address;
    mod devnet_validator;
    mod double_sign;
    mod durable_watermark;
    mod frost;
    mod sign_bytes;
}

#[allow(dead_code, reason = "the test calls `run` instead of `main`")]
#[path = "../../examples/durable_watermark.rs"]
mod durable_watermark;

/// Each call opens the file again, as a restarted signer would.
#[test]
fn durable_watermark_example_signs_one_block_per_height() {
    let directory = tempfile::tempdir().unwrap();
    let run = |command: &[&str]| {
        durable_watermark::run(&[&[directory.path().to_str().unwrap()], command].concat())
    };
    assert!(run(&["sign", "5", "a"]).unwrap_err().is::<FileError>());

    run(&["init"]).unwrap();
    let signature = run(&["sign", "5", "a"]).unwrap();

    assert_eq!(run(&["sign", "5", "a"]).unwrap(), signature);
    assert!(run(&["sign", "5", "b"]).unwrap_err().is::<Denial>());
    assert!(run(&["sign", "4", "a"]).unwrap_err().is::<Denial>());
    assert!(run(&["init"]).unwrap_err().is::<FileError>());
    assert_ne!(run(&["sign", "6", "b"]).unwrap(), signature);
}

/// Whatever an example uses must keep working, because users copy it.
#[test]
fn examples_use_only_stable_modules() {
    const STABLE: [&str; 4] = ["types::", "privval::", "frost::", "watermark::"];

    for (path, code) in support::code::rust_code(&["examples"]) {
        assert!(!code.contains("cosigner_core"), "{path} must use the crate `cosigner`");
        for used in code.split("cosigner::").skip(1) {
            let line = used.lines().next().unwrap();
            assert!(STABLE.iter().any(|module| used.starts_with(module)), "{path} uses {line}");
        }
    }
}
