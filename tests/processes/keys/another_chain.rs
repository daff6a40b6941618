//! Adding a chain to an existing cluster: `split-key --join` and `--members`, `share import` and
//! `export`, and `init --join`. Also `share combine`, which rebuilds the unsplit key.

use std::fs;
use std::path::{Path, PathBuf};

use cosigner::types::ChainId;
use cosigner_home::Home;
use cosigner_home::keystore::Keystore;
use support::ceremony::{
    self, CHAIN, Ceremony, CommandOutput, and, cosigner, cosigner_with_stdin, modes, run, split,
    with, without,
};
use support::key;

const SECOND: &str = "second-1";
/// The initial watermark of an added chain.
const HEIGHT: &str = "777";
/// The number of cosigners for which `init_args` describes a standalone signer.
const STANDALONE: usize = 0;

/// Creates a key for `chain` if needed, and returns the common arguments of `split-key`.
fn split_args(ceremony: &Ceremony, chain: &str) -> Vec<String> {
    let file = ceremony.path(&format!("{chain}.json"));
    if !Path::new(&file).exists() {
        key::write_throwaway(Path::new(&file));
    }
    let args = ["split-key", "--chain-id", chain, "--threshold", "2", "--key-file", &file];
    let args = args.map(str::to_owned).to_vec();
    and(args, &["--state-height", HEIGHT, "--validator", &format!("unix:///run/{chain}.sock")])
}

fn homes(ceremony: &Ceremony) -> Vec<String> {
    (1..=3).map(|id| ceremony.home(id).display().to_string()).collect()
}

fn join_args(ceremony: &Ceremony, chain: &str) -> Vec<String> {
    let homes = homes(ceremony);
    let homes: Vec<&str> = homes.iter().map(String::as_str).collect();
    and(and(split_args(ceremony, chain), &["--join"]), &homes)
}

fn members_args(ceremony: &Ceremony, chain: &str) -> Vec<String> {
    ceremony.write("passphrase", "correct horse\n");
    let list = ceremony.home(1).join("cluster.toml").display().to_string();
    let out = ceremony.path(chain);
    let passphrase = ceremony.path("passphrase");
    let args = ["--members", &list, "--out", &out, "--passphrase-file", &passphrase];
    and(split_args(ceremony, chain), &args)
}

fn share_file(ceremony: &Ceremony, chain: &str, id: usize) -> String {
    ceremony.path(&format!("{chain}/cosigner-{id}.share"))
}

fn import(ceremony: &Ceremony, id: usize, file: &str, extra_args: &[&str]) -> CommandOutput {
    let home = ceremony.home(id);
    let passphrase = ceremony.path("passphrase");
    let home = home.display().to_string();
    let args = ["share", "import", file, "--home", &home, "--passphrase-file", &passphrase];
    cosigner(&[&args, extra_args].concat())
}

fn read(ceremony: &Ceremony, id: usize, file: &str) -> String {
    fs::read_to_string(ceremony.home(id).join(file)).unwrap()
}

#[derive(Debug, PartialEq)]
struct ConfigTexts {
    settings: String,
    member_list: String,
}

/// The configuration files of homes 1 to 3.
fn config_texts(ceremony: &Ceremony) -> Vec<ConfigTexts> {
    let files_of = |id| ConfigTexts {
        settings: read(ceremony, id, "cosigner.toml"),
        member_list: read(ceremony, id, "cluster.toml"),
    };
    (1..=3).map(files_of).collect()
}

fn share(ceremony: &Ceremony, id: usize, chain: &str) -> Option<[u8; 32]> {
    // Open a copy, because the database would leave files with this process's default permissions.
    let root = tempfile::tempdir().unwrap();
    copy(&ceremony.home(id), &root.path().join("home"));
    let home = Home::new(&root.path().join("home"));
    let list = home.cluster().unwrap();
    let chain = ChainId::new(chain).unwrap();
    let keys = Keystore::open(&home.keys()).unwrap();
    keys.keys(&list, [&chain]).ok().map(|keys| *keys[&chain].share.to_bytes())
}

