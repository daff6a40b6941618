//! Runs the commands of the manual as they appear on its pages.
//!
//! Each test works through a page block by block, as a reader would. A block that no test runs must
//! state why. For such blocks, and for inline code, `checks` verifies that the commands and flags
//! exist.

mod chain;
mod checks;
mod drill;
mod horcrux;
mod kubernetes;
mod machines;
mod page;
mod printed;
mod procedures;
mod remedies;
mod setup;
mod users;
mod vault;

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::types::{Algorithm, PublicKey};
use serde_json::Value;
use support::ceremony::key_file;
use support::kms_fault::MockKms;
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::states::{Precommit, tmkms};
use support::wait::TIMEOUT;
use support::{key, ports};

use machines::Machines;
use page::Page;

const APPROVE: &str = "sudo -u cosigner cosigner approve";
const BACKUP: &str = "sudo -u cosigner cosigner backup";
const CHAIN_COMMAND: &str = "sudo -u cosigner cosigner chain";
const IMPORT: &str = "cosigner share import";
const STATE_EXPORT: &str = "sudo -u cosigner cosigner state export";
const BEGIN_RENAMED: &str = "sudo -u cosigner cosigner begin --chain-id juno-2";
const CHAIN: &str = "cosmoshub-4";
const COSIGNERS: [&str; 3] = ["10.0.0.11", "10.0.0.12", "10.0.0.13"];
/// The last height that the old signer has signed.
const LAST_HEIGHT: i64 = 20_000_000;
/// The input for the PIN prompt. It matches the PIN that `docs/pkcs11.md` sets.
const PIN: &str = "4711-trial\n";

/// Starts a mock node, and maps `address` in the manual to it.
fn mock_node(machines: &mut Machines, address: &str, chain: &str, key: PublicKey) -> MockNode {
    let mut validator = MockNode::listen_for(chain);
    validator.verify_with(key);
    machines.map_address(address, validator.address().trim_start_matches("tcp://"));
    validator
}

/// Writes the test key to `desk`, and starts the mock node that most pages use.
fn default_mock_node(machines: &mut Machines) -> MockNode {
    machines.write("desk", "key.json", &key_file());
    let key = key::public_of(&machines.path("desk", "key.json"));
    mock_node(machines, "10.0.0.1:26659", CHAIN, key)
}

/// The seed of the key in `key_file()`.
fn seed() -> [u8; 32] {
    std::array::from_fn(|index| u8::try_from(index).unwrap())
}

/// The old signer's last vote.
fn last_signed() -> Precommit {
    Precommit::new(CHAIN, LAST_HEIGHT, 1)
}

/// Asserts that height `last + 1` is signed, and that another block at `last` is refused.
#[track_caller]
fn assert_signs_after(validator: &mut MockNode, last: i64) {
    let next = validator.ask(&NodeRequest::new(Kind::Precommit, last + 1, [2; 32]), TIMEOUT);
    assert!(matches!(next, SignOutcome::Signed(_)), "{next:?}");
    let again = validator.ask(&NodeRequest::new(Kind::Precommit, last, [3; 32]), TIMEOUT);
    assert!(matches!(again, SignOutcome::Refused(_)), "{again:?}");
}

/// Writes the key and state files of a node that has signed, where the manual expects them.
fn write_node_files(machines: &Machines) {
    machines.write("10.0.0.1", "root/.gaia/config/priv_validator_key.json", &key_file());
    let state = last_signed().cometbft();
    machines.write("10.0.0.1", "root/.gaia/data/priv_validator_state.json", &state);
}

/// Sets up three cosigners with a staged key.
fn staged_cluster() -> (Machines, MockNode) {
    let mut machines = Machines::new();
    let validator = default_mock_node(&mut machines);
    write_node_files(&machines);
    setup::without_relay(&mut machines);
    (machines, validator)
}

/// Makes `block` read the passphrase from a file, because the test has no terminal.
fn with_passphrase(block: &str) -> String {
    format!("export COSIGNER_PASSPHRASE_FILE=$MACHINES/desk/passphrase\n{block}")
}

