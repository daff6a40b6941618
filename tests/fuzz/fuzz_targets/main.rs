//! All fuzz targets in one binary, so that it is linked only once. `FUZZ_TARGET` selects the
//! target, because libFuzzer owns the command line. This costs about 20 µs per execution, in which
//! libFuzzer scans the counters of all targets.
#![no_main]
// A module whose `run` is not among the targets is an error.
#![deny(dead_code)]

use std::env;
use std::process::exit;
use std::sync::LazyLock;

use libfuzzer_sys::arbitrary::{Arbitrary, Unstructured};
use libfuzzer_sys::{Corpus, fuzz_target};

mod backup_file;
mod cluster_file;
mod config;
mod cutover_reply;
mod dkg_dealing;
mod engine;
mod key_file;
mod noise;
mod operator_input;
mod peer_call;
mod peer_id;
mod peer_wire;
mod privval_message;
mod privval_stream;
mod raw_bytes;
mod rpc_response;
mod secret_connection;
mod share_file;
mod sign_bytes;
mod signer_service;
mod state_file;
mod state_record;
mod vault_response;
mod vote_history;
mod watermark_slot;

/// The helpers that are shared with the other tests.
#[path = "../../support/src"]
mod support {
    pub mod driver;
    mod starts;
}

type Target = fn(&[u8]) -> Corpus;

macro_rules! targets {
    ($($name:ident),+ $(,)?) => {
        &[$((stringify!($name), |bytes| feed(bytes, $name::run))),+]
    };
}

static TARGETS: &[(&str, Target)] = targets![
    backup_file,
    cluster_file,
    config,
    cutover_reply,
    dkg_dealing,
    key_file,
    noise,
    operator_input,
    peer_call,
    peer_id,
    peer_wire,
    engine,
    privval_message,
    privval_stream,
    raw_bytes,
    rpc_response,
    secret_connection,
    share_file,
    sign_bytes,
    signer_service,
    state_file,
    state_record,
    vault_response,
    vote_history,
    watermark_slot,
];

/// The target that `FUZZ_TARGET` selects.
static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let wanted = env::var_os("FUZZ_TARGET").unwrap_or_default();
    if let Some((_, run)) = TARGETS.iter().find(|(name, _)| wanted == *name) {
        return *run;
    }
    let names: Vec<_> = TARGETS.iter().map(|(name, _)| *name).collect();
    eprintln!("FUZZ_TARGET is {wanted:?}, which is no target; there are: {}", names.join(" "));
    exit(2);
});

/// Builds a target's input from the bytes as `fuzz_target!` does, and runs the target. Byte slices
/// are passed unchanged. Bytes that yield no input are kept out of the corpus.
fn feed<'a, T: Arbitrary<'a>>(bytes: &'a [u8], run: impl Fn(T)) -> Corpus {
    if bytes.len() < T::size_hint(0).0 {
        return Corpus::Reject;
    }
    let Ok(input) = T::arbitrary_take_rest(Unstructured::new(bytes)) else { return Corpus::Reject };
    run(input);
    Corpus::Keep
}

fuzz_target!(init: LazyLock::force(&TARGET), |bytes: &[u8]| -> Corpus { TARGET(bytes) });