/// Asserts that all homes have `chain`, that the first chain is unchanged, and that the member
/// lists match.
fn assert_added(ceremony: &Ceremony, chain: &str) {
    for id in 1..=3 {
        let summary = ceremony.check(id).assert_success();
        assert!(
            summary.contains(&format!("chain {CHAIN}: 2-of-3, watermark 12345/2/3")),
            "{summary}"
        );
        assert!(
            summary.contains(&format!("chain {chain}: 2-of-3, watermark {HEIGHT}/max")),
            "{summary}"
        );
        assert!(
            summary.contains(&format!("unix:///run/{chain}.sock for chain {chain}")),
            "{summary}"
        );
        assert_eq!(read(ceremony, id, "cluster.toml"), read(ceremony, 1, "cluster.toml"));
        let entries: Vec<_> = fs::read_dir(ceremony.home(id)).unwrap().collect();
        assert_eq!(entries.len(), 5, "the home must contain no temporary files: {entries:?}");
    }
}

/// The watermark file of home `id` that is not in `before`.
fn new_watermark(ceremony: &Ceremony, id: usize, before: &[PathBuf]) -> PathBuf {
    let all = watermarks(ceremony, id);
    all.into_iter().find(|path| !before.contains(path)).unwrap()
}

fn watermarks(ceremony: &Ceremony, id: usize) -> Vec<PathBuf> {
    let files = fs::read_dir(ceremony.home(id).join("state/watermarks")).unwrap();
    files.map(|file| file.unwrap().path()).collect()
}

/// Removes `chain` and all later tables from a home's settings, so that it is no longer served.
fn remove_chain(ceremony: &Ceremony, id: usize, chain: &str) {
    let path = ceremony.home(id).join("cosigner.toml");
    let text = fs::read_to_string(&path).unwrap();
    let offset = text.find(&format!("\n[[chain]]\nid = \"{chain}\"")).unwrap();
    fs::write(&path, &text[..offset]).unwrap();
}

/// `split-key --join` adds a chain to local homes, and keeps the operator's edits of the settings.
#[test]
fn join_adds_a_chain_to_local_homes_and_keeps_operator_edits() {
    let ceremony = split();
    for id in 1..=3 {
        ceremony.edit(id, "cosigner.toml", "[log]", "# ours, keep\n[log]");
    }
    let before = config_texts(&ceremony);

    let report = run(&join_args(&ceremony, SECOND)).assert_success();
    for expected in [SECOND, "2-of-3", HEIGHT, "cosigner-3", "Stop the node or signer"] {
        assert!(report.contains(expected), "no {expected} in {report}");
    }
    assert_added(&ceremony, SECOND);

    for id in 1..=3 {
        let settings = read(&ceremony, id, "cosigner.toml");
        assert!(
            settings.starts_with(&before[id - 1].settings) && settings.contains("# ours, keep")
        );
        assert!(read(&ceremony, id, "cluster.toml").contains("serial = 2"));
    }

    for (path, directory, mode) in modes(&ceremony.root.path().join("out")) {
        let expected = if directory { 0o700 } else { 0o600 };
        assert_eq!(mode, expected, "{}: {mode:o}", path.display());
    }

    run(&join_args(&ceremony, "third-1")).assert_success();
    assert_added(&ceremony, SECOND);
    assert_added(&ceremony, "third-1");
}

#[test]
fn join_refuses_invalid_additions_and_changes_nothing() {
    let ceremony = split();
    let before = config_texts(&ceremony);
    let all = homes(&ceremony);

    let join_homes =
        |homes: &[&str]| run(&and(and(split_args(&ceremony, SECOND), &["--join"]), homes));
    join_homes(&[&all[0], &all[2]]).assert_exit(2, &["cosigner 2 is missing", "--members"]);
    join_homes(&[&all[0], &all[1], &all[1], &all[2]]).assert_exit(2, &["listed twice"]);
    let other_cluster = split();
    let foreign_home = other_cluster.home(3).display().to_string();
    join_homes(&[&all[0], &all[1], &foreign_home]).assert_exit(3, &["different cluster.toml"]);

    run(&with(join_args(&ceremony, SECOND), "--threshold", "1"))
        .assert_exit(2, &["1-of-3 threshold is unsafe"]);
    run(&with(join_args(&ceremony, SECOND), "--chain-id", CHAIN))
        .assert_exit(3, &["a different key", CHAIN]);
    run(&without(join_args(&ceremony, SECOND), "--state-height"))
        .assert_exit(2, &["--never-signed"]);
    run(&and(join_args(&ceremony, SECOND), &["--cosigner", "10.0.0.1:1"]))
        .assert_exit(2, &["cannot be used"]);
    let duplicate_node = ["--validator", "tcp://127.0.0.1:26659"];
    run(&and(join_args(&ceremony, SECOND), &duplicate_node))
        .assert_exit(2, &["26659", "duplicate [[validator]]", "Nothing"]);

    let lock = Home::new(&ceremony.home(2)).lock().unwrap();
    run(&join_args(&ceremony, SECOND))
        .assert_exit(3, &["cosigner-2", "another process is using this home"]);
    drop(lock);

    assert_eq!(config_texts(&ceremony), before);
    for id in 1..=3 {
        ceremony.check(id).assert_success();
        assert_eq!(watermarks(&ceremony, id).len(), 1);
    }

    run(&join_args(&ceremony, SECOND)).assert_success();
    let added = config_texts(&ceremony);
    run(&join_args(&ceremony, SECOND)).assert_success();
    assert_eq!(config_texts(&ceremony), added);
}

