//! Fuzzes the messages between cosigners. An accepted message must survive a round trip.

pub fn run(bytes: &[u8]) {
    cosigner_net::peer::fuzz_wire(bytes);
}
