//! The Rust code in `proto/` is what the files beside it say.
//!
//! It is kept there, so that nobody who builds cosigner builds a compiler for protobuf first. After a change of a
//! `.proto` file, `COSIGNER_GENERATE=1 cargo test -p cosigner-agreement generated` writes it anew.

use std::fs;
use std::path::Path;

/// Package, and the directory and file that its code is in.
const FILES: [(&str, &str, &str); 3] = [
    ("cosigner.peer.v1", "proto", "peer"),
    ("cosigner.privval", "core/proto", "privval"),
    ("cosmos.kms.signerservice", "proto", "signerservice"),
];

#[test]
fn generated_code_is_up_to_date() {
    let out = tempfile::tempdir().unwrap();
    for (package, directory, name) in FILES {
        let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(directory);
        let files = protox::compile([proto.join(format!("{name}.proto"))], [&proto]).unwrap();
        let mut build = tonic_prost_build::configure().emit_rerun_if_changed(false);
        if name == "peer" {
            // Vote extensions have up to a megabyte: they are shared, not copied. And messages are looked at before
            // they are decoded.
            build = build
                .bytes(".cosigner.peer.v1.Extension")
                // A reply may be secret: its owner wipes it.
                .bytes(".cosigner.peer.v1.RaftReply")
                .codec_path("crate::peer::wire::codec::Codec");
        }
        build.out_dir(out.path()).compile_fds(files).unwrap();
        let made = fs::read_to_string(out.path().join(format!("{package}.rs"))).unwrap();
        let there = proto.join(format!("{name}.rs"));
        if std::env::var_os("COSIGNER_GENERATE").is_some() {
            fs::write(&there, &made).unwrap();
        }
        let found = fs::read_to_string(&there).unwrap();
        assert!(found == made, "{} is not what {name}.proto says; see this test", there.display());
    }
}