#[test]
fn adding_a_chain_refuses_an_invalid_home_or_member_list_with_a_hint() {
    let ceremony = split();
    let all = homes(&ceremony);
    let wrong = ceremony.path("nowhere");

    for base_args in
        [split_args(&ceremony, SECOND), without(ceremony.init_args(STANDALONE), "--home")]
    {
        let output = run(&and(base_args, &["--join", &all[0], &all[1], &wrong]));
        output.assert_exit(
            2,
            &["--join: ", "nowhere/cosigner.toml: not found", "the cosigners' home directories"],
        );
        assert!(!output.stderr.contains("--home"), "{}", output.stderr);
    }

    for (list_path, expected) in [
        (format!("{}/cosigner.toml", all[0]), "not a member list (line "),
        (all[0].clone(), "a directory"),
        (wrong.clone(), "not found"),
    ] {
        let output = run(&with(members_args(&ceremony, SECOND), "--members", &list_path));
        output.assert_exit(2, &["--members ", &list_path, expected, "Pass the cluster.toml"]);
        assert!(!output.stderr.contains("--home"), "{}", output.stderr);
    }

    // The error for a damaged member list gives the line number.
    let list = ceremony.home(1).join("cluster.toml");
    fs::write(&list, "serail = 1\n").unwrap();
    let list = list.display().to_string();
    run(&with(members_args(&ceremony, SECOND), "--members", &list))
        .assert_exit(2, &["cluster.toml:1: "]);
}

#[test]
fn share_files_keep_member_ids_after_a_member_has_left() {
    let ceremony = split();
    let list = ceremony.home(1).join("cluster.toml");

    // Edit the list as if a new machine had replaced cosigner 3.
    let name = format!("cluster = \"{}=\"\n\n[[member]]", "A".repeat(43));
    let changes = [("\n[[member]]", name.as_str()), ("id = 3\n", "id = 4\n"), ("\n3 = ", "\n4 = ")];
    let replaced = changes
        .iter()
        .fold(read(&ceremony, 1, "cluster.toml"), |text, (old, new)| text.replacen(old, new, 1));
    fs::write(&list, replaced).unwrap();

    run(&members_args(&ceremony, SECOND)).assert_success();
    let has_share = |id: &usize| Path::new(&share_file(&ceremony, SECOND, *id)).exists();
    assert_eq!((1..=5).filter(has_share).collect::<Vec<_>>(), [1, 2, 4]);
}

#[test]
fn join_on_a_standalone_signer_explains_how_to_add_a_chain() {
    let ceremony = Ceremony::new();
    run(&ceremony.init_args(STANDALONE)).assert_success();
    let home = ceremony.path("home");
    let join = and(without(ceremony.init_args(STANDALONE), "--home"), &["--join", &home]);
    let join = with(join, "--chain-id", SECOND);
    run(&join).assert_exit(
        2,
        &[
            "standalone signer",
            "add a [[chain]] table",
            "cosigner state init --home",
            "docs/chains.md#add-a-whole-key",
        ],
    );

    // Follow the advice in the error.
    ceremony.write("second.json", &ceremony::key_file());
    let path = format!("{home}/cosigner.toml");
    let text = fs::read_to_string(&path).unwrap();
    let key =
        format!("key = {{ backend = \"file\", path = \"{}\" }}", ceremony.path("second.json"));
    fs::write(&path, format!("{text}\n[[chain]]\nid = \"{SECOND}\"\n{key}\n")).unwrap();
    cosigner(&["state", "init", "--home", &home, "--chain-id", SECOND, "--height", "9"])
        .assert_success();
    cosigner(&["config", "check", "--home", &home, "--ops-listen", ""]).assert_success();
}

