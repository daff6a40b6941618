//! The commands that `cosigner` prints, read by a real shell. Every path has a space and a quote.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use support::ceremony::{CHAIN, Ceremony, CommandOutput, and, cosigner, run, with, without};

fn ceremony() -> Ceremony {
    let mut ceremony = Ceremony::new();
    let root = tempfile::Builder::new().prefix("Bo's keys").tempdir().unwrap();
    for name in ["key.json", "state.json"] {
        fs::copy(ceremony.path(name), root.path().join(name)).unwrap();
    }
    ceremony.root = root;
    ceremony
}

/// The words of the first command in `text` that begins with `start`, as `sh` splits them.
#[track_caller]
fn words(text: &str, start: &str) -> Vec<String> {
    let at = text.find(start).unwrap_or_else(|| panic!("no {start:?} in: {text}"));
    let command = text[at..].split(['`', '\n']).next().unwrap();
    let output = Command::new("sh").arg("-c").arg(format!("printf '%s\\n' {command}")).output();
    let output = CommandOutput::from(output.unwrap());
    assert_eq!(output.code, 0, "{command}: {}", output.stderr);
    output.stdout.lines().map(str::to_owned).collect()
}

/// Exposes `path`, and checks that the command in the refusal repairs it.
#[track_caller]
fn assert_remedy_works(path: &Path, mode: u32, attempt: impl Fn() -> CommandOutput) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    let refused = attempt();
    let remedy = words(&(refused.stderr + &refused.stdout), "chmod ");
    assert_eq!(remedy[2..], [path.display().to_string()]);

    assert!(Command::new(&remedy[0]).args(&remedy[1..]).status().unwrap().success());
    attempt().assert_success();
}

#[test]
fn split_key_quotes_the_homes_to_back_up_copy_and_delete() {
    let ceremony = ceremony();
    let mut args = ceremony.args();
    for address in ["[fd00::11]:2222", "10.0.0.12:2222", "10.0.0.13:2222"] {
        args = and(without(args, "--cosigner"), &["--cosigner", address]);
    }
    let report = run(&args).assert_success();

    let homes = [1, 2, 3].map(|id| ceremony.home(id).display().to_string());
    assert_eq!(words(&report, "cosigner backup --home")[3], homes[0]);
    assert_eq!(words(&report, "scp -rp")[2..], [&homes[0], "root@[fd00::11]:/var/lib/cosigner"]);
    assert_eq!(words(&report, "rm -r")[2..], homes);
}

#[test]
fn test_cluster_steps_quote_the_homes() {
    for args in [Ceremony::args, |ceremony: &Ceremony| ceremony.init_args(3)] {
        let ceremony = ceremony();
        let args = and(without(args(&ceremony), "--state-file"), &["--never-signed"]);
        let report = run(&args).assert_success();

        let home = [ceremony.home(1).display().to_string()];
        assert_eq!(words(&report, "cosigner start --home")[3..], home);
        assert_eq!(words(&report, "cosigner status --home")[3..], home);
    }
}

#[test]
fn init_quotes_the_home_of_a_standalone_signer() {
    let ceremony = ceremony();
    let report = run(&ceremony.init_args(0)).assert_success();
    assert_eq!(words(&report, "cosigner start --home")[3..], [ceremony.path("home")]);
}

#[test]
fn relay_init_quotes_its_file_and_chain_id() {
    let ceremony = ceremony();
    let (file, chain) = (ceremony.path("relay.toml"), "Bo's chain");
    let listen = ceremony.address(0);
    let init = ["relay", "init", "--chain-id", chain, "--config", &file, "--listen", &listen];
    let report = cosigner(&init).assert_success();

    run(&ceremony.init_args(0)).assert_success();
    let signer = cosigner(&["peer-id", "--home", &ceremony.path("home")]).assert_success();
    let repeat = with(words(&report, "cosigner relay init"), "--signer", signer.trim());
    assert_eq!(repeat[3..7], init[2..6]);

    let report = run(&repeat[1..]).assert_success();
    assert_eq!(words(&report, "cosigner relay start")[3..], ["--config", &file]);
}

#[test]
fn permission_remedies_quote_the_path() {
    let ceremony = ceremony();
    ceremony.split().assert_success();
    assert_remedy_works(&ceremony.home(1).join("keys"), 0o755, || ceremony.check(1));
    assert_remedy_works(&ceremony.watermark(1), 0o644, || ceremony.check(1));
}

#[test]
fn share_export_quotes_the_passphrase_file_and_the_share_file() {
    let ceremony = ceremony();
    ceremony.split().assert_success();
    ceremony.write("passphrase", "a long passphrase for this test");
    let (home, passphrase) = (ceremony.path("out/cosigner-1"), ceremony.path("passphrase"));
    let export = |out: &str| {
        let flags = ["--home", &home, "--out", out, "--passphrase-file", &passphrase];
        cosigner(&[&["share", "export", "--chain-id", CHAIN], &flags[..]].concat())
    };

    assert_remedy_works(Path::new(&passphrase), 0o644, || export(&ceremony.path("first")));
    let report = export(&ceremony.path("second")).assert_success();
    assert_eq!(words(&report, "cosigner share import")[3], ceremony.path("second"));
}
