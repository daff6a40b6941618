//! `cosigner keys`, and everything that uses an encrypted `keys/`, with the real binary.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use cosigner::keystore::StoredKeys;

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::ceremony::{self, CHAIN, Ceremony, Ended, cosigner, cosigner_told};
use crate::support::cluster::{Cluster, Shape, binary, command, command_of};
use crate::support::wait::TIMEOUT;
use crate::support::{key, secret};

const SECRET: [u8; 32] = [0x5e; 32];

/// Puts a line into `[node]`.
fn set_source(home: &Path, source: &str) {
    let path = home.join("cosigner.toml");
    let text = fs::read_to_string(&path).unwrap();
    let lines = text.lines().filter(|line| !line.starts_with("keys_secret"));
    let text = lines.map(|line| format!("{line}\n")).collect::<String>();
    let line = format!("[node]\nkeys_secret = \"{source}\"\n");
    fs::write(&path, text.replacen("[node]\n", &line, 1)).unwrap();
}

fn keys(home: &Path, args: &[&str]) -> Ended {
    let home = home.display().to_string();
    cosigner(&[&["keys"], args, &["--home", &home]].concat())
}

/// On a terminal of its own, on which this is typed.
fn on_terminal(typed: &str, args: &str, home: &Path) -> Ended {
    let line = format!("{} {args} --home {}", binary().display(), home.display());
    let mut script = assert_cmd::Command::from_std(command_of("script".as_ref()));
    script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    script.write_stdin(typed).timeout(TIMEOUT).output().unwrap().into()
}

/// Three homes, of which the first is encrypted with a file.
fn encrypted() -> Ceremony {
    let ceremony = ceremony::split();
    let secret = ceremony.root.path().join("secret");
    secret::write(&secret, SECRET);
    set_source(&ceremony.home(1), &format!("file:{}", secret.display()));
    let said = keys(&ceremony.home(1), &["encrypt"]).done();
    for says in ["the shares are lost", "`cosigner backup` again", "split the key again"] {
        assert!(said.contains(says), "{said}");
    }
    ceremony
}

#[test]
fn a_member_of_a_running_cluster_gets_its_keys_encrypted_and_signs() {
    let mut validator = Asker::listen();
    let mut cluster = Cluster::new(Shape::new(2, 3).validator_of_all(&validator.address()));
    validator.verify_with(cluster.public_key());
    cluster.start_all();
    let mut signs = |height| {
        let ending = validator.ask(&Ask::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
        assert!(matches!(ending, Ending::Signed(_)), "height {height}: {ending:?}");
    };
    signs(1);

    // As systemd hands a credential over.
    let credentials = cluster.directory().join("credentials");
    fs::create_dir(&credentials).unwrap();
    secret::write(credentials.join("cosigner.keys"), SECRET);
    let with_credential = |mut command: Command| {
        command.env("CREDENTIALS_DIRECTORY", &credentials);
        command
    };
    set_source(cluster.home(1), "credential:cosigner.keys");
    let encrypt = |cluster: &Cluster| {
        let mut command = with_credential(command());
        command.args(["keys", "encrypt", "--home"]).arg(cluster.home(1)).output().unwrap()
    };
    let refused = encrypt(&cluster);
    assert_eq!(refused.status.code(), Some(3));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("Stop the other process first"));
    cluster.terminate(1);
    signs(2);
    let done = encrypt(&cluster);
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    assert!(StoredKeys::open(&cluster.home(1).join("keys")).unwrap().is_encrypted());

    let start = with_credential(cluster.start_command(1, cluster.home(1)));
    cluster.start_by(1, start);
    cluster.wait_ready(1);
    cluster.wait_all_linked();
    // The running node opens them again, without asking for the secret.
    for home in [2, 1].map(|id| cluster.home(id)) {
        let renewed = command().arg("reshare").arg("--home").arg(home).output().unwrap();
        assert!(renewed.status.success(), "{}", String::from_utf8_lossy(&renewed.stderr));
    }
    // Of the two that are left, both have to sign.
    cluster.terminate(3);
    signs(3);
}