/// The older format of the member list, with the shares in an inline table, counts as the same
/// list.
#[test]
fn join_accepts_the_legacy_member_list_format() {
    let ceremony = split();
    for id in 1..=3 {
        let path = ceremony.home(id).join("cluster.toml");
        let text = fs::read_to_string(&path).unwrap();
        let (head, shares) = text.split_once("\n[key.verifying_shares]\n").unwrap();
        let shares: String = shares.lines().map(|line| format!("    {line},\n")).collect();
        fs::write(&path, format!("{head}verifying_shares = {{\n{shares}}}\n")).unwrap();
        ceremony.check(id).assert_success();
    }

    let before = config_texts(&ceremony);
    run(&join_args(&ceremony, SECOND)).assert_success();

    // Simulate a join that an older release left unfinished before it reached home 3.
    fs::write(ceremony.home(3).join("cosigner.toml"), &before[2].settings).unwrap();
    fs::write(ceremony.home(3).join("cluster.toml"), &before[2].member_list).unwrap();
    run(&join_args(&ceremony, SECOND)).assert_success();
    assert_added(&ceremony, SECOND);
}

/// Covers every point between two writes at which a crash can interrupt the join.
#[test]
fn interrupted_join_completes_when_repeated() {
    // The join writes `cluster.toml` in all three homes, and then `cosigner.toml`. Each pair counts
    // the homes that had received these files before the crash.
    for (lists_written, settings_written) in [(0, 0), (1, 0), (2, 0), (3, 0), (3, 1), (3, 2)] {
        let ceremony = split();
        let before = config_texts(&ceremony);
        run(&join_args(&ceremony, SECOND)).assert_success();
        let shares: Vec<_> = (1..=3).map(|id| share(&ceremony, id, SECOND).unwrap()).collect();

        for id in 1..=3 {
            let old = &before[id - 1];
            if id > settings_written {
                fs::write(ceremony.home(id).join("cosigner.toml"), &old.settings).unwrap();
            }
            if id > lists_written {
                fs::write(ceremony.home(id).join("cluster.toml"), &old.member_list).unwrap();
            }
            ceremony.check(id).assert_success();
        }

        if lists_written > 0 {
            // Skip this check if all lists have the chain and no home serves it, because the
            // command would then replace its key.
            if lists_written < 3 || settings_written > 0 {
                let other = with(join_args(&ceremony, SECOND), "--threshold", "3");
                run(&other).assert_exit(3, &["a different key or threshold"]);
            }
            let third = run(&join_args(&ceremony, "third-1"));
            if lists_written < 3 {
                third.assert_exit(
                    3,
                    &["different cluster.toml files (membership versions 2 and 1)"],
                );
                run(&join_args(&ceremony, SECOND)).assert_success();
            } else {
                third.assert_success();
                run(&join_args(&ceremony, SECOND)).assert_success();
            }
            let now: Vec<_> = (1..=3).map(|id| share(&ceremony, id, SECOND).unwrap()).collect();
            assert_eq!(now, shares, "a rerun must not change the shares");
        } else {
            run(&join_args(&ceremony, SECOND)).assert_success();
        }

        assert_added(&ceremony, SECOND);
    }
}

#[test]
fn removed_chain_keeps_its_watermark_when_added_again() {
    let ceremony = split();
    run(&join_args(&ceremony, SECOND)).assert_success();
    let original_configs = config_texts(&ceremony);

    for id in 1..=3 {
        ceremony.state(id, &["raise", "--chain-id", SECOND, "--height", "9000"]).assert_success();
        remove_chain(&ceremony, id, SECOND);
        let summary = ceremony.check(id).assert_success();
        assert!(
            summary.contains(&format!("chain {SECOND}: not served by this cosigner")),
            "{summary}"
        );
        assert!(summary.contains("NOT handed over yet"), "{summary}");
    }

    fs::write(ceremony.home(1).join("cosigner.toml"), &original_configs[0].settings).unwrap();
    assert!(ceremony.check(1).assert_success().contains("watermark 9000/max"));

    run(&join_args(&ceremony, SECOND)).assert_success();
    for id in 1..=3 {
        assert!(
            ceremony
                .check(id)
                .assert_success()
                .contains(&format!("{SECOND}: 2-of-3, watermark 9000/max"))
        );
    }
}

