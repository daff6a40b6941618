//! What is wrong is said by every member on every surface, and what the remedy says mends it. Each test looks at a healthy
//! cluster, breaks something, reads the remedy, does that, and looks again.

mod blocks;
mod machines;
mod members;

use std::fs;

use cosigner::types::PublicKey;
use serde_json::Value;

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cli::{said, told};
use crate::support::cluster::{CHAIN, Cluster, Shape, command, edit};
use crate::support::findings::{found, get};
use crate::support::holders::{admit, reload, reshare, without_reload};
use crate::support::staged::wait_proven;
use crate::support::wait::TIMEOUT;
use crate::support::{disk, key, wait};

const SECOND: &str = "second-1";

/// A 2-of-3 cluster, its validator, and the last height that was signed.
struct Day {
    cluster: Cluster,
    asker: Asker,
    height: i64,
}

/// The arguments of the first command in a text that begins with these words.
fn command_in(text: &str, words: &str) -> Vec<String> {
    let mut commands = text.split(['`', '\n']).filter_map(|it| it.trim().strip_prefix("cosigner "));
    let found = commands.find(|it| it.starts_with(words));
    found.unwrap_or_else(|| panic!("no {words} in {text}")).split(' ').map(str::to_owned).collect()
}

impl Day {
    /// Not started yet.
    fn prepared(shape: Shape) -> Self {
        let mut asker = Asker::listen();
        let cluster = Cluster::new(shape.validator_of_all(&asker.address()));
        asker.verify_with(cluster.public_key());
        Self { cluster, asker, height: 0 }
    }

    fn begin() -> Self {
        Self::prepared(Shape::new(2, 3)).started()
    }

    fn started(mut self) -> Self {
        self.cluster.start_all();
        self.is_well();
        self
    }

    /// One more chain for homes that do not run, and its validator.
    fn second_chain(&self) -> Asker {
        let (file, mut asker) =
            (self.cluster.directory().join("second.json"), Asker::listen_for(SECOND));
        asker.verify_with(PublicKey::ed25519(key::write_throwaway(&file)));
        let mut split = command();
        split.args(["split-key", "--chain-id", SECOND, "--threshold", "2", "--never-signed"]);
        split.args(["--validator", &asker.address(), "--key-file"]).arg(file).arg("--join");
        let homes = self.cluster.ids().into_iter().map(|id| self.cluster.home(id).to_owned());
        assert!(split.args(homes).output().unwrap().status.success());
        asker
    }

    #[track_caller]
    fn signs(&mut self) {
        self.height += 1;
        let signed = self.asker.ask(&Ask::new(Kind::Precommit, self.height, [7; 32]), TIMEOUT);
        assert!(matches!(signed, Ending::Signed(_)), "{signed:?}");
    }

    /// A vote is signed, and no surface of any member has a finding, but for those that are `known`.
    #[track_caller]
    fn is_well_but(&mut self, known: &[&str]) {
        self.signs();
        for id in self.cluster.ids() {
            let cluster = &self.cluster;
            let is_known = |it: &Value| known.contains(&it["word"].as_str().unwrap());
            let has_none =
                |status: Value| status["findings"].as_array().unwrap().iter().all(is_known);
            let is_well = || {
                get(cluster, id, "/readyz") == "ready\n"
                    && get(cluster, id, "/").contains("all is well")
                    && !get(cluster, id, "/metrics").contains("cosigner_finding{")
                    && !["WARNING", "PROBLEM"]
                        .iter()
                        .any(|it| said(cluster, id, &["status"]).contains(it))
            };
            let holds =
                || cluster.try_status(id).is_some_and(has_none) && (!known.is_empty() || is_well());
            wait::until(
                TIMEOUT,
                || format!("member {id}; it says {}", get(cluster, id, "/")),
                holds,
            );
        }
    }

    #[track_caller]
    fn is_well(&mut self) {
        self.is_well_but(&[]);
    }

