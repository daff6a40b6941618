//! The commands of the manual, run as they stand on its pages.
//!
//! A test goes through a page block by block, as its reader would. What no test runs says why; its commands and flags,
//! and those within sentences, at least exist.

mod checks;
mod machines;
mod page;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::frost::deal::deal;
use cosigner::types::{PublicKey, Threshold};
use getrandom::SysRng;
use serde_json::Value;

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::ceremony::key_file;
use crate::support::kms_fault::KmsFault;
use crate::support::states::{Precommit, horcrux_shard, tmkms};
use crate::support::wait::TIMEOUT;
use crate::support::{key, ports, wait};

use machines::Machines;
use page::Page;

const RESHARE: &str = "sudo -u cosigner cosigner reshare";
const CHAIN: &str = "cosmoshub-4";
const COSIGNERS: [&str; 3] = ["10.0.0.11", "10.0.0.12", "10.0.0.13"];
/// The last height that another signer has signed.
const LAST: i64 = 20_000_000;
/// What is typed for the PIN that the page about tokens sets.
const PIN: &str = "4711-trial\n";

/// Listens where the pages say that a validator does.
fn validator(machines: &mut Machines, address: &str, chain: &str, key: PublicKey) -> Asker {
    let mut validator = Asker::listen_for(chain);
    validator.verify_with(key);
    machines.stands_for(address, validator.address().trim_start_matches("tcp://"));
    validator
}

/// The only validator of most pages, with the key that is moved there.
fn the_validator(machines: &mut Machines) -> Asker {
    machines.write("desk", "key.json", &key_file());
    let key = key::public_of(&machines.path("desk", "key.json"));
    validator(machines, "10.0.0.1:26659", CHAIN, key)
}

/// Of the key that `key_file` has.
fn seed() -> [u8; 32] {
    std::array::from_fn(|at| u8::try_from(at).unwrap())
}

/// What the key has signed last.
fn last_signed() -> Precommit {
    Precommit::new(CHAIN, LAST, 1)
}

/// Signs the next height, and no other block at a height that was signed already.
#[track_caller]
fn assert_signs_after(validator: &mut Asker, last: i64) {
    let next = validator.ask(&Ask::new(Kind::Precommit, last + 1, [2; 32]), TIMEOUT);
    assert!(matches!(next, Ending::Signed(_)), "{next:?}");
    let again = validator.ask(&Ask::new(Kind::Precommit, last, [3; 32]), TIMEOUT);
    assert!(matches!(again, Ending::Refused(_)), "{again:?}");
}

/// A node's own files, where the pages expect them.
fn node_that_signed(machines: &Machines) {
    machines.write("10.0.0.1", "root/.gaia/config/priv_validator_key.json", &key_file());
    let state = last_signed().cometbft();
    machines.write("10.0.0.1", "root/.gaia/data/priv_validator_state.json", &state);
}

/// Three machines that hold the key of a node that still signs, made as the page about it says.
fn prepared() -> (Machines, Asker) {
    let (mut page, mut machines) = (Page::open("docs/setup.md"), Machines::new());
    let validator = the_validator(&mut machines);
    node_that_signed(&machines);
    machines.write("desk", "passphrase", "correct horse battery staple");
    for begins in ["scp -p", "umask 077"] {
        machines.run("desk", &with_passphrase(&page.take(begins)));
    }
    let backup = fs::metadata(machines.path("desk", "root/cosigner-1.backup")).unwrap();
    assert_eq!(backup.permissions().mode() & 0o77, 0, "a backup holds a share");
    let start = page.take("chown");
    for machine in COSIGNERS {
        assert!(machines.run(machine, &start).contains("is ready to start"));
    }
    COSIGNERS.iter().for_each(|machine| machines.wait_for_begin(machine));
    (machines, validator)
}

/// A block whose commands read the passphrase from a file, because the test has no terminal.
fn with_passphrase(block: &str) -> String {
    format!("export COSIGNER_PASSPHRASE_FILE=$MACHINES/desk/passphrase\n{block}")
}