#[test]
fn stopped_cosigners_accept_a_key_for_another_chain_with_a_warning() {
    let ceremony = split();
    run(&join_args(&ceremony, SECOND)).assert_success();
    let key = ceremony.path(&format!("{SECOND}.json"));
    let next = with(join_args(&ceremony, "second-2"), "--key-file", &key);
    let assert_warns = |stderr: &str, chains: &str| {
        assert_eq!(stderr.matches(&format!("{chains} have the same key")).count(), 1, "{stderr}");
        assert!(!stderr.contains("chain remove"), "{stderr}");
    };
    let output = run(&next);
    assert_warns(&output.stderr, "second-1 and second-2");
    output.assert_success();
    assert_added(&ceremony, "second-2");

    // The same with share files.
    let key = ceremony.path("second-2.json");
    fs::rename(ceremony.path(&format!("{SECOND}.json")), &key).unwrap();
    let output = run(&with(members_args(&ceremony, "second-3"), "--key-file", &key));
    assert_warns(&output.stderr, "second-1, second-2 and second-3");
    output.assert_success();

    let file = share_file(&ceremony, "second-3", 1);
    let output = import(&ceremony, 1, &file, &[]);
    assert_warns(&output.stderr, "second-1, second-2 and second-3");
    output.assert_success();

    let settings = &config_texts(&ceremony)[0].settings;
    let first_ids = Vec::from_iter(settings.lines().filter(|line| line.starts_with("first_id")));
    assert_eq!(first_ids, ["first_id = \"second-2\"", "first_id = \"second-3\""]);
}

#[test]
fn replacing_a_validator_key_keeps_the_previous_shares() {
    let ceremony = split();
    run(&join_args(&ceremony, SECOND)).assert_success();
    let before = config_texts(&ceremony);
    let old: Vec<_> = (1..=3).map(|id| share(&ceremony, id, SECOND).unwrap()).collect();

    let key = ceremony.path("rotated.json");
    key::write_throwaway(Path::new(&key));
    let rotated = with(join_args(&ceremony, SECOND), "--key-file", &key);
    run(&rotated)
        .assert_exit(3, &["serves chain second-1 with a different key", "[[validator]] tables"]);

    for id in 1..=3 {
        ceremony.state(id, &["raise", "--chain-id", SECOND, "--height", "9000"]).assert_success();
        remove_chain(&ceremony, id, SECOND);
    }

    run(&rotated).assert_success();
    // A watermark belongs to its key, so the new key has its own.
    assert_added(&ceremony, SECOND);
    for id in 1..=3 {
        assert_ne!(share(&ceremony, id, SECOND).unwrap(), old[id - 1]);
        // If the new key was a mistake, restoring the previous list brings the old key back.
        fs::write(ceremony.home(id).join("cluster.toml"), &before[id - 1].member_list).unwrap();
        assert_eq!(share(&ceremony, id, SECOND).unwrap(), old[id - 1]);
        assert!(ceremony.check(id).assert_success().contains("watermark 9000/max"));
    }
}

#[test]
fn share_import_does_not_recreate_a_lost_watermark_from_an_old_height() {
    let ceremony = split();
    run(&members_args(&ceremony, SECOND)).assert_success();
    let before = watermarks(&ceremony, 2);
    import(&ceremony, 2, &share_file(&ceremony, SECOND, 2), &[]).assert_success();

    remove_chain(&ceremony, 2, SECOND);
    fs::remove_file(new_watermark(&ceremony, 2, &before)).unwrap();
    let refused = import(&ceremony, 2, &share_file(&ceremony, SECOND, 2), &[]);
    refused.assert_exit(3, &[SECOND, "does not exist", "cosigner state init"]);

    let height_flag = ["--state-height", "100000"];
    import(&ceremony, 2, &share_file(&ceremony, SECOND, 2), &height_flag).assert_success();
    assert!(ceremony.check(2).assert_success().contains("watermark 100000/max"));
}

#[test]
fn remote_cosigners_import_their_share_files_one_at_a_time() {
    let ceremony = split();
    let report = run(&members_args(&ceremony, SECOND)).assert_success();
    for expected in [SECOND, "2-of-3", "cosigner-2.share", "share import"] {
        assert!(report.contains(expected), "no {expected} in {report}");
    }

    for (path, directory, mode) in modes(Path::new(&ceremony.path(SECOND))) {
        let expected = if directory { 0o700 } else { 0o600 };
        assert_eq!(mode, expected, "{}: {mode:o}", path.display());
    }
    let written = fs::read(share_file(&ceremony, SECOND, 1)).unwrap();
    run(&members_args(&ceremony, SECOND)).assert_success();
    assert_eq!(fs::read(share_file(&ceremony, SECOND, 1)).unwrap(), written);

    for id in 1..=3 {
        let report =
            import(&ceremony, id, &share_file(&ceremony, SECOND, id), &[]).assert_success();
        assert!(report.contains(SECOND) && report.contains(HEIGHT), "{report}");
        ceremony.check(id).assert_success();
        import(&ceremony, id, &share_file(&ceremony, SECOND, id), &[]).assert_success();
    }
    assert_added(&ceremony, SECOND);

    run(&with(members_args(&ceremony, SECOND), "--out", &ceremony.path("more")))
        .assert_exit(3, &["has chain", "already"]);
}

