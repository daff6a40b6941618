//! Fuzzes the state files of other signers. An imported watermark must survive a round trip through
//! CometBFT's format.

use cosigner::privval::sign_bytes;
use cosigner::types::ChainId;
use cosigner::watermark::{Dialect, highest, read_state, to_cometbft_state};

/// Lists the dialects. The `match` does not compile if one is missing.
macro_rules! all_dialects {
    ($($name:ident),+) => {{
        let _ = |dialect| match dialect {
            $(Dialect::$name => ()),+
        };
        [$(Dialect::$name),+]
    }};
}

pub fn run(json: &str) {
    let chain = ChainId::new("test-chain-1").unwrap();
    for dialect in all_dialects![CometBft, Horcrux, Tmkms, CometKms, Kms, Gno] {
        for name in ["test-chain-1_priv_validator_state.json", "c_share_sign_state.json"] {
            let Ok(mark) = read_state(dialect, name, json, &chain, &|_, _| true) else { continue };
            let Some(mark) = highest([mark]) else { continue };

            let bytes = mark.fields().map(|fields| sign_bytes(&chain, fields));
            let signed = bytes.as_ref().map(|bytes| (bytes.as_slice(), [7; 64]));
            let signed = signed.as_ref().map(|(bytes, signature)| (*bytes, signature.as_slice()));
            let exported = to_cometbft_state(Some(mark.hrs()), signed);
            let again =
                read_state(Dialect::CometBft, name, &exported, &chain, &|_, _| true).unwrap();

            // Height 0 is read back as the state of a signer that has never signed.
            let expected = (mark.hrs().height.get() > 0).then_some(mark);
            assert_eq!(again, expected, "{exported}");
        }
    }
}
