//! Tests of the known networks and the settings that they require.

use std::path::Path;

use super::*;
use crate::config::{NewChain, Settings, with_required_settings};

fn chain(id: &str) -> ChainId {
    ChainId::new(id).unwrap()
}

fn warnings(tables: &str) -> Vec<String> {
    let text = format!("[node]\nid = 1\nlisten = \"127.0.0.1:2222\"\n{tables}");
    let settings = Settings::parse(&text, Path::new("f"), Path::new("/h")).unwrap();
    network_warnings(&settings.chains[0]).iter().map(ToString::to_string).collect()
}

fn bare_table(id: &str) -> String {
    format!("\n[[chain]]\nid = \"{id}\"\nkey = {{ backend = \"threshold\" }}\n")
}

#[test]
fn a_star_matches_a_revision_number_and_nothing_else() {
    for id in ["celestia", "mocha-4", "mocha-15", "corto-1"] {
        assert_eq!(Network::find(&chain(id)).unwrap().name, "Celestia");
    }
    for id in ["mocha-", "mocha-test", "celestia-1", "my-mocha-4", "devnet-1"] {
        assert!(Network::find(&chain(id)).is_none(), "{id}");
    }
}

#[test]
fn new_chain_of_every_supported_network_has_the_required_settings() {
    for network in NETWORKS {
        for pattern in network.chain_ids {
            let id = chain(&pattern.replace('*', "7"));
            assert_eq!(Network::find(&id).unwrap().name, network.name);
            assert_eq!(default_prefix(&id).as_str(), network.bech32_prefix.unwrap_or("cosmos"));

            let new = NewChain::split(&id);
            let warnings = warnings(&new.render());
            assert_eq!(warnings.len(), usize::from(network.refusal.is_some()), "{warnings:?}");
        }
    }
}

#[test]
fn each_missing_setting_is_named() {
    let berachain = warnings(&bare_table("mainnet-beacon-80094"));
    assert_eq!(berachain.len(), 2);
    assert!(berachain[0].contains("set vote_encoding = \"no_timestamp\""), "{berachain:?}");
    assert!(berachain[1].contains("set raw_bytes = \"sign_bytes\""), "{berachain:?}");

    assert!(warnings(&bare_table("osmosis-1"))[0].contains("set bech32_prefix = \"osmo\""));
    assert!(warnings(&(bare_table("osmosis-1") + "bech32_prefix = \"mine\"\n")).is_empty());
    assert!(warnings(&bare_table("unknown-1")).is_empty());
}

#[test]
fn settings_from_an_older_share_file_gain_missing_network_settings() {
    let id = "mainnet-beacon-80094";
    let completed = with_required_settings(&bare_table(id), &chain(id)).unwrap();
    assert!(warnings(&completed).is_empty(), "{completed}");
    assert_eq!(with_required_settings(&completed, &chain(id)).unwrap(), completed);

    let explicit = bare_table(id) + "raw_bytes = \"off\"\n";
    let remaining = warnings(&with_required_settings(&explicit, &chain(id)).unwrap());
    assert!(remaining.len() == 1 && remaining[0].contains("raw_bytes"), "{remaining:?}");
}