/// Covers an interruption after each write of an import.
#[test]
fn interrupted_share_import_completes_when_repeated() {
    let ceremony = split();
    run(&members_args(&ceremony, SECOND)).assert_success();
    let before = config_texts(&ceremony);

    for (id, list_was_written) in [(1, false), (2, true)] {
        import(&ceremony, id, &share_file(&ceremony, SECOND, id), &[]).assert_success();
        let original_share = share(&ceremony, id, SECOND);
        fs::write(ceremony.home(id).join("cosigner.toml"), &before[id - 1].settings).unwrap();
        if !list_was_written {
            fs::write(ceremony.home(id).join("cluster.toml"), &before[id - 1].member_list).unwrap();
        }
        ceremony.check(id).assert_success();
        import(&ceremony, id, &share_file(&ceremony, SECOND, id), &[]).assert_success();
        assert_eq!(share(&ceremony, id, SECOND), original_share);
    }

    import(&ceremony, 3, &share_file(&ceremony, SECOND, 3), &[]).assert_success();
    assert_added(&ceremony, SECOND);
}

#[test]
fn share_import_refuses_files_meant_for_another_home() {
    let ceremony = split();
    let other_cluster = split();
    run(&members_args(&ceremony, SECOND)).assert_success();
    run(&members_args(&other_cluster, SECOND)).assert_success();

    let before = config_texts(&ceremony);
    let own = share_file(&ceremony, SECOND, 1);
    let refuse = |file: &str, code: i32, expected: &[&str]| {
        import(&ceremony, 1, file, &[]).assert_exit(code, expected);
        assert_eq!(config_texts(&ceremony), before);
        assert_eq!(watermarks(&ceremony, 1).len(), 1);
    };

    refuse(
        &share_file(&ceremony, SECOND, 2),
        3,
        &["share belongs to cosigner 2", "this is cosigner 1"],
    );
    refuse(&share_file(&other_cluster, SECOND, 1), 3, &["a different cluster"]);
    refuse(&ceremony.path("key.json"), 2, &["not a cosigner share file"]);
    refuse(&ceremony.path("absent"), 1, &["absent"]);

    let mut bytes = fs::read(&own).unwrap();
    bytes[200] ^= 1;
    fs::write(ceremony.path("damaged"), &bytes).unwrap();
    refuse(&ceremony.path("damaged"), 3, &["damaged", "copy the original again"]);

    ceremony.write("passphrase", "another horse");
    refuse(&own, 3, &["wrong passphrase"]);
    ceremony.write("passphrase", "correct horse");

    let lock = Home::new(&ceremony.home(1)).lock().unwrap();
    refuse(&own, 3, &["another process is using this home"]);
    drop(lock);
    let home = ceremony.home(1).display().to_string();
    cosigner(&["share", "import", &own, "--home", &home]).assert_exit(2, &["--passphrase-file"]);

    // Two chains split from the same membership version: the second file lacks the first chain.
    run(&members_args(&ceremony, "third-1")).assert_success();
    import(&ceremony, 1, &own, &[]).assert_success();
    let third = share_file(&ceremony, "third-1", 1);
    import(&ceremony, 1, &third, &[])
        .assert_exit(3, &["membership version 2", "Split the key again"]);
    fs::remove_dir_all(ceremony.path("third-1")).unwrap();
    run(&members_args(&ceremony, "third-1")).assert_success();
    import(&ceremony, 1, &third, &[]).assert_success();

    // A cosigner that imports later can add the chains in any order.
    import(&ceremony, 2, &share_file(&ceremony, "third-1", 2), &[]).assert_success();
    import(&ceremony, 2, &share_file(&ceremony, SECOND, 2), &[]).assert_success();

    for id in [1, 2] {
        let summary = ceremony.check(id).assert_success();
        for chain in [CHAIN, SECOND, "third-1"] {
            assert!(summary.contains(&format!("chain {chain}: 2-of-3")), "{summary}");
        }
    }
    assert_eq!(read(&ceremony, 1, "cluster.toml"), read(&ceremony, 2, "cluster.toml"));
}

