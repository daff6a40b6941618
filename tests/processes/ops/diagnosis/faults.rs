//! The faults of the diagnosis tests: how each is injected, named and repaired.

use std::{fs, thread};

use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::Value;

use super::Site;
use support::cli::{run, run_ok};
use support::cluster::edit;
use support::disk;
use support::findings::{command_in, get};
use support::script::{at_once, changes_all};
use support::wait::{self, TIMEOUT};

/// Faults of a chain, of cosigner 2 and of cosigner 3, in an order in which any two can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Paused,
    HandedOver,
    NodeDown,
    StaleShare,
    ChainDropped,
    OtherSettings,
    DiskFull,
    Offline,
    Frozen,
    CutOff,
    /// Cosigner 2 reboots. It recovers by itself, unless cosigner 3 is missing.
    Rebooted,
}

const OTHER_SETTING: &str = "[[chain]]\nbech32_prefix = \"osmo\"";

impl Fault {
    pub const ALL: [Self; 11] = [
        Self::Paused,
        Self::HandedOver,
        Self::NodeDown,
        Self::StaleShare,
        Self::ChainDropped,
        Self::OtherSettings,
        Self::DiskFull,
        Self::Offline,
        Self::Frozen,
        Self::CutOff,
        Self::Rebooted,
    ];

    /// The cosigner that has the fault, or `None` for a fault of a chain.
    pub const fn cosigner(self) -> Option<u16> {
        match self {
            Self::Paused | Self::HandedOver | Self::NodeDown => None,
            Self::Offline | Self::Frozen | Self::CutOff => Some(3),
            _ => Some(2),
        }
    }

    const fn chain(self) -> Option<&'static str> {
        match self {
            Self::Paused => Some("zone-01"),
            Self::HandedOver => Some("zone-02"),
            Self::NodeDown => Some("zone-03"),
            Self::StaleShare => Some("zone-04"),
            Self::ChainDropped => Some("zone-05"),
            _ => None,
        }
    }

    /// Whether the fault only lasts because of another.
    pub fn is_symptom(self) -> bool {
        self == Self::Rebooted
    }

    /// Whether a finding from `/status` has this fault's code, cosigner and chain.
    pub fn is_named_by(self, finding: &Value) -> bool {
        let codes: &[&str] = match self {
            Self::Paused | Self::HandedOver => &["ceiling_reached"],
            Self::NodeDown => &["validator_away"],
            Self::StaleShare => &["former_share", "member_unable"],
            Self::ChainDropped => &["member_unable"],
            Self::OtherSettings => &["settings_differ"],
            Self::DiskFull => &["state_failed", "member_unable"],
            Self::Offline | Self::Frozen | Self::CutOff => &["member_away"],
            Self::Rebooted => &[],
        };
        // To cosigner 2, it is the others whose settings differ.
        let is_member = self == Self::OtherSettings
            || finding["member"].as_u64() == self.cosigner().map(u64::from);
        codes.contains(&finding["word"].as_str().unwrap())
            && is_member
            && self.chain().is_none_or(|chain| finding["chain_id"] == chain)
    }

    pub fn inject(self, site: &mut Site) {
        let chain = self.chain().unwrap_or_default();
        let cluster = &mut site.cluster;
        let (home, saved) = (cluster.home(2).to_owned(), cluster.directory().join("saved"));
        match self {
            Self::Paused => {
                // Exit code 3 means that a vote has overtaken the pause, which holds regardless.
                let reports =
                    at_once(cluster, &format!("chain pause --chain-id {chain} --wait 120"));
                assert!(reports.iter().all(|report| matches!(report.code, 0 | 3)), "{reports:#?}");
            }
            Self::HandedOver => {
                let out = cluster.directory().join("exported.json");
                let _ = fs::remove_file(&out);
                let export =
                    ["chain", "export", "--chain-id", chain, "--out", out.to_str().unwrap()];
                thread::scope(|scope| {
                    scope.spawn(|| run_ok(&home, &export, ""));
                    let approve = || run(cluster.home(1), &["approve", "--chain-id", chain], "y\n");
                    wait::until(TIMEOUT, || approve().1, || approve().0 == 0);
                });
                // It is a fault once the node's requests have gone unsigned for some time.
                let unsigned = format!("{{chain_id=\"{chain}\",outcome=\"not_voting\"}} 1");
                let metrics = || get(cluster, 1, "/metrics");
                wait::until(TIMEOUT, metrics, || metrics().contains(&unsigned));
            }
            Self::NodeDown => site.stop_node(chain),
            Self::StaleShare => {
                site.restart_second(|| disk::copy(&home, &saved));
                run_ok(site.cluster.home(1), &["reshare", "--chain-id", chain], "");
                site.restart_second(|| {
                    disk::copy(&saved.join("keys"), &home.join("keys"));
                    fs::copy(saved.join("cluster.toml"), home.join("cluster.toml")).unwrap();
                });
            }
            Self::ChainDropped => {
                fs::copy(home.join("cosigner.toml"), saved.with_extension("toml")).unwrap();
                edit(cluster, 2, |text| without_chain(&text, chain));
                site.restart_second(|| ());
            }
            Self::OtherSettings => {
                edit(cluster, 2, |text| text.replace("[[chain]]", OTHER_SETTING));
                site.restart_second(|| ());
            }
            Self::DiskFull => {
                let pid = Pid::from_raw(cluster.pid(2).try_into().unwrap());
                prlimit(pid, Resource::Fsize, Rlimit { current: Some(0), maximum: Some(0) })
                    .unwrap();
            }
            Self::Offline => cluster.kill(3),
            Self::Frozen => cluster.pause(3),
            Self::CutOff => site.network.cut_off(3),
            Self::Rebooted => {
                cluster.kill(2);
                cluster.reboot(2);
                cluster.start(2);
            }
        }
    }

    /// Does what the remedy says. Its commands are run as printed.
    pub fn follow(self, site: &mut Site, remedy: &str) {
        let chain = self.chain().unwrap_or_default();
        let says = |advice: &str| assert!(remedy.contains(advice), "{self:?}: {remedy}");
        match self {
            Self::Paused => {
                says("on each cosigner");
                changes_all(&site.cluster, &command_in(remedy, "resume").join(" "));
            }
            Self::HandedOver => {
                let line = command_in(remedy, "begin").join(" ");
                let height = site.next_height(chain) + 1;
                changes_all(&site.cluster, &line.replace(" H", &format!(" {height}")));
            }
            Self::NodeDown => {
                says("start it");
                site.start_node(chain);
            }
            Self::StaleShare => site.run(1, remedy, "reshare"),
            Self::ChainDropped => {
                says("copy the [[chain]] section");
                let saved = site.cluster.directory().join("saved.toml");
                edit(&site.cluster, 2, |_| fs::read_to_string(saved).unwrap());
                site.run(2, remedy, "reload");
            }
            Self::OtherSettings => {
                edit(&site.cluster, 2, |text| text.replace(OTHER_SETTING, "[[chain]]"));
                site.run(2, remedy, "reload");
            }
            Self::DiskFull => {
                says("restart the cosigner");
                site.cluster.restart(2);
            }
            Self::Offline => {
                says("start it");
                site.cluster.start(3);
            }
            Self::Frozen => site.cluster.resume(3),
            Self::CutOff => {
                says("check the network");
                site.network.heal(3);
            }
            Self::Rebooted => return,
        }
        site.wait_linked();
    }
}

