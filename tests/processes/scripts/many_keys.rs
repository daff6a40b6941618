//! Adds many chains to a cluster with one `split-key --keys`, and one `share import` on each
//! cosigner.

use std::fs;

use cosigner::frost::deal::deal;
use cosigner::types::Threshold;
use getrandom::SysRng;
use support::cluster::{Cluster, ClusterSpec};
use support::key;
use support::mock_node::MockNode;
use support::script::{
    Report, assert_idempotent, assert_idempotent_on_all, changes_all, changes_none, script,
    write_private,
};
use support::states::horcrux_shard;
use support::votes::{signs, started, while_voting};

/// The offline machine on which the operator splits the keys.
struct Desk<'c> {
    cluster: &'c Cluster,
    passphrase: String,
}

impl<'c> Desk<'c> {
    fn new(cluster: &'c Cluster) -> Self {
        let file = write_private(cluster.directory(), "passphrase", "eight or more letters");
        Self { cluster, passphrase: format!("--passphrase-file {file}") }
    }

    /// Creates a key and a node for a chain. Returns the node, and the table for the list of keys.
    fn key(&self, chain: &str) -> (MockNode, String) {
        let file = self.cluster.directory().join(format!("{chain}.json"));
        key::write_throwaway(&file);
        let mut node = MockNode::listen_for(chain);
        node.verify_with(key::public_of(&file));
        let table = format!(
            "[[chain]]\nid = \"{chain}\"\nkey_file = \"{chain}.json\"\nvalidators = [\"{}\"]\n",
            node.address()
        );
        (node, table)
    }

    fn split_line(&self, name: &str, tables: &str) -> String {
        let directory = self.cluster.directory();
        let keys = write_private(directory, &format!("{name}.toml"), tables);
        let members = self.cluster.home(1).join("cluster.toml");
        format!(
            "split-key --keys {keys} --threshold 2 --members {} --out {} {}",
            members.display(),
            directory.join(name).display(),
            self.passphrase
        )
    }

    fn split(&self, name: &str, tables: &str) -> Report {
        script(self.cluster.home(1), &self.split_line(name, tables))
    }

    fn import_line(&self, name: &str) -> String {
        let file = self.cluster.directory().join(name).join("cosigner-{}.share");
        format!("share import {} {}", file.display(), self.passphrase)
    }
}

fn restarts(cluster: &Cluster) -> Vec<usize> {
    // Each process logs its start.
    let count = |id| cluster.log(id).matches("\"started\"").count() - 1;
    cluster.ids().into_iter().map(count).collect()
}

#[test]
#[ignore = "creates twenty keys; step: heavy"]
fn twenty_keys_take_one_split_one_import_and_one_restart() {
    let (cluster, mut first) = started(ClusterSpec::new(2, 3));
    let desk = Desk::new(&cluster);
    let (mut nodes, tables): (Vec<_>, String) =
        (1..=20).map(|number| desk.key(&format!("c-{number}"))).unzip();
    assert_eq!(desk.split("all", &tables).code, 0);

    while_voting(&mut first, || {
        assert_idempotent_on_all(&cluster, &desk.import_line("all"));
        assert_eq!(restarts(&cluster), [1; 3]);
        changes_all(&cluster, "begin --chain-id c-17 --state-height 70");
        signs(&mut nodes[16], 71);
        changes_none(&cluster, &desk.import_line("all"));
    });
    let status = cluster.status(2);
    let chains = status["chains"].as_array().unwrap().iter();
    assert_eq!(chains.filter(|chain| chain["key_state"] == "staged").count(), 19);
}

#[test]
fn files_from_one_visit_are_imported_one_after_the_other() {
    let (cluster, _first) = started(ClusterSpec::new(2, 3));
    let desk = Desk::new(&cluster);
    let mut keys = ["a-1", "b-1"].map(|chain| (chain, desk.key(chain)));
    for (chain, (_, table)) in &keys {
        assert_eq!(desk.split(chain, &format!("{table}never_signed = true\n")).code, 0);
    }

    for (chain, (node, _)) in &mut keys {
        changes_all(&cluster, &desk.import_line(chain));
        signs(node, 1);
    }
}

#[test]
fn stopped_cosigner_imports_several_keys_from_one_file() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    let first = MockNode::listen();
    cluster.add_validator_at(&cluster.ids(), &first.address());
    let desk = Desk::new(&cluster);
    let [(_, staged), (mut node, new)] = ["a-1", "b-1"].map(|chain| desk.key(chain));
    assert_idempotent(
        cluster.home(1),
        &desk.split_line("both", &format!("{staged}{new}never_signed = true\n")),
        "",
    );

    for id in cluster.ids() {
        assert_idempotent(
            cluster.home(id),
            &desk.import_line("both").replace("{}", &id.to_string()),
            "",
        );
    }
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    signs(&mut node, 1);
    assert_eq!(cluster.status(1)["chains"][0]["key_state"], "staged");
}

#[test]
fn invalid_list_of_keys_writes_nothing() {
    let cluster = Cluster::new(ClusterSpec::new(2, 3));
    let desk = Desk::new(&cluster);
    let (_, table) = desk.key("a-1");
    let too_many = table.repeat(101);

    for (name, tables, code, problem) in [
        ("empty", "", 2, "found 0"),
        ("many", &too_many, 2, "found 101"),
        ("twice", &table.repeat(2), 2, "listed twice"),
        ("missing", &table.replace("a-1.json", "none.json"), 2, "none.json"),
        ("misspelled", &table.replace("validators", "validator"), 2, "line 4"),
    ] {
        let report = desk.split(name, tables);
        assert!(report.code == code && report.message.contains(problem), "{report:#?}");
        assert!(!cluster.directory().join(name).exists());
    }
}

#[test]
fn directory_of_horcrux_shards_is_imported_with_one_restart() {
    let (cluster, _first) = started(ClusterSpec::new(2, 3));
    for (seed, chain) in [(1, "a-1"), (2, "b-1"), (1, "c-1")] {
        let dealt = deal(&[seed; 32], Threshold::new(2, 3).unwrap(), &mut SysRng).unwrap();
        for id in 1..=3 {
            let directory = cluster.directory().join(format!("horcrux-{id}"));
            fs::create_dir_all(&directory).unwrap();
            write_private(&directory, &format!("{chain}_shard.json"), &horcrux_shard(&dealt, id));
        }
    }

    let directory = cluster.directory().join("horcrux-{}");
    let import = format!("share import --from horcrux {} --threshold 2", directory.display());
    let one_height =
        script(cluster.home(1), &format!("{import} --state-height 5").replace("{}", "1"));
    assert_eq!(one_height.code, 2, "{one_height:#?}");

    assert_idempotent_on_all(&cluster, &format!("{import} --state-later"));
    assert_eq!(restarts(&cluster), [1; 3]);
    assert_eq!(cluster.status(3)["chains"].as_array().unwrap().len(), 4);
    let settings = fs::read_to_string(cluster.home(3).join("cosigner.toml")).unwrap();
    assert!(settings.contains("\nfirst_id = \"c-1\""), "a-1 has the same key: {settings}");
}