/// Member lists can diverge. The later version must not remove a chain from a home.
#[test]
fn share_import_refuses_a_newer_member_list_that_lacks_a_chain() {
    let ceremony = split();
    run(&members_args(&ceremony, SECOND)).assert_success();
    run(&members_args(&ceremony, "third-1")).assert_success();
    import(&ceremony, 1, &share_file(&ceremony, SECOND, 1), &[]).assert_success();
    import(&ceremony, 2, &share_file(&ceremony, "third-1", 2), &[]).assert_success();
    let list = ceremony.home(2).join("cluster.toml").display().to_string();
    run(&with(members_args(&ceremony, "fourth-1"), "--members", &list)).assert_success();

    let before = config_texts(&ceremony);
    let refused = import(&ceremony, 1, &share_file(&ceremony, "fourth-1", 1), &[]);
    refused.assert_exit(3, &["membership version 3", SECOND, "outdated cluster.toml"]);
    assert_eq!(config_texts(&ceremony), before);

    import(&ceremony, 2, &share_file(&ceremony, "fourth-1", 2), &[]).assert_success();
    ceremony.check(1).assert_success();
    ceremony.check(2).assert_success();
}

#[test]
fn exported_share_imports_only_on_the_same_member_and_needs_a_height() {
    let ceremony = split();
    ceremony.write("passphrase", "correct horse");

    // Back up the home from before the second chain. Its `keys/` may be restored.
    let current = ceremony.home(1);
    let backup = ceremony.root.path().join("backup");
    copy(&current, &backup);

    run(&join_args(&ceremony, SECOND)).assert_success();
    let settings = read(&ceremony, 1, "cosigner.toml");
    let changed = settings.replace(
        &format!("]]\nid = \"{SECOND}\"\n"),
        &format!("]]\nid = \"{SECOND}\"\ngive_up_after = \"never\"\n"),
    );
    fs::write(current.join("cosigner.toml"), changed).unwrap();

    let home = current.display().to_string();
    let out = ceremony.path("one.share");
    let passphrase = ceremony.path("passphrase");
    let export = |chain: &str| {
        let args = ["share", "export", "--home", &home, "--chain-id", chain, "--out", &out];
        cosigner(&[args.as_slice(), &["--passphrase-file", &passphrase]].concat())
    };

    export("absent-1").assert_exit(2, &["absent-1", "cluster.toml does not list"]);
    assert!(export(SECOND).assert_success().contains("--state-height H"));
    let exported = fs::read(&out).unwrap();
    export(SECOND).assert_success();
    assert_eq!(fs::read(&out).unwrap(), exported);
    import(&ceremony, 1, &out, &[]).assert_success();
    let original_share = share(&ceremony, 1, SECOND);

    fs::remove_dir_all(&current).unwrap();
    fs::rename(&backup, &current).unwrap();
    import(&ceremony, 2, &out, &[])
        .assert_exit(3, &["share belongs to cosigner 1", "this is cosigner 2"]);
    import(&ceremony, 1, &out, &[]).assert_exit(2, &["no watermark", "--state-height H"]);
    import(&ceremony, 1, &out, &["--state-height", HEIGHT]).assert_success();
    assert_eq!(share(&ceremony, 1, SECOND), original_share);
    assert!(read(&ceremony, 1, "cosigner.toml").contains("give_up_after = \"never\""));
    assert_added(&ceremony, SECOND);
}

/// Importing a share warns if that reactivates a chain that was handed over.
#[test]
fn share_import_warns_when_it_reactivates_a_handed_over_chain() {
    let ceremony = split();
    ceremony.write("passphrase", "correct horse");
    let settings = read(&ceremony, 1, "cosigner.toml");
    run(&join_args(&ceremony, SECOND)).assert_success();

    let home = ceremony.home(1).display().to_string();
    let out = ceremony.path("one.share");
    let args = ["share", "export", "--home", &home, "--chain-id", SECOND, "--out", &out];
    cosigner(&[args.as_slice(), &["--passphrase-file", &ceremony.path("passphrase")]].concat())
        .assert_success();

    ceremony
        .state(1, &["export", "--chain-id", SECOND, "--disk-is-never-restored"])
        .assert_success();
    fs::write(ceremony.home(1).join("cosigner.toml"), settings).unwrap();
    let imported = import(&ceremony, 1, &out, &["--state-height", "90000000"]);
    assert!(
        imported.stderr.contains("handed over, staged or suspended, and is now active"),
        "{}",
        imported.stderr
    );
    imported.assert_success();
}