/// Follows `docs/migrate.md`: the cutover from the node's key file to `cosigners`. `flags` are
/// added to `begin`.
fn cut_over(machines: &mut Machines, cosigners: &[&'static str], flags: &str) {
    let mut page = Page::open("docs/migrate.md");
    let [stop, begin, approve, start] =
        ["systemctl", "ssh", APPROVE, "mkdir"].map(|prefix| page.take(prefix));

    cosigners.iter().for_each(|machine| machines.wait_for_begin(machine));
    machines.run("10.0.0.1", &stop);
    let state = machines.path("10.0.0.1", "root/.gaia/data/priv_validator_state.json");
    let state: Value = serde_json::from_slice(&fs::read(state).unwrap()).unwrap();
    let height = state["height"].as_str().unwrap();
    let position = format!("after {height}/{}/{}", state["round"], state["step"]);
    let begin = format!("{} {flags}", begin.trim_end());
    assert!(machines.run(cosigners[0], &begin).contains(&position));
    if let Some(second) = cosigners.get(1) {
        machines.run(second, &approve);
    }

    cosigners.iter().for_each(|machine| machines.wait_activated(machine));
    machines.run("10.0.0.1", &start);
}

/// Follows `docs/chains.md`: splits `osmosis_key.json` with `split`, and imports the shares.
fn import_osmosis_key(machines: &mut Machines, split: &str) {
    machines.write("desk", "passphrase", "correct horse battery staple");
    machines.run("desk", "scp root@10.0.0.11:/var/lib/cosigner/cluster.toml .");
    machines.run("desk", &with_passphrase(split));
    machines.run("desk", "for i in 1 2 3; do scp osmosis/cosigner-$i.share root@10.0.0.1$i:; done");

    let import = with_passphrase(&page::block("docs/chains.md", IMPORT));
    COSIGNERS.iter().for_each(|machine| machines.wait_linked(machine));
    for (machine, file) in COSIGNERS.into_iter().zip(["cosigner-1", "cosigner-2", "cosigner-3"]) {
        machines.run(machine, &import.replace("cosigner-1", file));
    }
}

/// The `split-key` command of `docs/chains.md`, for a node that the cosigners dial directly.
fn split_without_relay() -> String {
    let split = page::block("docs/chains.md", "cosigner split-key");
    split.replace("noise://RELAY_ID@10.0.0.4:26661", "tcp://10.0.0.4:26659")
}

/// Approves on cosigner 2 the activation that cosigner 1 has proposed.
fn approve_begin(machines: &mut Machines) {
    machines.run("10.0.0.12", &page::block("docs/migrate.md", APPROVE));
}

/// Sets up three cosigners with an active key.
fn active_cluster() -> (Machines, MockNode) {
    let (mut machines, validator) = staged_cluster();
    cut_over(&mut machines, &COSIGNERS, "");
    COSIGNERS.iter().for_each(|machine| machines.wait_ready(machine));
    (machines, validator)
}

#[test]
fn documented_setup_yields_three_cosigners_that_sign() {
    let (_machines, mut validator) = active_cluster();
    assert_signs_after(&mut validator, LAST_HEIGHT);
}

#[test]
fn readme_examples_sign_with_a_split_key_and_with_a_whole_key() {
    let mut page = Page::open("README.md");
    for (prefix, cosigners) in [("cosigner split-key", 3), ("cosigner init", 1)] {
        let mut machines = Machines::new();
        let key = key::write_throwaway(&machines.path("desk", "root/priv_validator_key.json"));
        let key = PublicKey::ed25519(key);
        let mut node = mock_node(&mut machines, "10.0.0.1:26659", "test-1", key);

        let block = page.take(prefix);
        let (create, start) = block.trim_end().rsplit_once('\n').unwrap();
        machines.run("desk", create);
        for (machine, member) in COSIGNERS.into_iter().zip(1..=cosigners) {
            let start = start.replace("cosigner-1", &format!("cosigner-{member}"));
            machines.start_by(machine, &format!("cd $MACHINES/desk/root\n{start}"));
        }

        machines.wait_ready(COSIGNERS[0]);
        assert_signs_after(&mut node, 1);
    }
}

/// Follows `docs/members-first.md` until three cosigners are running without a key.
fn keyless_cluster(machines: &mut Machines) -> Page {
    let mut page = Page::open("docs/members-first.md");
    machines.run("desk", &page.take("cosigner init --members-only"));

    let [new, list] =
        ["install -d", "sudo -u cosigner cosigner member list"].map(|prefix| page.take(prefix));
    let start = page::block("docs/setup.md", "chown");

    let mut lines = String::new();
    for machine in COSIGNERS {
        let output = machines.run(machine, &new.replace("10.0.0.11", machine));
        lines += output.lines().next().unwrap();
        lines += "\n";
    }

    for machine in COSIGNERS {
        machines.write(machine, "root/lines.txt", &lines);
        assert!(machines.run(machine, &list).contains("number    "));
        let check = "sudo -u cosigner cosigner config check";
        assert!(machines.run(machine, check).contains("no key: "));
        machines.run(machine, &start);
    }
    page
}

/// The public key that `keygen` has printed.
fn generated_key(output: &str) -> PublicKey {
    let key = output.split("\"key\":\"").nth(1).unwrap().split('"').next().unwrap();
    PublicKey::ed25519(BASE64.decode(key).unwrap().try_into().unwrap())
}

#[test]
fn documented_dkg_steps_yield_a_key_that_signs() {
    let mut machines = Machines::new();
    let mut page = keyless_cluster(&mut machines);
    COSIGNERS.iter().for_each(|machine| machines.wait_without_key(machine));

    let mut validator = MockNode::listen_for(CHAIN);
    machines.map_address("10.0.0.1:26659", validator.address().trim_start_matches("tcp://"));

    let output = machines.run("10.0.0.12", &page.take("sudo -u cosigner cosigner keygen"));
    let number = output.lines().find(|line| line.starts_with("number")).unwrap();
    let number = number.split(':').next().unwrap().trim_start_matches("number").trim();

    validator.verify_with(generated_key(&output));
    for machine in COSIGNERS {
        let list = "sudo -u cosigner cosigner member list --home /var/lib/cosigner";
        assert!(machines.run(machine, list).contains(number), "{number}");
        machines.wait_ready(machine);
    }

    assert_signs_after(&mut validator, 1);
}

#[test]
fn documented_keyless_cluster_imports_a_key_and_signs() {
    let mut machines = Machines::new();
    let mut page = keyless_cluster(&mut machines);
    drop(page.take("sudo -u cosigner cosigner keygen"));
    let mut validator = default_mock_node(&mut machines);

    machines.write("desk", "root/osmosis_key.json", &key_file());
    write_node_files(&machines);

    let split = split_without_relay().replace("osmosis-1", CHAIN).replace("10.0.0.4", "10.0.0.1");
    import_osmosis_key(&mut machines, &split);

    cut_over(&mut machines, &COSIGNERS, "");
    assert_signs_after(&mut validator, LAST_HEIGHT);
}

#[test]
fn status_command_of_the_alerts_works() {
    let (mut machines, _validator) = active_cluster();
    let rules = page::text("deploy/monitoring/alerts.yml");
    let command = rules.lines().find_map(|line| line.trim().strip_prefix("command: ")).unwrap();
    assert!(machines.run("10.0.0.12", command).contains("2-of-3"));
}

#[test]
fn documented_disk_recovery_steps_restore_signing() {
    let (mut machines, mut validator) = active_cluster();
    let mut page = Page::open("docs/recovery.md");
    assert_signs_after(&mut validator, LAST_HEIGHT);

    machines.stop("10.0.0.13");
    machines.reboot("10.0.0.12");
    machines.run("10.0.0.12", &page.take("systemctl stop cosigner"));
    machines.wait_ready("10.0.0.12");
    assert_signs_after(&mut validator, LAST_HEIGHT + 1);

    machines.start("10.0.0.13");
    machines.wait_ready("10.0.0.13");
    machines.reboot("10.0.0.12");
    fs::remove_dir_all(machines.path("10.0.0.12", "var/lib/cosigner/state")).unwrap();
    machines.run("10.0.0.12", &page.take("chown"));
    machines.wait_ready("10.0.0.12");
    machines.stop("10.0.0.11");
    assert_signs_after(&mut validator, LAST_HEIGHT + 2);

    // `drill` runs these.
    drop([BACKUP, "cosigner restore", drill::RECOVER, drill::ACTIVATE].map(|it| page.take(it)));

    machines.run("desk", &page::block("docs/whole-keys.md", "install -d"));
    machines.run("desk", &page.take("cosigner state raise"));
}

/// `docs/networks.md` sends these networks to the setup, and adds only a flag for gno.land.
#[test]
fn documented_split_works_for_berachain_and_gno_land_keys() {
    let setup = page::block("docs/setup.md", "scp -p");
    let (_, split) = setup.split_once('\n').unwrap();
    let (split, _) = split.split_once(" --validator").unwrap();

    let mut machines = Machines::new();
    let file = machines.path("desk", "root/priv_validator_key.json");
    key::write_throwaway_of(Algorithm::Bls12381, &file);
    let berachain = split.replace(CHAIN, "mainnet-beacon-80094");
    assert!(machines.run("desk", &berachain).contains("raw_bytes"));

    let mut machines = Machines::new();
    let key = include_str!("../fixtures/gno/key.json");
    machines.write("desk", "root/priv_validator_key.json", key);
    let gno = split.replace(CHAIN, "dev --bech32-prefix g");
    assert!(machines.run("desk", &gno).contains(" g1sgc5"));
}

/// Adds the whole key of `juno-1` on each cosigner, and waits until all of them serve that chain.
fn add_whole_key_on_all(machines: &mut Machines, command: &str) {
    let reports = COSIGNERS.map(|machine| machines.run(machine, command));
    assert!(reports[2].contains("All cosigners have the key"), "{reports:#?}");

    // The cosigners restart one at a time.
    COSIGNERS.iter().for_each(|machine| machines.wait_serving(machine, "juno-1"));
}

#[test]
fn documented_steps_add_chains_to_a_running_cluster() {
    let (mut machines, mut hub) = active_cluster();
    let mut page = Page::open("docs/chains.md");
    let key = key::write_throwaway(&machines.path("desk", "root/osmosis_key.json"));
    let key = PublicKey::ed25519(key);
    let mut osmosis = mock_node(&mut machines, "10.0.0.4:26659", "osmosis-1", key);

    setup::relay_for_new_chain(&mut machines, &page.take("cosigner relay init"));
    import_osmosis_key(&mut machines, &page.take("cosigner split-key"));
    drop(page.take(IMPORT));

    let begin = |machines: &mut Machines| {
        COSIGNERS.iter().for_each(|machine| machines.wait_for_begin(machine));
        machines.run(
            "10.0.0.11",
            "cosigner begin --home /var/lib/cosigner --chain-id osmosis-1 --state-height 500",
        );
        approve_begin(machines);
        COSIGNERS.iter().for_each(|machine| machines.wait_ready(machine));
    };
    begin(&mut machines);
    assert_signs_after(&mut osmosis, 500);
    assert_signs_after(&mut hub, LAST_HEIGHT);

    // `procedures` runs these.
    drop([CHAIN_COMMAND; 4].map(|prefix| page.take(prefix)));
    // `documented_chain_id_change_signs_the_first_height` runs these.
    drop([CHAIN_COMMAND, CHAIN_COMMAND, BEGIN_RENAMED].map(|prefix| page.take(prefix)));

    let key =
        PublicKey::ed25519(key::write_throwaway(&machines.path("desk", "root/juno_key.json")));
    let mut juno = mock_node(&mut machines, "10.0.0.5:26659", "juno-1", key);
    let whole =
        page.take("sudo -u cosigner cosigner init").replace("--state-later", "--state-height 70");
    for machine in COSIGNERS {
        machines.wait_linked(machine);
        machines.run(machine, "cp -p $MACHINES/desk/root/juno_key.json /var/lib/cosigner/");
    }

    add_whole_key_on_all(&mut machines, &whole);
    assert_signs_after(&mut juno, 70);
}

/// Writes the key and state files that the pages about whole keys start from.
fn write_whole_key_files(machines: &Machines, machine: &str) {
    machines.write(machine, "root/priv_validator_key.json", &key_file());
    machines.write(machine, "root/priv_validator_state.json", &last_signed().cometbft());
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tools"]
fn documented_whole_key_setup_works_for_file_token_and_kms() {
    let mut page = Page::open("docs/whole-keys.md");
    let mut machines = Machines::new();
    let mut validator = default_mock_node(&mut machines);
    write_whole_key_files(&machines, "10.0.0.11");

    machines.run("10.0.0.11", &page.take("install -d"));
    machines.start("10.0.0.11");
    write_node_files(&machines);
    cut_over(&mut machines, &["10.0.0.11"], "");
    assert_signs_after(&mut validator, LAST_HEIGHT);
    machines.stop("10.0.0.11");

    let mut tokens = Page::open("docs/pkcs11.md");
    // This sets SOFTHSM2_CONF. Without it, the module reads the machine's configuration.
    machines.run("10.0.0.12", &tokens.take("mkdir"));
    machines.run_typing("10.0.0.12", &page.take("read -rs PIN"), PIN);
    machines.start_by("10.0.0.12", &tokens.take("PIN="));
    machines.wait_ready("10.0.0.12");

    // The first attempt only discovers that the previous signer has disconnected.
    let generated_key = (0..2).find_map(|_| validator.ask_public_key(TIMEOUT)).unwrap();
    validator.verify_with(generated_key);
    // The page initialises the watermark at this height.
    assert_signs_after(&mut validator, 21_000_000);

    let _kms = start_mock_kms(&mut machines, "desk");
    machines.run("desk", &page.take("cosigner init"));
}

/// OpenSSL stands in for KMS: it creates the wrapping key, and unwraps the result.
#[test]
#[ignore = "needs openssl and jq; step: tools"]
fn documented_kms_import_wraps_the_validators_key() {
    const GET_PARAMETERS: &str = r#"
        openssl genpkey -quiet -algorithm RSA -pkeyopt rsa_keygen_bits:4096 -out kms.pem
        public=$(openssl pkey -in kms.pem -pubout -outform DER | base64 -w 0)
        jq -n --arg key "$public" '{PublicKey: $key, ImportToken: "dG9rZW4="}' >import.json"#;
    const UNWRAP: &str = "
        openssl pkeyutl -decrypt -inkey kms.pem -in wrapped-key.bin -pkeyopt rsa_padding_mode:oaep \
            -pkeyopt rsa_oaep_md:sha256 -pkeyopt rsa_mgf1_md:sha256 |
            openssl pkcs8 -nocrypt -inform DER | openssl pkey -pubout -outform DER -out public.der";

    let wrap = Page::open("docs/awskms.md").take("case");
    let mut machines = Machines::new();
    machines.run("desk", GET_PARAMETERS);

    for (algorithm, public_bytes) in
        [(Algorithm::Ed25519, 32), (Algorithm::Secp256k1, 65), (Algorithm::Secp256k1Eth, 65)]
    {
        let file = machines.path("desk", "root/priv_validator_key.json");
        let expected = key::write_throwaway_of(algorithm, &file);
        machines.run("desk", &wrap);
        machines.run("desk", UNWRAP);

        let der = fs::read(machines.path("desk", "root/public.der")).unwrap();
        let unwrapped = PublicKey::from_encoding(algorithm, &der[der.len() - public_bytes..]);
        assert_eq!(unwrapped.unwrap(), expected);
        assert_eq!(fs::read(machines.path("desk", "root/import-token.bin")).unwrap(), b"token");
        fs::remove_file(file).unwrap();
    }
}

/// Starts a mock KMS that holds the test key, and points the environment of `machine` to it.
fn start_mock_kms(machines: &mut Machines, machine: &'static str) -> MockKms {
    let kms = MockKms::start(seed());
    let endpoint = kms.endpoint();
    let credentials = "AWS_ACCESS_KEY_ID=AKIAIOSFODNN7EXAMPLE AWS_SECRET_ACCESS_KEY=any";
    machines.run(machine, &format!("export AWS_ENDPOINT_URL_KMS={endpoint} {credentials}"));
    machines.run(machine, "export AWS_EC2_METADATA_DISABLED=true");
    kms
}

#[test]
fn documented_peer_id_commands_print_and_create_identities() {
    let mut page = Page::open("docs/nodes.md");
    let mut machines = Machines::new();

    machines.write("10.0.0.1", "root/.simapp/config/node_key.json", &identity());
    let id = machines.run("10.0.0.1", &page.take("cosigner peer-id --node-key"));
    assert!(id.contains("12D3KooW"), "{id}");

    write_whole_key_files(&machines, "10.0.0.11");
    machines.run("10.0.0.11", &page::block("docs/whole-keys.md", "install -d"));
    let before = machines.run("10.0.0.11", &page.take("cosigner peer-id --home"));
    fs::remove_file(machines.path("10.0.0.11", "var/lib/cosigner/identity.json")).unwrap();
    let after = machines.run("10.0.0.11", &page.take("cosigner peer-id --new"));
    assert!(before != after && after.contains("12D3KooW"), "{before}{after}");
}

/// A `node_key.json` of CometBFT, or an `identity.json` of cosmos/kms.
fn identity() -> String {
    let key: Value = serde_json::from_str(&key_file()).unwrap();
    serde_json::json!({ "priv_key": key["priv_key"] }).to_string()
}

/// The certificates from the manual's `openssl` commands pass `config check`.
#[test]
#[ignore = "needs openssl; step: tools"]
fn documented_grpc_certificates_pass_config_check() {
    let mut page = Page::open("docs/reference/signer-service.md");
    let mut machines = Machines::new();
    let certificate = page.take("openssl req");
    let caller = machines.run("10.0.0.1", &page.take("openssl req"));
    let hash = caller.lines().find_map(|line| line.strip_suffix("  -")).unwrap();

    // Write a home for the gRPC service alone by hand, as the page describes.
    let service =
        page::block("docs/reference/signer-service.md", "[service]\nlisten = \"10.0.0.11:2224\"");
    let service = service.replace("10.0.0.11:2224", "127.0.0.1:0").replace("c11a26c2…", hash);
    let (before, after) = service.split_once("key = { backend").unwrap();
    let after = after.split_once('\n').unwrap().1;
    let key = "key = { backend = \"file\", path = \"key.json\" }";
    machines.write("10.0.0.11", "root/cosigner.toml", &format!("{before}{key}\n{after}"));
    machines.write("10.0.0.11", "root/key.json", &key_file());

    machines.run("10.0.0.11", &certificate);
    machines.run("10.0.0.11", "chmod 0700 . && mkdir -m 0700 state");
    machines.run("10.0.0.11", "cosigner config check --home .");
}

/// The setup and the cutover by hand, with the key and state formats of each remote signer.
#[test]
fn documented_migration_from_remote_signers_works() {
    let cometbft = |behind: i64| Precommit::new(CHAIN, LAST_HEIGHT - behind, 1).cometbft();
    for (signer, key, states) in [
        // tmkms counts steps from 0, so 2 is a precommit.
        ("tmkms", BASE64.encode(seed()), vec![tmkms(LAST_HEIGHT, 2)]),
        ("kms", key_file(), vec![cometbft(0)]),
        ("cometkms", key_file(), vec![cometbft(2), cometbft(0), cometbft(1)]),
    ] {
        assert!(page::text("docs/migrate.md").contains(&format!("| `{signer}` |")), "{signer}");
        let mut machines = Machines::new();
        let mut validator = default_mock_node(&mut machines);
        machines.write("10.0.0.1", "root/.gaia/config/priv_validator_key.json", &key);
        setup::without_relay(&mut machines);

        for (state, number) in states.iter().zip(1..) {
            machines.write("10.0.0.11", &format!("root/state-{number}.json"), state);
        }
        let begin = format!("sudo -u cosigner cosigner begin --from {signer} --state-file state-*");
        assert!(machines.run("10.0.0.11", &begin).contains(&format!("after {LAST_HEIGHT}/0/3")));
        approve_begin(&mut machines);
        assert_signs_after(&mut validator, LAST_HEIGHT);
    }
}

#[test]
fn documented_migration_from_horcrux_works_one_chain_at_a_time() {
    let mut page = Page::open("docs/migrate/horcrux.md");
    let mut machines = Machines::new();
    for machine in COSIGNERS {
        machines.map_address(&format!("{machine}:2232"), &format!("127.0.0.1:{}", ports::free()));
    }

    machines.run("desk", &page.take("cosigner init"));
    let start = page.take("chown");
    for machine in COSIGNERS {
        machines.run(machine, &start);
    }

    let steps = horcrux::Steps::take(&mut page);
    let [mut hub, mut osmosis] = horcrux::install(&mut machines);
    let relay = setup::relay_for_running_cluster(&mut machines, &page.take("cosigner relay init"));
    hub.migrate(&mut machines, &steps, &relay);
    hub.assert_signs_next();

    osmosis.migrate(&mut machines, &steps, "tcp://10.0.0.4:26659");
    osmosis.assert_signs_next();
    hub.assert_signs_next();

    let export = page.take("systemctl");
    for machine in COSIGNERS {
        let output = machines.run(machine, &export);
        assert!(output.contains(&format!("horcrux state set {CHAIN} ")), "{output}");
    }
}

/// Stops all cosigners, and writes the highest of their exports to `state.json` on the node.
fn export_highest_state(machines: &mut Machines) -> String {
    COSIGNERS.iter().for_each(|machine| machines.stop(machine));
    let export = page::block("docs/migrate/out.md", STATE_EXPORT);
    let exported = COSIGNERS.map(|machine| {
        let output = machines.run(machine, &export);
        let begin = output.find('{').unwrap();
        let end = output.rfind('}').unwrap();
        serde_json::from_str::<Value>(&output[begin..=end]).unwrap()
    });

    let height = |state: &&Value| state["height"].as_str().unwrap().parse::<i64>().unwrap();
    let highest = exported.iter().max_by_key(height).unwrap().to_string();
    machines.write("10.0.0.1", "root/state.json", &highest);
    highest
}

#[test]
fn documented_export_from_stopped_cosigners_moves_the_key() {
    let (mut machines, mut validator) = active_cluster();
    assert_signs_after(&mut validator, LAST_HEIGHT);
    let state = export_highest_state(&mut machines);

    // First to another cluster.
    let (mut machines, mut validator) = staged_cluster();
    machines.write("10.0.0.1", "root/.gaia/data/priv_validator_state.json", &state);
    cut_over(&mut machines, &COSIGNERS, "");
    assert_signs_after(&mut validator, LAST_HEIGHT + 1);

    // Then back to the node.
    export_highest_state(&mut machines);
    machines.write("10.0.0.1", "root/priv_validator_key.json", &key_file());
    machines.run("10.0.0.1", &page::block("docs/migrate/out.md", "install -m 0600"));
    let installed = machines.run("10.0.0.1", "cat .gaia/data/priv_validator_state.json");
    assert!(installed.contains(&(LAST_HEIGHT + 2).to_string()), "{installed}");
}

#[test]
fn documented_chain_id_change_signs_the_first_height() {
    let (mut machines, mut node) = active_cluster();
    assert_signs_after(&mut node, LAST_HEIGHT);
    let approve = page::block("docs/migrate/out.md", APPROVE);
    let steps = [
        format!("{CHAIN_COMMAND} rename"),
        format!("{CHAIN_COMMAND} remove --chain-id juno-1"),
        BEGIN_RENAMED.to_owned(),
    ];
    for step in steps {
        COSIGNERS.iter().for_each(|machine| machines.wait_linked(machine));
        machines.run("10.0.0.11", &page::block("docs/chains.md", &step).replace("juno-1", CHAIN));
        machines.run("10.0.0.12", &approve);
    }

    node.restart_as("juno-2");
    let first = node.ask(&NodeRequest::new(Kind::Precommit, 1, [2; 32]), TIMEOUT);
    assert!(matches!(first, SignOutcome::Signed(_)), "{first:?}");
}