    /// Runs the command of a text that begins with these words. Returns what it prints.
    fn run(&self, id: usize, text: &str, words: &str, height: i64) -> String {
        let args = command_in(text, words).into_iter();
        let args: Vec<String> =
            args.map(|it| if it == "H" { height.to_string() } else { it }).collect();
        told(self.cluster.home(id), &args.iter().map(String::as_str).collect::<Vec<_>>(), "")
    }

    /// The same on all members, all stopped.
    fn run_on_all_stopped(&mut self, text: &str, words: &str, height: i64) {
        let ids = self.cluster.ids();
        ids.iter().for_each(|id| self.cluster.terminate(*id));
        ids.iter().for_each(|id| drop(self.run(*id, text, words, height)));
        ids.iter().for_each(|id| self.cluster.start(*id));
        self.height = height;
    }

    /// Restarts a member with other settings.
    fn restart_with(&mut self, id: usize, change: impl FnOnce(String) -> String) {
        self.cluster.terminate(id);
        edit(&self.cluster, id, change);
        self.cluster.start(id);
    }

    /// Does what `certificate renew` prints for member 2, and restarts it.
    fn renew_second(&mut self, text: &str) {
        let steps = self.run(2, text, "certificate renew", 0);
        for id in [1, 3] {
            self.run(id, &steps, "certificate accept", 0);
        }
        self.run(2, &steps, "certificate use", 0);
        self.restart_with(2, |same| same);
    }
}

#[test]
fn members_that_are_down_are_named_with_what_the_cluster_can_still_lose() {
    let mut day = Day::begin();
    assert!(get(&day.cluster, 1, "/").contains("the cluster can lose 1 cosigner"));
    day.cluster.kill(3);
    for id in [1, 2] {
        let finding = found(&day.cluster, id, "member_away");
        assert!(
            finding.contains("start it") && finding.contains("do not reboot another"),
            "{finding}"
        );
    }
    day.cluster.kill(2);
    assert!(found(&day.cluster, 1, "below_threshold").contains("cosigners 2 and 3 are down"));
    let is_logged = || {
        ["nothing can be signed", "\"member_away\""]
            .iter()
            .all(|it| day.cluster.log(1).contains(it))
    };
    wait::until(TIMEOUT, || day.cluster.log(1), is_logged);
    day.cluster.start(2);
    day.cluster.start(3);
    day.cluster.wait_all_ready();
    day.is_well();
}

#[test]
fn a_cluster_in_which_all_must_sign_and_a_node_alone_are_well() {
    for (shape, fact) in
        [(Shape::new(2, 2), "no redundancy left"), (Shape::file(1), "standalone signer")]
    {
        let day = Day::prepared(shape).started();
        assert!(get(&day.cluster, 1, "/").contains(fact));
    }
}

#[test]
fn a_share_that_does_not_fit_is_told_by_all_until_it_is_renewed() {
    let mut day = Day::begin();
    let (home, backup) = (day.cluster.home(2).to_owned(), day.cluster.directory().join("backup"));
    disk::copy(&home, &backup);
    reshare(&day.cluster, 1, &[]).unwrap();
    day.is_well();

    // The keys come back from before the renewal, with the list that belongs to them.
    day.cluster.terminate(2);
    disk::copy(&backup.join("keys"), &home.join("keys"));
    fs::copy(backup.join("cluster.toml"), home.join("cluster.toml")).unwrap();
    day.cluster.start(2);
    let remedy = "run `cosigner reshare` on another cosigner";
    assert!(found(&day.cluster, 2, "former_share").contains(remedy));
    assert!(get(&day.cluster, 2, "/readyz").starts_with("former_share: "));
    let [finding, _] = [1, 3].map(|id| {
        let named = format!("chain {CHAIN}: cosigner 2 cannot sign");
        let says = || found(&day.cluster, id, "member_unable");
        wait::some(TIMEOUT, says, || {
            Some(says()).filter(|it| it.contains(&named) && it.contains(remedy))
        })
    });
    let drain = command().args(["drain", "--home"]).arg(day.cluster.home(3)).output().unwrap();
    let refused = String::from_utf8(drain.stderr).unwrap();
    assert!(!drain.status.success() && refused.contains(remedy), "{refused}");

    day.run(1, &finding, "reshare", 0);
    day.is_well();
    day.cluster.terminate(3);
    day.signs();
}

