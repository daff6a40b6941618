//! The files that commands read and write: `--out`, passphrase files, and file ownership when root
//! runs a command on the home directory of the service's user.

mod service_user;

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;

use cosigner::frost::deal::deal;
use cosigner::types::Threshold;
use getrandom::SysRng;
use support::cli::{run, run_ok, terminal_command};
use support::cluster::{Cluster, ClusterSpec, binary, command, command_of, edit};
use support::script::{
    assert_idempotent, assert_idempotent_on_all, changes_all, script, write_private,
};
use support::states::horcrux_shard;
use support::votes::{signs, started};

const NOBODY: u32 = 65_534;

#[test]
fn out_dash_streams_only_the_data() {
    let (cluster, _node) = started(ClusterSpec::file(1));
    let directory = cluster.directory();
    let passphrase = write_private(directory, "passphrase", "eight or more letters");
    let stream = |words: &[&str]| {
        let mut command = command();
        command.args(words).args(["--out", "-", "--home"]).arg(cluster.home(1));
        let output = command.current_dir(directory).output().unwrap();
        assert!(output.status.success() && !directory.join("-").exists(), "{output:?}");
        output.stdout
    };

    let file = directory.join("streamed.backup");
    fs::write(&file, stream(&["backup", "--passphrase-file", &passphrase])).unwrap();
    let restore =
        format!("restore {} --passphrase-file {passphrase} --state-later", file.display());
    let restored = support::script::script_typing(&directory.join("new"), &restore, "restore");
    assert!(restored.is(0, "done", Some(true)), "{restored:#?}");

    assert_eq!(script(cluster.home(1), "chain export --out -").code, 2);
    let state: serde_json::Value = serde_json::from_slice(&stream(&["chain", "export"])).unwrap();
    assert_eq!(state["height"], "1");
}

#[test]
fn export_checks_its_output_before_it_stops_signing() {
    let (cluster, mut node) = started(ClusterSpec::file(1));
    let other = write_private(cluster.directory(), "other.json", "{}");
    for (out, code) in
        [("/nonexistent/state.json", 1), (&format!("{other}/state.json"), 1), (&other, 3)]
    {
        assert_eq!(run(cluster.home(1), &["chain", "export", "--out", out], "").0, code, "{out}");
    }
    signs(&mut node, 2);
}

#[test]
fn backup_is_current_only_with_the_same_settings_and_passphrase() {
    let cluster = Cluster::new(ClusterSpec::new(2, 3));
    let directory = cluster.directory();
    let backup = |name| {
        let file = write_private(directory, name, &format!("the {name} passphrase"));
        format!("backup --out {} --passphrase-file {file}", directory.join("backup").display())
    };
    let first = backup("first");

    assert_idempotent(cluster.home(1), &first, "");
    assert_eq!(script(cluster.home(1), &backup("second")).code, 3);
    edit(&cluster, 1, |text| text + "# edited\n");
    assert_eq!(script(cluster.home(1), &first).code, 3);
}

#[test]
fn passphrase_that_looks_like_another_is_warned_of_and_used_unchanged() {
    let cluster = Cluster::new(ClusterSpec::file(1));
    let directory = cluster.directory();
    for (name, text, warning) in [
        ("plain", "una contrase\u{f1}a larga", None),
        ("space", "a long plain phrase ", Some("whitespace")),
        ("tilde", "una contrasen\u{303}a larga", Some("NFC")),
    ] {
        let passphrase = write_private(directory, name, &format!("{text}\n"));
        let out = format!("{passphrase}.backup");
        let output = run_ok(
            cluster.home(1),
            &["backup", "--out", &out, "--passphrase-file", &passphrase],
            "",
        );
        assert!(
            warning.map_or(!output.contains("passphrase"), |word| output.contains(word)),
            "{output}"
        );

        let file = fs::read(out).unwrap();
        assert!(
            cosigner_home::keystore::SealedBackup::parse(&file).unwrap().open(text.into()).is_ok()
        );
    }
}

