//! The key backends, and the fields that each takes.

use cosigner_core::types::Algorithm;

use crate::config::descriptor::Descriptor;
use crate::config::text::quoted;

/// A field of `key`. `config show` renders the key as a whole, so a field has no value of its own.
type Field = Descriptor<()>;

pub(super) const DEFAULT_ALGORITHM: Algorithm = Algorithm::Ed25519;
pub(super) const DEFAULT_MOUNT: &str = "transit";

pub(in crate::config) const BACKENDS: [(&str, &[Field]); 5] =
    [("file", FILE), ("pkcs11", PKCS11), ("awskms", AWS_KMS), ("vault", VAULT), ("threshold", &[])];

const FILE: &[Field] = &[
    Field {
        values: "path, permissions 0600",
        if_unset: "required",
        ..Field::new("path", "A `priv_validator_key.json`, or the bare key as text.")
    },
    Field {
        values: r#"`"ed25519"`, `"secp256k1"`, `"secp256k1eth"`, `"ml_dsa_65"`, `"bls12_381"`"#,
        ..ALGORITHM
    },
];

const PKCS11: &[Field] = &[
    Field {
        values: "path",
        if_unset: "required",
        ..Field::new("module", "The token's shared library.")
    },
    Field {
        values: "text",
        if_unset: "required: this or `slot`",
        ..Field::new("token_label", "The token's label.")
    },
    Field {
        values: "integer from 0",
        if_unset: "required: this or `token_label`",
        ..Field::new("slot", "The token's slot.")
    },
    Field {
        values: "text",
        if_unset: "required: this, `key_id` or both",
        ..Field::new("key_label", "The key's `CKA_LABEL`.")
    },
    Field {
        values: r#"hexadecimal, such as `"01"`"#,
        if_unset: "required: this, `key_label` or both",
        ..Field::new("key_id", "The key's `CKA_ID`.")
    },
    Field {
        values: "text",
        if_unset: "required: this, `pin_env` or `pin_file`",
        ..Field::new("pin", "The PIN itself. `config show` hides it.")
    },
    Field {
        values: "name",
        if_unset: "required: this, `pin_file` or `pin`",
        ..Field::new(
            "pin_env",
            "The environment variable that holds the user [PIN](../pkcs11.md#pins).",
        )
    },
    Field {
        values: "path, permissions 0600",
        if_unset: "required: this, `pin_env` or `pin`",
        ..Field::new("pin_file", "The file that holds the PIN. A trailing newline is ignored.")
    },
    ALGORITHM,
];

const AWS_KMS: &[Field] = &[
    Field {
        values: "key ID, ARN or `alias/NAME`",
        if_unset: "required",
        ..Field::new("key_id", "The KMS key.")
    },
    Field {
        values: r#"such as `"us-east-1"`"#,
        ..Field::new("region", "Overrides the AWS CLI's default region.")
    },
    Field {
        values: "text",
        ..Field::new(
            "profile",
            "Takes [credentials](../awskms.md#credentials) from this profile only.",
        )
    },
    Field {
        values: "`https://` URL",
        ..Field::new("endpoint", "A custom endpoint, such as a VPC endpoint.")
    },
    ALGORITHM,
];

const VAULT: &[Field] = &[
    Field {
        values: "`https://` URL, or `http://` on loopback",
        if_unset: "required",
        ..Field::new("url", "Vault's address, as in `VAULT_ADDR`.")
    },
    Field {
        values: r#"such as `"validators/transit"`"#,
        default: Some(|| quoted(DEFAULT_MOUNT)),
        ..Field::new("mount", "The path of the Transit engine.")
    },
    Field {
        values: "name",
        if_unset: "required",
        ..Field::new("key_name", "The Transit key, which must be Ed25519.")
    },
    Field {
        values: "path, permissions 0600",
        if_unset: "required",
        ..Field::new("token_file", "The file that holds the token. It is read for every request.")
    },
    Field {
        values: "path",
        ..Field::new("ca_file", "The CA certificates (PEM) to trust instead of the system's.")
    },
];

const ALGORITHM: Field = Field {
    values: r#"`"ed25519"`, `"secp256k1"`, `"secp256k1eth"`"#,
    default: Some(|| quoted(DEFAULT_ALGORITHM)),
    ..Field::new("algorithm", "The key's algorithm.")
};