#[test]
fn a_member_with_a_former_certificate_is_told_so_in_the_words_of_the_others() {
    let mut day = Day::begin();
    let image = disk::snapshot(&mut day.cluster, 2, ".", "before");
    day.renew_second("`cosigner certificate renew`");
    day.is_well();
    day.cluster.terminate(2);
    disk::copy(&image, day.cluster.home(2));
    day.cluster.start(2);
    for id in [1, 3] {
        assert!(
            found(&day.cluster, id, "link_refused").contains("previous certificate of cosigner 2")
        );
    }
    let finding = found(&day.cluster, 2, "link_refused");
    assert!(
        finding
            .contains("rejecting cosigner 2, which presents a certificate from before a rotation"),
        "{finding}"
    );
    let readyz = || get(&day.cluster, 2, "/readyz");
    wait::until(TIMEOUT, readyz, || !readyz().contains("start"));
    assert!(
        readyz().contains("certificate renew") && !readyz().contains("trust-disk"),
        "{}",
        readyz()
    );
    day.renew_second(&finding);
    day.is_well();
}

#[test]
fn a_certificate_that_one_member_has_not_accepted_is_named_on_both_sides() {
    let mut day = Day::begin();
    let steps = told(day.cluster.home(2), &["certificate", "renew"], "");
    day.run(1, &steps, "certificate accept", 0);
    told(day.cluster.home(2), &["certificate", "use", "--without", "3"], "");
    day.restart_with(2, |same| same);
    let [refused, refuses] = [2, 3].map(|id| found(&day.cluster, id, "link_refused"));
    assert_eq!(
        command_in(&refused, "certificate accept"),
        command_in(&refuses, "certificate accept")
    );
    found(&day.cluster, 1, "members_apart");
    day.run(3, &refused, "certificate accept", 0);
    day.is_well();
}

#[test]
fn two_homes_on_each_others_machines_are_named() {
    let mut day = Day::begin();
    let listen = |day: &Day, id| {
        let text = fs::read_to_string(day.cluster.home(id).join("cosigner.toml")).unwrap();
        text.parse::<toml::Table>().unwrap()["node"]["listen"].as_str().unwrap().to_owned()
    };
    let swap = |day: &mut Day| {
        let (one, two) = (listen(day, 1), listen(day, 2));
        day.cluster.terminate(2);
        day.restart_with(1, |text| text.replace(&one, &two));
        edit(&day.cluster, 2, |text| text.replace(&two, &one));
        day.cluster.start(2);
    };
    swap(&mut day);
    for id in day.cluster.ids() {
        let finding = found(&day.cluster, id, "wrong_address");
        assert!(
            finding.contains("directories of cosigners 1 and 2 are on each other's machines"),
            "{finding}"
        );
    }
    swap(&mut day);
    // Member 3 refuses a vote that comes before the two are back.
    day.cluster.wait_all_ready();
    day.is_well();
}

