//! `cosigner keys`, and everything that uses an encrypted `keys/`, with the real binary.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use cosigner_home::keystore::StoredKeys;
use support::ceremony::{self, CHAIN, Ceremony, CommandOutput, cosigner, cosigner_with_stdin};
use support::cli::terminal_command;
use support::cluster::{Cluster, ClusterSpec, binary, command, command_of};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::script::Report;
use support::wait::TIMEOUT;
use support::{key, secret};

const SECRET: [u8; 32] = [0x5e; 32];

/// Sets `keys_secret` in the `[node]` table.
fn set_source(home: &Path, source: &str) {
    let path = home.join("cosigner.toml");
    let text = fs::read_to_string(&path).unwrap();
    let lines = text.lines().filter(|line| !line.starts_with("keys_secret"));
    let text = lines.map(|line| format!("{line}\n")).collect::<String>();
    let line = format!("[node]\nkeys_secret = \"{source}\"\n");
    fs::write(&path, text.replacen("[node]\n", &line, 1)).unwrap();
}

fn keys(home: &Path, args: &[&str]) -> CommandOutput {
    let home = home.display().to_string();
    cosigner(&[&["keys"], args, &["--home", &home]].concat())
}

/// Runs a command on its own terminal, with `typed` as the input.
fn on_terminal(typed: &str, args: &str, home: &Path) -> CommandOutput {
    let mut script = assert_cmd::Command::from_std(terminal_command(home, args));
    script.write_stdin(typed).timeout(TIMEOUT).output().unwrap().into()
}

/// Creates three homes, and encrypts the keys of the first with a secret from a file.
fn encrypted() -> Ceremony {
    let ceremony = ceremony::split();
    let secret = ceremony.root.path().join("secret");
    secret::write(&secret, SECRET);
    set_source(&ceremony.home(1), &format!("file:{}", secret.display()));
    let output = keys(&ceremony.home(1), &["encrypt"]).assert_success();
    for expected in ["the shares are lost", "`cosigner backup` again", "split the key again"] {
        assert!(output.contains(expected), "{output}");
    }
    ceremony
}

#[test]
fn cosigner_signs_and_reshares_after_its_keys_are_encrypted() {
    let mut validator = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&validator.address()));
    validator.verify_with(cluster.public_key());
    cluster.start_all();
    let mut signs = |height| {
        let ending = validator.ask(&NodeRequest::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
        assert!(matches!(ending, SignOutcome::Signed(_)), "height {height}: {ending:?}");
    };
    signs(1);

    // Provide the secret as systemd provides a credential.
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
    let output = encrypt(&cluster);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(StoredKeys::open(&cluster.home(1).join("keys")).unwrap().is_encrypted());

    let start = with_credential(cluster.start_command(1, cluster.home(1)));
    cluster.start_by(1, start);
    cluster.wait_ready(1);
    cluster.wait_peers_connected();

    // The running cosigner reopens its keys for a reshare, without asking for the secret again.
    for home in [2, 1].map(|id| cluster.home(id)) {
        let renewed = command().arg("reshare").arg("--home").arg(home).output().unwrap();
        assert!(renewed.status.success(), "{}", String::from_utf8_lossy(&renewed.stderr));
    }

    // Both remaining cosigners are needed, so cosigner 1 has to sign.
    cluster.terminate(3);
    signs(3);
}

