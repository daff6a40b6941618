use super::rolling::{Rotation, lagging, newest_vote, parse_votes, split_chains};
use super::*;
use crate::cutover::node::NodeSettings;
use crate::cutover::request::Node;

fn machine(id: &str, ip: &str) -> Machine {
    Machine::parse(&Fields(format!("id {id}\nipv4 {ip}\nipv4 172.17.0.1\n")))
}

fn member(machine: Machine) -> Member {
    Member {
        signer: Signer { host: "h".into(), unit: "horcrux".into(), file: String::new() },
        unit: Unit { name: "horcrux".into(), properties: Fields::default() },
        machine,
        settings: Fields::default(),
        shards: Fields::default(),
        addresses: Fields("sentry-1 10.0.0.1\nsentry-2 10.0.0.2\nlocalhost 127.0.0.1\n".into()),
    }
}

fn node(laddr: &str) -> NodeFacts {
    NodeFacts {
        node: Node { host: "root@203.0.113.1".into(), directory: ".gaia".into() },
        settings: NodeSettings::parse(&format!("priv_validator_laddr = '{laddr}'")).unwrap(),
        machine: machine("node", "10.0.0.1"),
        names: vec!["203.0.113.1".into()],
    }
}

#[test]
fn only_the_entries_of_the_named_node_are_removed() {
    let (remote, local) =
        (member(machine("other", "10.0.0.11")), member(machine("node", "10.0.0.1")));

    for (member, entry, laddr, leads_there) in [
        (&remote, "tcp://10.0.0.1:1234", "tcp://0.0.0.0:1234", true),
        (&remote, "tcp://sentry-1:1234", "tcp://10.0.0.1:1234", true),
        (&remote, "tcp://203.0.113.1:1234", "tcp://0.0.0.0:1234", true),
        (&local, "tcp://localhost:1234", "tcp://127.0.0.1:1234", true),
        (&local, "unix:///run/node.sock", "unix:///run/node.sock", true),
        // Another chain's node: on another port, machine or interface.
        (&remote, "tcp://10.0.0.1:12345", "tcp://0.0.0.0:1234", false),
        (&remote, "tcp://10.0.0.10:1234", "tcp://0.0.0.0:1234", false),
        (&remote, "tcp://sentry-2:1234", "tcp://0.0.0.0:1234", false),
        (&remote, "tcp://10.0.0.1:1234", "tcp://127.0.0.1:1234", false),
        // These mean Horcrux's own machine.
        (&remote, "tcp://127.0.0.1:1234", "tcp://0.0.0.0:1234", false),
        (&remote, "tcp://172.17.0.1:1234", "tcp://0.0.0.0:1234", false),
        (&remote, "unix:///run/node.sock", "unix:///run/node.sock", false),
    ] {
        assert_eq!(member.leads_to(entry, &node(laddr)), leads_there, "{entry} to {laddr}");
    }
}

#[test]
fn key_directory_follows_the_setting() {
    let keys =
        |setting: &str| key_directory(&Fields(format!("home /h\ndirectory /cwd\n{setting}")));
    let found = ["", ".keyDir null", ".keyDir /keys", ".keyDir keys"].map(keys);
    assert_eq!(found, ["/h", "/h", "/keys", "/cwd/keys"]);
}

#[test]
fn no_leader_restarts_and_every_restart_gets_a_leader_with_an_empty_cache() {
    let ids = ["1", "2", "3", "4", "5"];
    for (size, first) in (3..=5).flat_map(|size| (0..size).map(move |first| (size, first))) {
        let mut rotation = Rotation { remaining: ids[..size].to_vec(), ..Rotation::default() };
        let mut leader = ids[first];
        let mut with_cache = vec![leader];

        while let Some(restarted) = rotation.next(Some(leader)) {
            assert_ne!(restarted, leader);
            with_cache.retain(|id| *id != restarted);
            leader = rotation.successor(restarted).unwrap();
            assert!(leader != restarted && !with_cache.contains(&leader));
            with_cache.push(leader);
        }
        assert_eq!(rotation.done.len(), size);
    }
}

#[test]
fn every_machine_must_record_a_new_precommit_of_every_voting_chain() {
    let read = |texts: [&str; 2]| texts.map(parse_votes);
    let before = read(["9 3 1 a\n5 3 900 idle\nmoved b", "7 3 90 a\n5 3 900 idle\n4 3 0 b"]);
    assert_eq!(split_chains(&before), (["a".to_owned()].into(), ["idle".to_owned()].into()));
    assert_eq!(newest_vote(&before, "a").unwrap().height, 9);

    for (texts, machine) in [
        (["10 3 0 a", "9 3 0 a"], Some(1)),
        (["10 2 0 a", "10 3 0 a"], Some(0)),
        (["10 3 0 a", ""], Some(1)),
        (["10 3 0 a", "11 2 0 a"], None),
        (["9 3 0 a", "moved a"], None),
    ] {
        assert_eq!(lagging(&read(texts), "a", 9), machine, "{texts:?}");
    }
}
