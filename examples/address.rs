//! `types`: prints the consensus address of a validator's public key.
//!
//!     cargo run --example address -- cosmos 11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=

use std::error::Error;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::types::PublicKey;

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let prefix = arguments.next().unwrap_or_else(|| "cosmos".to_owned());
    let key = arguments.next();
    let key =
        BASE64.decode(key.as_deref().unwrap_or("11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo="))?;
    let key = PublicKey::ed25519(key.as_slice().try_into()?);

    println!("{}", key.valcons(&prefix));
    Ok(())
}