#[test]
fn start_explains_encrypted_key_errors_and_their_fixes() {
    let ceremony = encrypted();
    let home = ceremony.home(1);
    ceremony.check(1).assert_success();

    let refused = |source: &str, code, expected: &[&str]| {
        set_source(&home, source);
        ceremony.start(1, &[]).assert_exit(code, expected);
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
    let expected = ["cosigner.toml: ", "keys is encrypted. Set `keys_secret` under [node]"];
    ceremony.start(1, &[]).assert_exit(2, &expected);

    set_source(&ceremony.home(2), "prompt");
    let expected = ["keys is not encrypted. Run `cosigner keys encrypt`, or remove the setting"];
    ceremony.start(2, &[]).assert_exit(2, &expected);
}

#[test]
fn passphrase_prompt_fails_without_a_terminal() {
    let ceremony = encrypted();
    set_source(&ceremony.home(1), "prompt");
    // In a new session the process has no terminal, wherever this test runs.
    let start = command_of("setsid".as_ref())
        .args(["--wait".as_ref(), binary().as_os_str(), "start".as_ref(), "--home".as_ref()])
        .arg(ceremony.home(1))
        .output()
        .unwrap();
    CommandOutput::from(start).assert_exit(2, &["there is no terminal", "credential:NAME"]);
}

#[test]
fn keys_can_be_reencrypted_with_a_new_secret_and_decrypted() {
    let ceremony = encrypted();
    let home = ceremony.home(1);
    let leftover = home.join("keys.to-be-removed");
    fs::create_dir(&leftover).unwrap();
    let repeated = keys(&home, &["encrypt", "--json"]).assert_success();
    let repeated: Report = serde_json::from_str(&repeated).unwrap();
    assert_eq!(repeated.changed, Some(false), "{repeated:?}");
    assert!(!leftover.exists(), "the next run finishes what was cut short");

    let old = format!("file:{}", ceremony.path("secret"));

    // Replace the file with a passphrase, which is typed twice.
    set_source(&home, "prompt");
    let encrypt = format!("keys encrypt --old-secret {old}");
    let differs = on_terminal("correct horse\ncorrect house\n", &encrypt, &home);
    assert!(differs.code == 2 && differs.stdout.contains("do not match. Nothing was changed"));
    assert_eq!(on_terminal("correct horse\ncorrect horse\n", &encrypt, &home).code, 0);
    assert_eq!(on_terminal("correct house\n", "config check --ops-listen=", &home).code, 3);
    let checked = on_terminal("correct horse\n", "config check --ops-listen=", &home);
    assert!(checked.stdout.contains("is ready to start"), "{}", checked.stdout);

    // The same passphrase in a file. Only `keys encrypt` needs `--passphrase` to accept it.
    secret::write(ceremony.root.path().join("phrase"), b"correct horse\n");
    let file = format!("file:{}", ceremony.path("phrase"));
    set_source(&home, &file);
    ceremony.check(1).assert_success();
    keys(&home, &["encrypt", "--old-secret", &file]).assert_exit(2, &["14 bytes", "--passphrase"]);
    keys(&home, &["encrypt", "--passphrase", "--old-secret", &file]).assert_success();
    ceremony.check(1).assert_success();

    assert!(keys(&home, &["decrypt"]).assert_success().contains("Remove `keys_secret`"));
    keys(&home, &["encrypt", "--old-secret", &file]).assert_exit(2, &["Omit --old-secret"]);
    ceremony.edit(1, "cosigner.toml", &format!("keys_secret = \"{file}\"\n"), "");
    ceremony.check(1).assert_success();
    keys(&home, &["encrypt"]).assert_exit(2, &["cosigner.toml: first set `keys_secret`"]);
}

#[test]
fn share_and_rejoin_commands_work_with_encrypted_keys() {
    let ceremony = encrypted();
    let home = ceremony.home(1).display().to_string();
    let phrase = ceremony.path("phrase");
    secret::write(&phrase, b"correct horse");

    let file = ceremony.path("1.share");
    let export = ["share", "export", "--home", &home, "--chain-id", CHAIN, "--out", &file];
    let passphrase = ["--passphrase-file", &phrase];
    cosigner(&[&export[..], &passphrase].concat()).assert_success();
    cosigner(&["certificate", "show", "--home", &home]).assert_success();
    let doctor = cosigner(&["doctor", "--home", &home]).stdout;
    assert!(doctor.contains("keys and state are valid"), "{doctor}");

    // Add one chain to all three homes at once, and another through share files.
    let key = ceremony.path("other.json");
    key::write_throwaway(key.as_ref());
    let split = ["split-key", "--threshold", "2", "--key-file", &key, "--never-signed"];
    let homes = [1, 2, 3].map(|id| ceremony.home(id).display().to_string());
    let join = ["--chain-id", "other-1", "--join", &homes[0], &homes[1], &homes[2]];
    cosigner(&[&split[..], &join].concat()).assert_success();

    fs::remove_file(&key).unwrap();
    key::write_throwaway(key.as_ref());
    let list = format!("{home}/cluster.toml");
    let out = ceremony.path("files");
    let members = ["--chain-id", "other-2", "--members", &list, "--out", &out];
    cosigner(&[&split[..], &members, &passphrase].concat()).assert_success();
    let import = ["share", "import", "--home", &home, &format!("{out}/cosigner-1.share")];
    cosigner(&[&import[..], &passphrase].concat()).assert_success();
    let summary = ceremony.check(1).assert_success();
    assert!(summary.contains("other-1") && summary.contains("other-2"), "{summary}");

    // Two shares yield the key. The encrypted share needs its secret.
    let keys_dir = |id| ceremony.home(id).join("keys").display().to_string();
    let whole = ceremony.path("whole.key");
    let combine = |secrets: &[&str]| {
        let args =
            ["share", "combine", "--chain-id", CHAIN, "--out", &whole, &keys_dir(2), &keys_dir(1)];
        let secrets = secrets.iter().flat_map(|source| ["--keys-secret", source]);
        let args = args.into_iter().chain(secrets).collect::<Vec<_>>();
        cosigner_with_stdin(&format!("{CHAIN}\n"), &args)
    };
    let [wrong, right] = ["phrase", "secret"].map(|name| format!("file:{}", ceremony.path(name)));
    combine(&[]).assert_exit(2, &["keys is encrypted. Pass its secret"]);
    combine(&[&wrong]).assert_exit(3, &["none of the --keys-secret values decrypts it"]);
    combine(&[&wrong, &right]).assert_success();

    // Rejoining after the loss of `state/` also works.
    fs::remove_dir_all(ceremony.home(1).join("state")).unwrap();
    cosigner_with_stdin("rejoin\n", &["state", "rejoin", "--home", &home]).assert_success();
}

#[test]
fn start_removes_keys_left_by_an_interrupted_encryption() {
    let mut cluster = Cluster::split(2, 3);
    let leftover = cluster.home(1).join("keys.to-be-removed");
    fs::create_dir(&leftover).unwrap();
    fs::write(leftover.join("db"), "a share").unwrap();
    cluster.start_all();
    assert!(!leftover.exists());
}

#[test]
fn keys_encrypt_refuses_a_standalone_signer() {
    let ceremony = ceremony::standalone_home();
    keys(&ceremony.home(1), &["encrypt"]).assert_exit(2, &["a standalone signer has no keys/"]);
}