fn without_chain(settings: &str, chain: &str) -> String {
    let mut all: toml::Table = settings.parse().unwrap();
    for (table, field) in [("chain", "id"), ("validator", "chain_id")] {
        all[table].as_array_mut().unwrap().retain(|entry| entry[field].as_str() != Some(chain));
    }
    all.to_string()
}

impl Site {
    /// The height after the last one that the chain's node has finished.
    fn next_height(&mut self, chain: &str) -> i64 {
        let node = self.node(chain).as_ref().unwrap();
        node.pass_heights(1);
        node.votes().last().unwrap().height + 1
    }

    /// Runs the command in `remedy` that starts with `words` on cosigner `id`, and confirms its
    /// prompt.
    fn run(&self, id: usize, remedy: &str, words: &str) {
        let command = command_in(remedy, words);
        println!("  cosigner {}", command.join(" "));
        run_ok(
            self.cluster.home(id),
            &command.iter().map(String::as_str).collect::<Vec<_>>(),
            "y\n",
        );
    }

    /// Stops cosigner 2, runs `while_stopped`, and starts the cosigner again.
    fn restart_second(&mut self, while_stopped: impl FnOnce()) {
        self.cluster.terminate(2);
        while_stopped();
        self.cluster.start(2);
        self.wait_linked();
    }

    /// Waits until all cosigners have finished state recovery, and know a leader.
    fn wait_linked(&self) {
        let is_linked = |status: Value| {
            let mut members = status["members"].as_array().unwrap().iter();
            // Raft stops on a full disk, until the cosigner restarts.
            members.all(|member| member["proven"] == true)
                && !(status["leader_id"].is_null() && status["raft_failed"].is_null())
        };
        for id in self.cluster.ids() {
            let holds = || self.cluster.try_status(id).is_some_and(is_linked);
            wait::until(TIMEOUT, || get(&self.cluster, id, "/"), holds);
        }
    }
}