#[test]
fn a_start_says_what_is_wrong_with_encrypted_keys_and_what_to_do() {
    let ceremony = encrypted();
    let home = ceremony.home(1);
    ceremony.check(1).done();
    let refused = |source: &str, code, says: &[&str]| {
        set_source(&home, source);
        ceremony.start(1, &[]).refused(code, says);
    };
    let file = |name: &str, secret: &[u8], mode| {
        let path = ceremony.root.path().join(name);
        secret::write(&path, secret);
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        format!("file:{}", path.display())
    };
    refused(
        &file("other", &[1; 32], 0o600),
        3,
        &["a different secret", "--old-secret", "cannot be recovered"],
    );
    refused(&file("loose", &SECRET, 0o644), 3, &["keys_secret", "chmod 0600"]);
    refused("file:missing", 1, &["keys_secret", "missing: not found. Put the secret"]);
    let missing = ["LoadCredentialEncrypted=a.b:/etc/credstore.encrypted/a.b", "systemd-run"];
    refused("credential:a.b", 2, &missing);
    refused("hunter2", 2, &["cosigner.toml:", "credential:NAME", "not shown"]);
    ceremony.edit(1, "cosigner.toml", "keys_secret = \"hunter2\"\n", "");
    let says = ["cosigner.toml: ", "keys is encrypted. Set `keys_secret` under [node]"];
    ceremony.start(1, &[]).refused(2, &says);
    set_source(&ceremony.home(2), "prompt");
    let says = ["keys is not encrypted. Run `cosigner keys encrypt`, or remove the setting"];
    ceremony.start(2, &[]).refused(2, &says);
}

#[test]
fn a_start_without_a_terminal_asks_nobody_for_a_passphrase() {
    let ceremony = encrypted();
    set_source(&ceremony.home(1), "prompt");
    // In a session of its own it has no terminal, wherever this test runs.
    let start = command_of("setsid".as_ref())
        .args(["--wait".as_ref(), binary().as_os_str(), "start".as_ref(), "--home".as_ref()])
        .arg(ceremony.home(1))
        .output()
        .unwrap();
    Ended::from(start).refused(2, &["there is no terminal", "credential:NAME"]);
}

#[test]
fn the_secret_is_changed_and_the_keys_are_in_clear_again() {
    let ceremony = encrypted();
    let home = ceremony.home(1);
    let left = home.join("keys.to-be-removed");
    fs::create_dir(&left).unwrap();
    assert!(keys(&home, &["encrypt"]).done().contains("already encrypted with this secret"));
    assert!(!left.exists(), "the next run finishes what was cut short");
    let old = format!("file:{}", ceremony.path("secret"));

    // A passphrase, typed twice, in the place of a file.
    set_source(&home, "prompt");
    let encrypt = format!("keys encrypt --old-secret {old}");
    let differs = on_terminal("correct horse\ncorrect house\n", &encrypt, &home);
    assert!(differs.code == 2 && differs.stdout.contains("do not match. Nothing was changed"));
    assert_eq!(on_terminal("correct horse\ncorrect horse\n", &encrypt, &home).code, 0);
    assert_eq!(on_terminal("correct house\n", "config check --ops-listen=", &home).code, 3);
    let checked = on_terminal("correct horse\n", "config check --ops-listen=", &home);
    assert!(checked.stdout.contains("is ready to start"), "{}", checked.stdout);

    // The same in a file that only the next command is told to be a passphrase.
    secret::write(ceremony.root.path().join("phrase"), b"correct horse\n");
    let file = format!("file:{}", ceremony.path("phrase"));
    set_source(&home, &file);
    ceremony.check(1).done();
    keys(&home, &["encrypt", "--old-secret", &file]).refused(2, &["14 bytes", "--passphrase"]);
    keys(&home, &["encrypt", "--passphrase", "--old-secret", &file]).done();
    ceremony.check(1).done();

    assert!(keys(&home, &["decrypt"]).done().contains("Remove `keys_secret`"));
    keys(&home, &["encrypt", "--old-secret", &file]).refused(2, &["Omit --old-secret"]);
    ceremony.edit(1, "cosigner.toml", &format!("keys_secret = \"{file}\"\n"), "");
    ceremony.check(1).done();
    keys(&home, &["encrypt"]).refused(2, &["cosigner.toml: first set `keys_secret`"]);
}

