//! Checks that the generated Rust code in each crate's `proto/` matches the `.proto` files.
//!
//! The code is checked in, so that building cosigner needs no protobuf compiler. After changing a
//! `.proto` file, run `COSIGNER_GENERATE=1 cargo test -p cosigner-agreement generated`.

use std::fs;
use std::path::Path;

/// The protobuf package, the directory and stem of its file, and the crate that includes its code.
const FILES: [(&str, &str, &str, &str); 3] = [
    ("cosigner.peer.v1", "proto", "peer", "crates/net"),
    ("cosigner.privval", "core/proto", "privval", "core"),
    ("cosmos.kms.signerservice", "proto", "signerservice", "crates/daemon"),
];

#[test]
fn generated_code_is_up_to_date() {
    let out = tempfile::tempdir().unwrap();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for (package, directory, name, owner) in FILES {
        let proto = root.join(directory);
        let files = protox::compile([proto.join(format!("{name}.proto"))], [&proto]).unwrap();

        let mut build = tonic_prost_build::configure().emit_rerun_if_changed(false);
        if name == "peer" {
            // Vote extensions can be a megabyte long, so they are shared instead of copied. The
            // custom codec inspects messages before it decodes them.
            build = build
                .bytes(".cosigner.peer.v1.Extension")
                // A reply may be secret, and its owner wipes it.
                .bytes(".cosigner.peer.v1.RaftReply")
                .codec_path("crate::peer::wire::codec::Codec");
        }
        build.out_dir(out.path()).compile_fds(files).unwrap();

        let generated = fs::read_to_string(out.path().join(format!("{package}.rs"))).unwrap();
        let path = root.join(format!("{owner}/proto/{name}.rs"));
        if std::env::var_os("COSIGNER_GENERATE").is_some() {
            fs::write(&path, &generated).unwrap();
        }
        let checked_in = fs::read_to_string(&path).unwrap();
        assert!(
            checked_in == generated,
            "{} is not what {name}.proto says; see this test",
            path.display()
        );
    }
}