#[test]
fn a_chain_that_one_member_lacks_or_no_validator_asks_for_is_named_beside_another() {
    let day = Day::prepared(Shape::new(2, 3));
    let mut second = day.second_chain();
    let mut day = day.started();
    let mut signs_second = |height| {
        let signed = second.ask(&Ask::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
        assert!(matches!(signed, Ending::Signed(_)), "{signed:?}");
    };
    signs_second(1);
    let with = fs::read_to_string(day.cluster.home(3).join("cosigner.toml")).unwrap();
    day.restart_with(3, |text| {
        let mut all: toml::Table = text.parse().unwrap();
        for (table, field) in [("chain", "id"), ("validator", "chain_id")] {
            all[table].as_array_mut().unwrap().retain(|it| it[field].as_str() != Some(SECOND));
        }
        all.to_string()
    });
    for id in day.cluster.ids() {
        let finding = found(&day.cluster, id, "member_unable");
        assert!(finding.contains(SECOND) && finding.contains("[[chain]]"), "{finding}");
    }
    signs_second(2);
    day.restart_with(3, |_| with);
    day.is_well();
    let explained = said(&day.cluster, 1, &["explain", "--missed"]);
    assert!(explained.contains(CHAIN) && explained.contains(SECOND), "{explained}");

    let address = second.address();
    drop(second);
    for id in day.cluster.ids() {
        let says = || found(&day.cluster, id, "validator_away");
        wait::until(TIMEOUT, says, || {
            says().starts_with(&format!("chain {SECOND}: the node at {address}"))
        });
    }
    let _back = Asker::listen_on(&address);
    day.is_well();
}

#[test]
fn settings_that_differ_are_named_with_their_values() {
    let mut day = Day::begin();
    let line = "[[chain]]\nbech32_prefix = \"osmo\"";
    day.restart_with(3, |text| text.replace("[[chain]]", line));
    let finding = found(&day.cluster, 1, "settings_differ");
    assert!(
        finding.contains(
            "cosigner 3 has different settings (bech32_prefix = \"osmo\" there, \"cosmos\" here"
        ),
        "{finding}"
    );
    day.restart_with(3, |text| text.replace(line, "[[chain]]"));
    day.is_well();
}

#[test]
fn a_member_that_a_noise_validator_would_not_admit_is_named() {
    let day = Day::prepared(Shape::new(2, 3));
    let id = "12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB";
    day.cluster.add_validator(&format!("noise://{id}@127.0.0.1:{}", crate::support::ports::free()));
    let mut day = day.started();
    let [first, third] = [1, 3].map(|id| day.cluster.home(id).join("identity.json"));
    let other = Cluster::new(Shape::new(2, 3));
    fs::copy(other.home(1).join("identity.json"), &third).unwrap();
    day.restart_with(3, |same| same);
    assert!(found(&day.cluster, 1, "identity_differs").contains("Copy its identity.json"));
    fs::copy(first, third).unwrap();
    day.restart_with(3, |same| same);
    day.is_well();
}

#[test]
fn a_height_that_is_too_far_ahead_and_a_chain_that_was_handed_over_name_the_command_with_its_chain()
{
    let mut day = Day::begin();
    // Denials and signatures are compared by their seconds.
    let is_denied = |day: &mut Day| {
        let ending = day.asker.ask(&Ask::new(Kind::Precommit, 900_000, [7; 32]), TIMEOUT);
        assert!(matches!(ending, Ending::Refused(_)), "{ending:?}");
        get(&day.cluster, 1, "/").contains("too far ahead")
    };
    wait::until(TIMEOUT, || "height_jump".to_owned(), || is_denied(&mut day));
    let finding = found(&day.cluster, 2, "height_jump");
    day.run_on_all_stopped(&finding, "state raise --chain-id", 900_001);
    day.is_well_but(&["votes_missed"]);

    day.run_on_all_stopped("`cosigner state export`", "state export", day.height);
    let finding = found(&day.cluster, 1, "ceiling_reached");
    day.height += 1;
    for id in day.cluster.ids() {
        wait_proven(&day.cluster, id);
        day.run(id, &finding, "begin --chain-id", day.height);
    }
    day.is_well_but(&["votes_missed"]);
}

#[test]
fn a_validator_that_stops_asking_and_the_heights_that_it_has_left_out_are_named() {
    let mut day = Day::begin();
    (0..25).for_each(|_| day.signs());
    assert!(found(&day.cluster, 2, "votes_stopped").contains("check the node's log"));
    day.height += 3;
    day.signs();
    for id in day.cluster.ids() {
        let finding = found(&day.cluster, id, "votes_missed");
        assert!(finding.contains("3 of the last 30 votes were missed"), "{finding}");
        assert!(day.run(id, &finding, "explain", 0).contains("never asked"));
    }
    (0..100).for_each(|_| day.signs());
    day.is_well();
}

#[test]
fn a_member_that_joins_is_told_each_step_and_takes_over_the_settings() {
    let mut day = Day::prepared(Shape::new(2, 3).chain_setting("bech32_prefix", "osmo")).started();
    let (new, _) = admit(&mut day.cluster);
    let finding = found(&day.cluster, new, "no_key");
    assert!(!finding.contains("keygen"), "{finding}");
    without_reload(&day.cluster, new, || {
        for id in day.cluster.ids() {
            day.run(id, &finding, "reshare --add", 0);
        }
    });
    for (id, word) in [(new, "no_key"), (1, "member_unable")] {
        let says = || found(&day.cluster, id, word);
        wait::until(TIMEOUT, says, || says().to_lowercase().contains("run `cosigner reload`"));
    }
    reload(&day.cluster, new);
    day.is_well();
    assert!(said(&day.cluster, new, &["address"]).contains("osmovalcons"));
}

#[test]
fn a_vote_that_has_waited_for_an_outage_is_missed_and_the_outage_is_its_cause() {
    let mut day = Day::prepared(Shape::new(2, 3).give_up_after("never")).started();
    let holder = day.cluster.holder().unwrap();
    let others: Vec<usize> = day.cluster.ids().into_iter().filter(|id| *id != holder).collect();
    others.iter().for_each(|id| day.cluster.kill(*id));
    let (cluster, asker) = (&mut day.cluster, &mut day.asker);
    std::thread::scope(|scope| {
        scope.spawn(|| asker.ask(&Ask::new(Kind::Precommit, 2, [7; 32]), TIMEOUT));
        // It is logged after 10 s.
        let is_long = || cluster.log(holder).contains("nothing can be signed:");
        wait::until(TIMEOUT, || cluster.log(holder), is_long);
        others.iter().for_each(|id| cluster.start(*id));
    });
    day.height = 2;
    day.is_well_but(&["votes_missed"]);
    let finding = found(&day.cluster, others[0], "votes_missed");
    let explained = day.run(others[0], &finding, "explain 2", 0);
    assert!(
        explained.contains("cannot be reached") && !explained.contains("in time"),
        "{explained}"
    );
    let listed = said(&day.cluster, holder, &["explain", "--missed"]);
    assert!(listed.starts_with("2  ") && !listed.contains("not requested by any node"), "{listed}");
}

#[test]
fn a_watermark_that_was_raised_above_the_chain_and_a_ceiling_of_one_member_are_named() {
    let mut day = Day::begin();
    let on_stopped = |day: &mut Day, id, args: &[&str]| {
        day.cluster.terminate(id);
        told(day.cluster.home(id), args, "");
        day.cluster.start(id);
        day.cluster.wait_ready(id);
    };
    on_stopped(&mut day, 3, &["state", "ceiling", "--height", "90"]);
    assert!(found(&day.cluster, 1, "settings_differ").contains("90 there, none here"));
    on_stopped(&mut day, 3, &["state", "ceiling", "--clear"]);
    day.is_well();

    on_stopped(&mut day, 3, &["state", "raise", "--height", "50"]);
    day.signs();
    let finding = found(&day.cluster, 1, "watermark_ahead");
    assert!(
        finding.contains("cosigner 3 signs nothing up to its watermark at height 50"),
        "{finding}"
    );
    assert!(said(&day.cluster, 1, &["status"]).contains("no redundancy left"));
    assert!(
        said(&day.cluster, 1, &["drain"])
            .contains("signs nothing up to its watermark at height 50")
    );
    day.height = 50;
    day.is_well_but(&["votes_missed"]);
}