#[test]
fn every_command_on_keys_works_with_encrypted_ones() {
    let ceremony = encrypted();
    let home = ceremony.home(1).display().to_string();
    let phrase = ceremony.path("phrase");
    secret::write(&phrase, b"correct horse");

    let file = ceremony.path("1.share");
    let export = ["share", "export", "--home", &home, "--chain-id", CHAIN, "--out", &file];
    let passphrase = ["--passphrase-file", &phrase];
    cosigner(&[&export[..], &passphrase].concat()).done();
    cosigner(&["certificate", "show", "--home", &home]).done();
    let doctor = cosigner(&["doctor", "--home", &home]).stdout;
    assert!(doctor.contains("keys and state are valid"), "{doctor}");

    // One more chain, for all three homes at once, and another one by a file for each.
    let key = ceremony.path("other.json");
    key::write_throwaway(key.as_ref());
    let split = ["split-key", "--threshold", "2", "--key-file", &key, "--never-signed"];
    let homes = [1, 2, 3].map(|id| ceremony.home(id).display().to_string());
    let join = ["--chain-id", "other-1", "--join", &homes[0], &homes[1], &homes[2]];
    cosigner(&[&split[..], &join].concat()).done();
    fs::remove_file(&key).unwrap();
    key::write_throwaway(key.as_ref());
    let (list, out) = (format!("{home}/cluster.toml"), ceremony.path("files"));
    let members = ["--chain-id", "other-2", "--members", &list, "--out", &out];
    cosigner(&[&split[..], &members, &passphrase].concat()).done();
    let import = ["share", "import", "--home", &home, &format!("{out}/cosigner-1.share")];
    cosigner(&[&import[..], &passphrase].concat()).done();
    let summary = ceremony.check(1).done();
    assert!(summary.contains("other-1") && summary.contains("other-2"), "{summary}");

    // Two shares are the key; one of them needs its secret.
    let of = |id| ceremony.home(id).join("keys").display().to_string();
    let whole = ceremony.path("whole.key");
    let combine = |secrets: &[&str]| {
        let args = ["share", "combine", "--chain-id", CHAIN, "--out", &whole, &of(2), &of(1)];
        let secrets = secrets.iter().flat_map(|source| ["--keys-secret", source]);
        let args = args.into_iter().chain(secrets).collect::<Vec<_>>();
        cosigner_told(&format!("{CHAIN}\n"), &args)
    };
    let [wrong, right] = ["phrase", "secret"].map(|name| format!("file:{}", ceremony.path(name)));
    combine(&[]).refused(2, &["keys is encrypted. Pass its secret"]);
    combine(&[&wrong]).refused(3, &["none of the --keys-secret values decrypts it"]);
    combine(&[&wrong, &right]).done();

    // A lost state, too.
    fs::remove_dir_all(ceremony.home(1).join("state")).unwrap();
    cosigner_told("rejoin\n", &["state", "rejoin", "--home", &home]).done();
}

#[test]
fn what_an_interrupted_run_has_left_is_removed_at_the_next_start() {
    let mut cluster = Cluster::split(2, 3);
    let left = cluster.home(1).join("keys.to-be-removed");
    fs::create_dir(&left).unwrap();
    fs::write(left.join("db"), "a share").unwrap();
    cluster.start_all();
    assert!(!left.exists());
}

#[test]
fn a_node_alone_has_no_keys_to_encrypt() {
    let ceremony = ceremony::alone();
    keys(&ceremony.home(1), &["encrypt"]).refused(2, &["a standalone signer has no keys/"]);
}