/// The move from a node's own key file to these machines.
fn move_in(machines: &mut Machines, cosigners: &[&'static str]) {
    let mut page = Page::open("docs/migrate.md");
    let [stop, begin, approve, start] =
        ["systemctl", "ssh", APPROVE, "rm"].map(|begins| page.take(begins));
    cosigners.iter().for_each(|machine| machines.wait_for_begin(machine));
    machines.run("10.0.0.1", &stop);
    assert!(machines.run(cosigners[0], &begin).contains(&format!("after {LAST}/0/3")));
    if let Some(second) = cosigners.get(1) {
        machines.run(second, &approve);
    }
    cosigners.iter().for_each(|machine| machines.wait_ready(machine));
    machines.run("10.0.0.1", &start);
}

/// Member 2 approves what member 1 has begun with.
fn approve_begin(machines: &mut Machines) {
    machines.run("10.0.0.12", &page::block("docs/migrate.md", APPROVE));
}

/// Three machines that sign for a validator.
fn set_up() -> (Machines, Asker) {
    let (mut machines, validator) = prepared();
    move_in(&mut machines, &COSIGNERS);
    (machines, validator)
}

#[test]
fn the_setup_leads_to_three_machines_that_sign() {
    let (_machines, mut validator) = set_up();
    assert_signs_after(&mut validator, LAST);
}

/// Three machines with members of several people, as the page about them says.
fn members_first() -> (Page, Machines) {
    let (mut page, mut machines) = (Page::open("docs/members-first.md"), Machines::new());
    machines.run("desk", &page.take("cosigner init --members-only"));
    let [new, list] =
        ["install -d", "sudo -u cosigner cosigner member list"].map(|begins| page.take(begins));
    let start = page::block("docs/setup.md", "chown");
    let mut lines = String::new();
    for machine in COSIGNERS {
        let said = machines.run(machine, &new.replace("10.0.0.11", machine));
        lines += said.lines().next().unwrap();
        lines += "\n";
    }
    for machine in COSIGNERS {
        machines.write(machine, "root/lines.txt", &lines);
        assert!(machines.run(machine, &list).contains("number    "));
        assert!(machines.run(machine, &start).contains("no key: "));
    }
    (page, machines)
}

#[test]
fn members_make_a_key_that_no_machine_ever_holds() {
    let (mut page, mut machines) = members_first();
    COSIGNERS.iter().for_each(|machine| machines.wait_without_key(machine));
    let said = machines.run("10.0.0.12", &page.take("sudo -u cosigner cosigner keygen"));
    let number = said.lines().find(|line| line.starts_with("number")).unwrap();
    let number = number.split(':').next().unwrap().trim_start_matches("number").trim();
    let key = said.split("\"key\":\"").nth(1).unwrap().split('"').next().unwrap();
    let key = PublicKey::ed25519(BASE64.decode(key).unwrap().try_into().unwrap());
    let mut validator = validator(&mut machines, "10.0.0.1:26659", CHAIN, key);
    let settings = page::block("docs/members-first.md", "[[validator]]");
    for machine in COSIGNERS {
        let list = "sudo -u cosigner cosigner member list --home /var/lib/cosigner";
        assert!(machines.run(machine, list).contains(number), "{number}");
        let file = "/var/lib/cosigner/cosigner.toml";
        let append = format!("cat >> {file} <<'END'\n\n{settings}END\n");
        machines.run(machine, &format!("{append}systemctl reload cosigner"));
        machines.wait_ready(machine);
    }
    assert_signs_after(&mut validator, 1);
}

#[test]
fn members_run_before_there_is_a_key_and_get_one() {
    let (mut page, mut machines) = members_first();
    drop(page.take("sudo -u cosigner cosigner keygen"));
    let mut validator = the_validator(&mut machines);
    // Then the page about chains.
    machines.write("desk", "passphrase", "correct horse battery staple");
    for machine in ["desk"].into_iter().chain(COSIGNERS) {
        machines.run(machine, "export COSIGNER_PASSPHRASE_FILE=$MACHINES/desk/passphrase");
    }
    machines.write("desk", "root/osmosis_key.json", &key_file());
    node_that_signed(&machines);
    machines.run("desk", "scp root@10.0.0.11:/var/lib/cosigner/cluster.toml .");
    let split = page::block("docs/chains.md", "cosigner split-key");
    let split = split.replace("osmosis-1", CHAIN).replace("10.0.0.4", "10.0.0.1");
    machines.run("desk", &split);
    machines.run("desk", "for i in 1 2 3; do scp osmosis/cosigner-$i.share root@10.0.0.1$i:; done");
    let import = page::block("docs/chains.md", IMPORT);
    COSIGNERS.iter().for_each(|machine| machines.wait_linked(machine));
    for (machine, file) in COSIGNERS.into_iter().zip(["cosigner-1", "cosigner-2", "cosigner-3"]) {
        machines.run(machine, &import.replace("cosigner-1", file));
    }
    move_in(&mut machines, &COSIGNERS);
    assert_signs_after(&mut validator, LAST);
}

#[test]
#[ignore = "needs curl; step: tools"]
fn one_cosigner_after_the_other_is_upgraded_and_gets_a_new_address_and_certificate() {
    let (mut machines, mut validator) = set_up();
    let mut page = Page::open("docs/operation.md");
    machines.write("10.0.0.11", "root/cosigner", "the new program");
    let upgrade = page.take("sudo -u cosigner cosigner drain");
    assert!(machines.run("10.0.0.11", &upgrade).contains("stopped"));
    machines.wait_ready("10.0.0.11");
    assert!(machines.path("10.0.0.11", "usr/local/bin/cosigner").exists());
    assert!(machines.run("10.0.0.11", &page.take("curl")).contains("200 OK"));
    let reload = page.take("sudo -u cosigner cosigner reload");
    assert!(machines.run("10.0.0.11", &reload).contains("nothing has changed"));
    let moved =
        page.take("sudo -u cosigner cosigner member address").replace("10.0.0.99", "10.0.0.12");
    machines.wait_linked("10.0.0.12");
    assert!(machines.run("10.0.0.12", &moved).contains("All cosigners now use"));
    let said = machines.run_typing("10.0.0.12", &page.take(PROPOSE), "y\n");
    let approve = page::block("docs/membership.md", APPROVE);
    for machine in ["10.0.0.11", "10.0.0.13"] {
        machines.run_typing(machine, &approve, shown(&said, "number"));
    }
    wait_done(&machines, "10.0.0.12", 1);
    machines.wait_ready("10.0.0.12");
    assert_signs_after(&mut validator, LAST);
}

#[test]
fn the_first_command_of_each_alert_answers() {
    let (mut machines, _validator) = set_up();
    let mut page = Page::open("docs/alerts.md");
    let status = page.take("sudo -u cosigner cosigner status");
    assert!(machines.run("10.0.0.12", &status).contains("2-of-3"));
}

#[test]
fn shares_are_renewed_and_a_threshold_changed_while_the_cluster_signs() {
    let (mut machines, mut validator) = set_up();
    let mut page = Page::open("docs/membership.md");
    let renew = page.take(RESHARE);
    assert!(machines.run("10.0.0.12", &renew).contains("2-of-3, generation 2"));
    assert_signs_after(&mut validator, LAST);

    let begins = [APPROVE, "sudo -u cosigner cosigner invite", "cosigner join", PROPOSE];
    let [approve, invite, join, add] = begins.map(|begins| page.take(begins));
    let [remove, replace, threshold] = [PROPOSE; 3].map(|begins| page.take(begins));
    // Member 1 proposes, and these approve.
    let change = |machines: &mut Machines, propose: &str, others: &[&'static str], typed: &str| {
        machines.run_typing("10.0.0.11", propose, typed);
        others.iter().for_each(|machine| drop(machines.run_typing(machine, &approve, typed)));
    };
    let bring_in = |machines: &mut Machines,
                    new: &'static str,
                    propose: &str,
                    others: &[&'static str]| {
        let invitation = machines.run("10.0.0.11", &invite);
        let join = join
            .trim_end()
            .replace("10.0.0.14", new)
            .replace("INVITATION", invitation.lines().next().unwrap());
        // In a terminal of its own.
        machines.run(new, &format!("timeout 120 {join} >screen 2>&1 </dev/null &"));
        let screen = |machines: &mut Machines, word: &str| {
            let look =
                || Some(machines.run(new, "cat screen || true")).filter(|it| it.contains(word));
            wait::some(Duration::from_secs(60), || format!("{word} on {new}"), look)
        };
        let said = screen(machines, "Waiting");
        let certificate = shown(&said, "line").split(' ').nth(1).unwrap();
        change(machines, &propose.replace("sha256:…", certificate), others, shown(&said, "number"));
        screen(machines, "Start it");
        machines.start(new);
    };

    // A machine is gone, and another one takes its place.
    machines.reboot("10.0.0.13");
    fs::remove_dir_all(machines.path("10.0.0.13", "var/lib/cosigner")).unwrap();
    bring_in(&mut machines, "10.0.0.13", &replace, &["10.0.0.12"]);
    COSIGNERS.iter().for_each(|machine| wait_done(&machines, machine, 1));
    machines.stop("10.0.0.11");
    assert_signs_after(&mut validator, LAST + 1);
    machines.start("10.0.0.11");
    COSIGNERS.iter().for_each(|machine| machines.wait_ready(machine));
    machines.wait_linked("10.0.0.11");

    // A fourth one joins, and leaves again.
    let others = ["10.0.0.12", "10.0.0.13"];
    bring_in(&mut machines, "10.0.0.14", &add, &others);
    COSIGNERS.iter().for_each(|machine| wait_done(&machines, machine, 2));
    machines.wait_ready("10.0.0.14");
    assert_signs_after(&mut validator, LAST + 2);
    change(&mut machines, &remove, &others, "y");
    COSIGNERS.iter().for_each(|machine| wait_done(&machines, machine, 3));
    machines.stop("10.0.0.14");
    assert_signs_after(&mut validator, LAST + 3);

    change(&mut machines, &threshold, &others, "y");
    wait_done(&machines, "10.0.0.11", 4);
    assert!(
        machines
            .run("10.0.0.11", "cosigner member list --home /var/lib/cosigner")
            .contains("3-of-3")
    );
    assert_signs_after(&mut validator, LAST + 4);
}

#[test]
fn disks_that_are_trusted_lost_or_restored_sign_again() {
    let (mut machines, mut validator) = set_up();
    let mut page = Page::open("docs/restarts.md");
    assert_signs_after(&mut validator, LAST);

    machines.stop("10.0.0.13");
    machines.reboot("10.0.0.12");
    machines.run("10.0.0.12", &page.take("systemctl stop cosigner"));
    machines.wait_ready("10.0.0.12");
    assert_signs_after(&mut validator, LAST + 1);

    machines.start("10.0.0.13");
    machines.wait_ready("10.0.0.13");
    machines.reboot("10.0.0.12");
    fs::remove_dir_all(machines.path("10.0.0.12", "var/lib/cosigner")).unwrap();
    machines.run("desk", "scp cosigner-2.backup root@10.0.0.12:");
    let mut backups = Page::open("docs/backups.md");
    machines.run("10.0.0.12", &with_passphrase(&backups.take("cosigner restore")));
    machines.wait_ready("10.0.0.12");
    machines.write("10.0.0.11", "var/tmp/empty", "");
    machines.run("10.0.0.11", &with_passphrase(&backups.take("sudo -u cosigner cosigner backup")));

    machines.reboot("10.0.0.12");
    fs::remove_dir_all(machines.path("10.0.0.12", "var/lib/cosigner/state")).unwrap();
    machines.run("10.0.0.12", &page.take("chown"));
    machines.wait_ready("10.0.0.12");
    machines.stop("10.0.0.11");
    assert_signs_after(&mut validator, LAST + 2);

    // `chains_are_added_to_a_cluster_that_runs` carries a share.
    drop(["cosigner share export", "cosigner share import"].map(|begins| page.take(begins)));
    machines.run("desk", &page.take("cosigner split-key"));
    machines.run("desk", &page::block("docs/whole-keys.md", "install -d"));
    machines.run("desk", &page.take("cosigner state raise"));
}

#[test]
fn keys_of_berachain_and_gno_land_are_split() {
    let (mut machines, mut page) = (Machines::new(), Page::open("docs/networks.md"));
    key::write_throwaway_of(
        cosigner::types::Algorithm::Bls12381,
        &machines.path("desk", "root/priv_validator_key.json"),
    );
    assert!(machines.run("desk", &page.take("cosigner split-key")).contains("raw_bytes"));

    let mut machines = Machines::new();
    crate::support::secret::write(
        machines.path("desk", "root/priv_validator_key.json"),
        include_str!("../fixtures/gno/key.json"),
    );
    assert!(machines.run("desk", &page.take("cosigner split-key")).contains(" g1sgc5"));
    assert!(machines.run("desk", &page.take("cosigner peer-id")).starts_with("ed25519:"));
}

#[test]
#[ignore = "needs jq; step: tools"]
fn a_signer_is_tested_in_ci() {
    let (mut machines, mut page) = (Machines::new(), Page::open("docs/reference/conformance.md"));
    key::write_throwaway(&machines.path("desk", "root/key.json"));
    machines.run("desk", &page.take("cosigner init"));
    assert!(
        fs::read_to_string(machines.path("desk", "root/conformance.json"))
            .unwrap()
            .contains("restart-conflict")
    );
}

/// Gives a whole key to each cosigner, and waits until all of them serve its chain.
fn name_on_all(machines: &mut Machines, command: &str) {
    let reports = ["10.0.0.12", "10.0.0.13", "desk"].map(|machine| machines.run(machine, command));
    assert!(reports[2].contains("All cosigners have the key"), "{reports:#?}");
    // They start anew one after the other.
    for machine in ["10.0.0.12", "10.0.0.13", "desk"] {
        machines.wait_serving(machine, "juno-1");
    }
}

#[test]
fn chains_are_added_to_a_cluster_that_runs() {
    let (mut machines, mut hub) = set_up();
    let mut page = Page::open("docs/chains.md");
    let key = key::write_throwaway(&machines.path("desk", "root/osmosis_key.json"));
    let key = PublicKey::ed25519(key);
    let mut osmosis = validator(&mut machines, "10.0.0.4:26659", "osmosis-1", key);
    machines.write("desk", "passphrase", "correct horse battery staple");
    for machine in ["desk"].into_iter().chain(COSIGNERS) {
        machines.run(machine, "export COSIGNER_PASSPHRASE_FILE=$MACHINES/desk/passphrase");
    }
    let members = "scp root@10.0.0.11:/var/lib/cosigner/cluster.toml .";
    machines.run("desk", members);
    machines.run("desk", &page.take("cosigner split-key"));
    machines.run("desk", "for i in 1 2 3; do scp osmosis/cosigner-$i.share root@10.0.0.1$i:; done");
    let import = page.take(IMPORT);
    for (machine, file) in COSIGNERS.into_iter().zip(["cosigner-1", "cosigner-2", "cosigner-3"]) {
        machines.run(machine, &import.replace("cosigner-1", file));
    }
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
    assert_signs_after(&mut hub, LAST);

    // `a_chain_is_listed_paused_resumed_and_removed` runs these.
    drop([CHAIN_COMMAND; 4].map(|begins| page.take(begins)));

    // Another machine gets the backup from before that chain, and then its share.
    machines.stop("10.0.0.11");
    machines.run("10.0.0.11", &page::block("docs/restarts.md", "cosigner share export"));
    let restore = page::block("docs/backups.md", "cosigner restore");
    machines.run("desk", &with_passphrase(&restore.replace("cosigner-2", "cosigner-1")));
    machines.wait_ready("desk");
    machines.stop("desk");
    machines.run("desk", "scp root@10.0.0.11:osmosis-1.share .");
    machines.run(
        "desk",
        &page::block("docs/restarts.md", "cosigner share import").replace("21000000", "600"),
    );
    machines.start("desk");
    machines.wait_ready("desk");
    // Until the chain passes that height, the other two cosigners are both needed for it. Neither
    // would restart to load the next chain, and that chain would never sign.
    assert_signs_after(&mut osmosis, 600);

    let key =
        PublicKey::ed25519(key::write_throwaway(&machines.path("desk", "root/juno_key.json")));
    let mut juno = validator(&mut machines, "10.0.0.5:26659", "juno-1", key);
    let whole =
        page.take("sudo -u cosigner cosigner init").replace("--state-later", "--state-height 70");
    for machine in ["10.0.0.12", "10.0.0.13", "desk"] {
        machines.wait_linked(machine);
        machines.run(machine, "cp -p $MACHINES/desk/root/juno_key.json /var/lib/cosigner/");
    }
    name_on_all(&mut machines, &whole);
    assert_signs_after(&mut juno, 70);

    // A node alone, whose settings are changed by hand.
    key_alone(&machines, "10.0.0.1");
    machines.run("10.0.0.1", &page::block("docs/whole-keys.md", "install -d"));
    let settings = machines.path("10.0.0.1", "var/lib/cosigner/cosigner.toml");
    let (before, file) =
        (fs::read_to_string(&settings).unwrap(), machines.path("desk", "root/osmosis_key.json"));
    let key = format!(
        "{{ backend = \"file\", path = {file:?} }}\npublic_key = {:?}",
        key::public_of(&file).base64()
    );
    fs::write(&settings, format!("{before}\n[[chain]]\nid = \"osmosis-1\"\nkey = {key}\n"))
        .unwrap();
    machines.run("10.0.0.1", &page.take("cosigner state init"));
}

/// A key file and its state, where a whole key is to be used.
fn key_alone(machines: &Machines, machine: &str) {
    machines.write(machine, "root/priv_validator_key.json", &key_file());
    machines.write(machine, "root/priv_validator_state.json", &last_signed().cometbft());
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tools"]
fn one_whole_key_signs_from_a_file_a_token_and_a_kms() {
    let (mut page, mut machines) = (Page::open("docs/whole-keys.md"), Machines::new());
    let mut validator = the_validator(&mut machines);
    key_alone(&machines, "10.0.0.11");
    machines.run("10.0.0.11", &page.take("install -d"));
    machines.start("10.0.0.11");
    node_that_signed(&machines);
    move_in(&mut machines, &["10.0.0.11"]);
    assert_signs_after(&mut validator, LAST);
    machines.stop("10.0.0.11");

    let mut tokens = Page::open("docs/pkcs11.md");
    // This sets SOFTHSM2_CONF. Without it, the module reads the machine's configuration.
    machines.run("10.0.0.12", &tokens.take("mkdir"));
    assert!(machines.run("10.0.0.12", &tokens.take("pkcs11-tool")).contains("EDDSA"));
    machines.run_typing("10.0.0.12", &page.take("read -rs PIN"), PIN);
    machines.start_by("10.0.0.12", &tokens.take("PIN="));
    machines.wait_ready("10.0.0.12");
    // The first try finds that the other signer has gone.
    let made = (0..2).find_map(|_| validator.ask_public_key(TIMEOUT)).unwrap();
    validator.verify_with(made);
    // The page begins there.
    assert_signs_after(&mut validator, 21_000_000);
    key_alone(&machines, "10.0.0.12");
    machines.run("10.0.0.12", &tokens.take("( umask 077"));

    let _kms = reach_kms(&mut machines, "desk");
    machines.run("desk", &page.take("cosigner init"));
}

/// A KMS with the key, and what leads a cosigner on this machine there.
fn reach_kms(machines: &mut Machines, machine: &'static str) -> KmsFault {
    let kms = KmsFault::start(seed());
    let endpoint = kms.endpoint();
    let credentials = "AWS_ACCESS_KEY_ID=AKIAIOSFODNN7EXAMPLE AWS_SECRET_ACCESS_KEY=any";
    machines.run(machine, &format!("export AWS_ENDPOINT_URL_KMS={endpoint} {credentials}"));
    machines.run(machine, "export AWS_EC2_METADATA_DISABLED=true");
    kms
}

#[test]
fn peer_ids_are_printed_and_made() {
    let (mut page, mut machines) = (Page::open("docs/nodes.md"), Machines::new());
    machines.write("10.0.0.1", "root/.simapp/config/node_key.json", &identity());
    let id = machines.run("10.0.0.1", &page.take("cosigner peer-id --node-key"));
    assert!(id.contains("12D3KooW"), "{id}");
    key_alone(&machines, "10.0.0.11");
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

#[test]
#[ignore = "needs openssl; step: tools"]
fn certificates_for_grpc_are_taken() {
    let (mut page, mut machines) =
        (Page::open("docs/reference/signer-service.md"), Machines::new());
    let certificate = page.take("openssl req");
    let caller = machines.run("10.0.0.1", &page.take("openssl req"));
    let hash = caller.lines().find_map(|line| line.strip_suffix("  -")).unwrap();
    // A home for this service alone, as the page has it made by hand.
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

#[test]
fn a_key_moves_in_from_cometkms() {
    let (mut machines, mut validator) = prepared();
    let mut page = Page::open("docs/migrate/cometkms.md");
    let stop = page.take("systemctl");
    for (machine, behind) in COSIGNERS.into_iter().zip([2, 0, 1]) {
        let state = Precommit::new(CHAIN, LAST - behind, 1).cometbft();
        machines.write(machine, "root/.cmkms/priv/priv_validator_state.json", &state);
        machines.run(machine, &stop);
    }
    machines.run("10.0.0.11", &page.take("for i in"));
    approve_begin(&mut machines);
    assert_signs_after(&mut validator, LAST);
}

#[test]
fn a_key_moves_in_from_horcrux() {
    let (mut page, mut machines) = (Page::open("docs/migrate/horcrux.md"), Machines::new());
    let mut validator = the_validator(&mut machines);
    for machine in COSIGNERS {
        machines.stands_for(&format!("{machine}:2224"), &format!("127.0.0.1:{}", ports::free()));
    }
    machines.run("desk", &page.take("cosigner init"));
    let [start, import, name, stop, begin, export] = [
        "chown",
        "cosigner share",
        "cat",
        "systemctl disable --now horcrux",
        "for i in",
        "systemctl",
    ]
    .map(|begins| page.take(begins));
    for machine in COSIGNERS {
        machines.run(machine, &start);
    }
    let dealt = deal(&seed(), Threshold::new(2, 3).unwrap(), &mut SysRng).unwrap();
    for (machine, behind) in COSIGNERS.into_iter().zip([1, 0, 9]) {
        let last = Precommit::new(CHAIN, LAST - behind, 1);
        let state = |kind: &str| format!("root/.horcrux/state/{CHAIN}_{kind}_state.json");
        machines.write(machine, &state("priv_validator"), &last.horcrux());
        machines.write(machine, &state("share_sign"), &last.share());
        let number = machine.strip_prefix("10.0.0.1").unwrap().parse().unwrap();
        let shard = format!("root/.horcrux/{CHAIN}_shard.json");
        machines.write(machine, &shard, &horcrux_shard(&dealt, number));
    }
    for machine in COSIGNERS {
        machines.wait_linked(machine);
    }
    let said = COSIGNERS.map(|machine| machines.run(machine, &import));
    assert!(
        said[0].contains("cosigner 2 has not imported the key yet") && said[2].contains("2-of-3"),
        "{said:?}"
    );
    for machine in COSIGNERS {
        machines.run(machine, &name);
        machines.run(machine, &stop);
    }
    COSIGNERS.iter().for_each(|machine| machines.wait_for_begin(machine));
    machines.run("10.0.0.11", &begin);
    approve_begin(&mut machines);
    assert_signs_after(&mut validator, LAST);
    for machine in COSIGNERS {
        let said = machines.run(machine, &export);
        assert!(said.contains(&format!("horcrux state set {CHAIN} ")), "{said}");
    }
}

#[test]
fn a_key_moves_in_from_tmkms() {
    let (mut page, mut machines) = (Page::open("docs/migrate/tmkms.md"), Machines::new());
    let mut validator = the_validator(&mut machines);
    machines.write("desk", "root/validator.key", &BASE64.encode(seed()));
    // Its steps begin at 0.
    machines.write("desk", "root/state.json", &tmkms(LAST, 2));
    machines.run("desk", &page.take("install -d"));
    machines.wait_for_begin("desk");
    assert!(machines.run("desk", &page.take("systemctl")).contains(&format!("{LAST}/0/3")));
    assert_signs_after(&mut validator, LAST);
    let address = hex::encode_upper(key::public_of(&machines.path("desk", "key.json")).address());
    assert!(machines.run("desk", &page.take("cosigner split-key")).contains(&address));
}

#[test]
fn a_key_moves_in_from_cosmos_kms() {
    let (mut page, mut machines) = (Page::open("docs/migrate/cosmos-kms.md"), Machines::new());
    let mut validator = the_validator(&mut machines);
    machines.write("desk", "root/.kms/identity.json", &identity());
    machines.write("desk", "root/.kms/priv_validator_key.json", &key_file());
    machines.write("desk", &format!("root/.kms/state/{CHAIN}.json"), &last_signed().cometbft());
    machines.run("desk", &page.take("install -d"));
    machines.wait_for_begin("desk");
    machines.run("desk", &page.take("systemctl"));
    assert_signs_after(&mut validator, LAST);
}

/// Stops all cosigners, and exports their watermarks; the highest becomes `state.json`.
fn export(machines: &mut Machines, page: &mut Page, to: &str) {
    let export = page.take("sudo -u cosigner cosigner state export");
    let exported = COSIGNERS.map(|machine| {
        let said = machines.run(machine, &export);
        let (begin, end) = (said.find('{').unwrap(), said.rfind('}').unwrap());
        serde_json::from_str::<Value>(&said[begin..=end]).unwrap()
    });
    let height = |state: &&Value| state["height"].as_str().unwrap().parse::<i64>().unwrap();
    let highest = exported.iter().max_by_key(height).unwrap();
    machines.write(to, "root/state.json", &highest.to_string());
}

#[test]
#[ignore = "needs jq; step: tools"]
fn a_key_moves_to_other_cosigners_and_back_to_its_node() {
    let (mut machines, mut validator) = set_up();
    assert_signs_after(&mut validator, LAST);
    let export_state = Page::open("docs/migrate/cosigner.md").take("systemctl");
    let states = COSIGNERS.map(|machine| {
        machines.run(machine, &export_state);
        machines.path(machine, "root/state.json").display().to_string()
    });
    let (mut next, mut its_validator) = prepared();
    let states = states.map(|path| format!("'{path}'")).join(" ");
    next.run(
        "10.0.0.11",
        &format!("cosigner begin --home /var/lib/cosigner --state-file {states}"),
    );
    approve_begin(&mut next);
    assert_signs_after(&mut its_validator, LAST + 1);
    COSIGNERS.iter().for_each(|machine| next.stop(machine));

    let mut machines = next;
    let mut page = Page::open("docs/migrate/back.md");
    machines.run("10.0.0.1", &page.take("systemctl"));
    export(&mut machines, &mut page, "10.0.0.1");
    machines.write("10.0.0.1", "root/priv_validator_key.json", &key_file());
    for directory in ["config", "data"] {
        machines.write("10.0.0.1", &format!("root/.gaia/{directory}/made_by_the_node"), "");
    }
    let said = machines.run("10.0.0.1", &page.take("install -m 0600"));
    assert!(said.contains(&(LAST + 2).to_string()), "{said}");
}

#[test]
fn a_chain_is_listed_paused_resumed_and_removed() {
    let (mut machines, mut validator) = set_up();
    let block = |command: &str| {
        let block = page::block("docs/chains.md", &format!("{CHAIN_COMMAND} {command}"));
        block.replace("osmosis-1", CHAIN)
    };
    let approve = page::block("docs/migrate/out.md", APPROVE);
    assert_signs_after(&mut validator, LAST);
    assert!(machines.run("10.0.0.11", &block("list")).contains("3, need 2"));

    for (command, outcome) in
        [("pause", "is paused"), ("resume", "is resumed"), ("remove", "was removed")]
    {
        machines.run("10.0.0.11", &block(command));
        assert!(machines.run("10.0.0.12", &approve).contains(outcome));
    }
}

#[test]
fn a_chain_moves_out_to_the_key_file_of_its_node() {
    let (mut machines, mut validator) = set_up();
    let mut page = Page::open("docs/migrate/out.md");
    assert_signs_after(&mut validator, LAST);
    machines.write("10.0.0.1", "root/priv_validator_key.json", &key_file());

    // In a terminal of its own.
    let export =
        page.take("ssh").replace("chain export", "chain export --home ../var/lib/cosigner");
    machines.run("10.0.0.1", &format!("( {} ) >screen 2>&1 </dev/null &", export.trim_end()));
    let screen = machines.path("10.0.0.1", "root/screen");
    let screen = || fs::read_to_string(&screen).unwrap_or_default();
    wait::until(TIMEOUT, screen, || screen().contains("Waiting"));

    machines.run("10.0.0.12", &page.take(APPROVE));
    wait::until(TIMEOUT, screen, || screen().contains("The next signer may start now"));
    machines.run("10.0.0.1", &page.take("install"));
    assert!(screen().contains("was removed from all cosigners"), "{}", screen());

    let state = machines.path("10.0.0.1", "root/.gaia/data/priv_validator_state.json");
    let state: Value = serde_json::from_slice(&fs::read(state).unwrap()).unwrap();
    assert_eq!(state["height"], (LAST + 1).to_string());
}

const CHAIN_COMMAND: &str = "sudo -u cosigner cosigner chain";
const PROPOSE: &str = "sudo -u cosigner cosigner propose";
const IMPORT: &str = "sudo -u cosigner cosigner share import";
const APPROVE: &str = "sudo -u cosigner cosigner approve";

/// What a command has printed behind this word.
fn shown<'s>(said: &'s str, word: &str) -> &'s str {
    said.lines().find_map(|line| line.strip_prefix(word)).unwrap().trim()
}

/// Waits until so many approved changes are done on a machine.
fn wait_done(machines: &Machines, machine: &str, changes: usize) {
    let log = || fs::read_to_string(machines.path(machine, "log")).unwrap();
    wait::until(Duration::from_secs(120), log, || {
        log().matches("the approved change is complete").count() >= changes
    });
}
