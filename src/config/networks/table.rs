//! The table of known networks. A test checks that `docs/networks.md` lists each entry.

use super::{Network, RequiredSetting, Setting};
use crate::privval::{RawBytes, VoteEncoding};
use crate::types::Algorithm;

/// Every known network.
pub const NETWORKS: &[Network] = &[
    // Networks that need settings.
    Network {
        algorithm: Some(Algorithm::Bls12381),
        required: &[
            RequiredSetting {
                setting: Setting::VoteEncoding(VoteEncoding::NoTimestamp),
                reason: "Berachain signs votes without their timestamp",
            },
            RequiredSetting {
                setting: Setting::RawBytes(RawBytes::SignBytes),
                reason: "a release of beacon-kit that signs blocks remotely will need raw bytes",
            },
        ],
        limits: &["beacon-kit signs each block that it proposes with the node's key file, so the \
                   key must stay on the node"],
        node_needs_key_file: true,
        ..plain("Berachain", &["mainnet-beacon-80094", "testnet-beacon-80069"], None)
    },
    Network {
        required: &[RequiredSetting {
            setting: Setting::RawBytes(RawBytes::Celestia),
            reason: "Celestia drops a proposal whose compact block is not signed",
        }],
        limits: &["a key in AWS KMS signs at most 4096 bytes, which is too little to propose a \
                   large block; other backends are not affected"],
        ..plain("Celestia", &["celestia", "mocha-*", "arabica-*", "corto-*"], Some("celestia"))
    },
    // Networks with limits.
    Network {
        limits: &["registering a validator needs a proof of possession from the consensus key \
                   file, so register before you move the key; a key made by `cosigner keygen` \
                   cannot be registered"],
        ..plain("Babylon", &["bbn-1", "bbn-test-6"], Some("bbn"))
    },
    Network {
        limits: &["the node may need a restart after about 220 s without a signature; \
                   give_up_after = \"3s\" avoids that while one cosigner is running"],
        ..plain("Initia", &["interwoven-1", "initiation-2"], Some("init"))
    },
    Network {
        limits: &["a node that runs Autobahn consensus cannot use a remote signer"],
        ..plain("Sei", &["pacific-1", "atlantic-2"], Some("sei"))
    },
    // Its testnet is left out, because many private networks are also called `devnet-1`.
    Network {
        algorithm: Some(Algorithm::Secp256k1),
        limits: &["the node pays the fees of its blocks to the key in its key file, so the key \
                   must stay on the node; with a stand-in key file you lose those fees"],
        node_needs_key_file: true,
        ..plain("Story", &["story-1"], Some("story"))
    },
    Network {
        limits: &["its tooling clears priv_validator_laddr in config.toml, so give the node that \
                   address as a flag"],
        ..plain("THORChain", &["thorchain-1", "thorchain-stagenet-2"], Some("thor"))
    },
    // Networks that cannot be served.
    Network {
        limits: &["it uses BN254 consensus keys, which cosigner does not support; no key that \
                   cosigner accepts can sign for this network"],
        ..plain("Union", &["union-1", "union-testnet-*"], Some("union"))
    },
    Network {
        refusal: Some(
            "its node needs a signed reveal for each proposal, a request that cosigner does not \
             implement",
        ),
        ..plain("BNB Greenfield", &["greenfield_1017-*", "greenfield_5600-*"], None)
    },
    Network {
        refusal: Some(
            "its node cannot read the public key that cosigner sends, and its application signs \
             with the key file, so the key could not leave the node",
        ),
        ..plain("Polygon Heimdall", &["heimdallv2-*"], None)
    },
    // Networks that need nothing special.
    plain("Akash", &["akashnet-2", "sandbox-2"], Some("akash")),
    plain("Axelar", &["axelar-dojo-1", "axelar-testnet-lisbon-3"], Some("axelar")),
    plain("Cosmos Hub", &["cosmoshub-4", "provider"], Some("cosmos")),
    plain("Cronos", &["cronosmainnet_25-1"], Some("crc")),
    plain("Cronos testnet", &["cronostestnet_338-3"], Some("tcrc")),
    plain("dYdX", &["dydx-mainnet-1", "dydx-testnet-4"], Some("dydx")),
    plain("Injective", &["injective-1", "injective-888"], Some("inj")),
    plain("Kava", &["kava_2222-10", "kava_2221-17000"], Some("kava")),
    plain("Mantra", &["mantra-1", "mantra-dukong-1"], Some("mantra")),
    plain("Namada", &["namada.5f5de2dd1b88cba30586420", "housefire-alpaca.cc0d3e0c033be"], None),
    plain("Neutron", &["neutron-1", "pion-1"], Some("neutron")),
    plain("Noble", &["noble-1", "grand-1"], Some("noble")),
    plain("Osmosis", &["osmosis-1", "osmo-test-5"], Some("osmo")),
    plain("Penumbra", &["penumbra-1", "penumbra-testnet-phobos-3"], None),
    plain("Secret", &["secret-4", "pulsar-3"], Some("secret")),
    plain("Terra", &["phoenix-1", "pisco-1"], Some("terra")),
    plain("Terra Classic", &["columbus-5", "rebel-2"], Some("terra")),
    plain("ZetaChain", &["zetachain_7000-1", "athens_7001-1"], Some("zeta")),
];

/// A network without required settings or known limits.
const fn plain(
    name: &'static str,
    chain_ids: &'static [&'static str],
    bech32_prefix: Option<&'static str>,
) -> Network {
    Network {
        name,
        chain_ids,
        bech32_prefix,
        algorithm: None,
        required: &[],
        limits: &[],
        node_needs_key_file: false,
        refusal: None,
    }
}
