//! Fuzzes the parser of the sign bytes in state files and watermark slots. It must accept only the
//! canonical encoding.

use cosigner::privval::{parse_sign_bytes, sign_bytes};

pub fn run(bytes: &[u8]) {
    if let Ok((chain, fields)) = parse_sign_bytes(bytes) {
        assert_eq!(sign_bytes(&chain, &fields), bytes);
    }
}