fn copy(from: &Path, to: &Path) {
    let copied = std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap();
    assert!(copied.success());
}

#[test]
fn whole_key_cluster_can_add_whole_and_split_keys() {
    let ceremony = Ceremony::new();
    run(&ceremony.init_args(3)).assert_success();
    let file = ceremony.path("whole-2.json");
    key::write_throwaway(Path::new(&file));

    let homes = homes(&ceremony);
    let args: Vec<String> =
        ["init", "--chain-id", "whole-2", "--backend", "file", "--path", &file, "--never-signed"]
            .map(str::to_owned)
            .to_vec();
    let joining: Vec<&str> = homes.iter().map(String::as_str).collect();
    let args = and(and(args, &["--join"]), &joining);

    run(&args[..args.len() - 1]).assert_exit(2, &["cosigner 3 is missing"]);
    run(&args).assert_success();
    run(&args).assert_success();
    run(&join_args(&ceremony, SECOND)).assert_success();

    for id in 1..=3 {
        let summary = ceremony.check(id).assert_success();
        assert!(summary.contains("chain whole-2: whole key (file) is usable, 2 of 3 must agree"));
        assert!(summary.contains(&format!("chain {SECOND}: 2-of-3")), "{summary}");
        assert!(summary.contains(&format!("chain {CHAIN}: whole key")), "{summary}");
    }

    let standalone = Ceremony::new();
    run(&standalone.init_args(STANDALONE)).assert_success();
    let home = standalone.path("home");
    run(&and(split_args(&standalone, SECOND), &["--join", &home]))
        .assert_exit(2, &["standalone signer"]);
}

#[test]
fn share_combine_rebuilds_a_usable_key_file_from_a_threshold_of_shares() {
    let ceremony = split();
    let keys = |id| ceremony.home(id).join("keys").display().to_string();
    let combine = |stdin: &str, chain: &str, keys: &[&str]| {
        let out = ceremony.path("whole.key");
        let args = ["share", "combine", "--chain-id", chain, "--out", &out];
        cosigner_with_stdin(stdin, &[&args, keys].concat())
    };

    let first = keys(1);
    let second = keys(2);
    let third = keys(3);
    let both = [first.as_str(), third.as_str()];

    combine("", CHAIN, &[&first]).assert_exit(2, &["2-of-3", "of 2 cosigners, but got 1"]);
    combine("", CHAIN, &[&first, &first]).assert_exit(2, &["duplicate of cosigner 1"]);
    combine("", "other-1", &both).assert_exit(2, &[&first, "no share for chain other-1"]);

    // Shares from two independent splits of the same key cannot be combined.
    let other_split = split();
    let other_split_keys = other_split.home(2).join("keys").display().to_string();
    combine("", CHAIN, &[&first, &other_split_keys])
        .assert_exit(3, &["the shares do not reconstruct the key"]);

    let other_validator = Ceremony::new();
    let other_key_file = other_validator.path("other.json");
    key::write_throwaway(Path::new(&other_key_file));
    other_validator.split_with("--key-file", &other_key_file).assert_success();
    let other_validator_keys = other_validator.home(2).join("keys").display().to_string();
    combine("", CHAIN, &[&first, &other_validator_keys])
        .assert_exit(3, &[&other_validator_keys, "belongs to a different key"]);

    combine("yes\n", CHAIN, &both)
        .assert_exit(3, &["on an offline machine", "Nothing was changed"]);
    assert!(!Path::new(&ceremony.path("whole.key")).exists());

    let report = combine(&format!("{CHAIN}\n"), CHAIN, &both).assert_success();
    for expected in ["whole.key", "--backend file", "--state-height", "tmkms can read it"] {
        assert!(report.contains(expected), "no {expected} in {report}");
    }
    combine("", CHAIN, &[&first, &second]).assert_exit(3, &["whole.key", "never overwritten"]);

    let home = ceremony.path("alone");
    let out = ceremony.path("whole.key");
    let public_key = report.split("--public-key ").nth(1).unwrap().split(' ').next().unwrap();
    let init = ["init", "--home", &home, "--chain-id", CHAIN, "--backend", "file", "--path", &out];
    cosigner(&[&init[..], &["--public-key", public_key, "--state-height", "99"]].concat())
        .assert_success();
    let summary = cosigner(&["config", "check", "--home", &home]).assert_success();
    assert!(summary.contains("99/max"), "{summary}");
    let address = cosigner(&["address", "--home", &home]).assert_success();
    assert!(address.contains(ceremony::ADDRESS), "{address}");
}