#[test]
#[ignore = "needs script, for a terminal; step: tools"]
fn reload_on_a_terminal_asks_before_it_drops_a_chain() {
    let (cluster, mut node) = started(ClusterSpec::new(2, 3));
    let chain = cosigner::types::ChainId::new(support::cluster::CHAIN).unwrap();
    edit(&cluster, 1, |text| {
        cosigner_home::config::without_chain(&text, &chain).unwrap().to_string()
    });

    let answer = fs::File::open(write_private(cluster.directory(), "answer", "n\n")).unwrap();
    let output = terminal_command(cluster.home(1), "reload").stdin(answer).output().unwrap();

    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert_eq!(cluster.status(1)["chains"][0]["key_state"], "active");
    signs(&mut node, 2);
}

fn has_owner(path: &Path, owner: u32) -> bool {
    let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
    path.symlink_metadata().is_ok_and(|metadata| metadata.uid() == owner)
        && entries.all(|entry| has_owner(&entry.path(), owner))
}

#[test]
#[ignore = "needs root; step: monitoring"]
fn root_runs_commands_for_the_services_user_with_its_own_files() {
    assert!(rustix::process::geteuid().is_root(), "this test needs root");
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    let program = cluster.directory().join("cosigner");
    fs::copy(binary(), &program).unwrap();

    for id in cluster.ids() {
        for path in [cluster.home(id), cluster.boot_record_dir(id)] {
            fs::create_dir_all(path).unwrap();
            let parents = path.ancestors().skip(1);
            for parent in parents.filter(|parent| parent.metadata().unwrap().mode() & 0o001 == 0) {
                fs::set_permissions(parent, Permissions::from_mode(0o711)).unwrap();
            }
            assert!(
                Command::new("chown")
                    .args(["-R", "65534:65534"])
                    .arg(path)
                    .status()
                    .unwrap()
                    .success()
            );
        }
        let mut start = command_of(Path::new("setpriv"));
        start.args(["--reuid=65534", "--regid=65534", "--clear-groups"]).arg(&program);
        start.arg("start").arg("--home").arg(cluster.home(id));
        cluster.start_by(id, start);
    }
    cluster.wait_leader();
    cluster.wait_peers_connected();

    // Only root can enter this directory.
    let private = cluster.directory().join("root");
    let dealt = deal(&[9; 32], Threshold::new(2, 3).unwrap(), &mut SysRng).unwrap();
    for id in 1..=3 {
        let directory = private.join(id.to_string());
        fs::create_dir_all(&directory).unwrap();
        write_private(&directory, "moved-1_shard.json", &horcrux_shard(&dealt, id));
    }
    fs::set_permissions(&private, Permissions::from_mode(0o700)).unwrap();
    let passphrase = write_private(&private, "passphrase", "eight or more letters");
    let state = write_private(&private, "state.json", r#"{"height":"7","round":0,"step":3}"#);
    let private = private.display();

    assert_idempotent_on_all(
        &cluster,
        &format!("share import --from horcrux {private}/{{}} --threshold 2 --state-later"),
    );
    changes_all(&cluster, &format!("begin --chain-id moved-1 --state-file {state}"));
    let backup = format!("backup --out {private}/{{}}.backup --passphrase-file");
    assert_eq!(
        script(cluster.home(1), &format!("{backup} /nonexistent").replace("{}", "1")).code,
        2
    );
    assert_idempotent_on_all(&cluster, &format!("{backup} {passphrase}"));
    assert_idempotent(cluster.home(1), "certificate renew", "");
    run_ok(cluster.home(1), &["config", "check"], "");

    assert!(has_owner(Path::new(&private.to_string()), 0));
    assert!(cluster.ids().into_iter().all(|id| has_owner(cluster.home(id), NOBODY)));
}
