//! A test fixture that creates SoftHSM2 tokens in a temporary directory and manipulates them.

use std::env;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::types::{Algorithm, PublicKey, Verifier};
use cosigner_engine::signing::{KeyFault, Signatures};
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::object::{Attribute, ObjectClass};
use cryptoki::session::UserType;
use ed25519_dalek::SigningKey;

use crate::backend::tests_support::{approval, raw};
use crate::backend::{Backends, Permit, Pin, Pkcs11Source, Source, Token, WholeKey};

pub(super) const LABEL: &str = "validators";
pub(super) const PIN: &str = "right-pin";
pub(super) const PIN_VARIABLE: &str = "COSIGNER_TEST_PIN";
const SO_PIN: &str = "so-pin-5678";
/// The DER bytes that precede the seed in an Ed25519 private key (RFC 8410).
const PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
const DIRECTORY_VARIABLE: &str = "COSIGNER_TEST_TOKENS";
/// The paths of the SoftHSM2 module on Debian and other systems.
const MODULES: [&str; 3] = [
    "/usr/lib/softhsm/libsofthsm2.so",
    "/usr/lib64/softhsm/libsofthsm2.so",
    "/usr/local/lib/softhsm/libsofthsm2.so",
];

/// A directory with SoftHSM2's tokens; the environment of this process points to it.
pub(super) struct TokenFixture {
    directory: PathBuf,
}

/// Reruns the test `name` in a subprocess with its own tokens, and calls `steps` there.
pub(super) fn run_in_subprocess(name: &str, steps: impl FnOnce(&TokenFixture)) {
    if let Some(directory) = env::var_os(DIRECTORY_VARIABLE) {
        steps(&TokenFixture { directory: directory.into() });
        return;
    }

    let directory = tempfile::tempdir().unwrap();
    let tokens = directory.path().join("tokens");
    fs::create_dir(&tokens).unwrap();
    let configuration = directory.path().join("softhsm2.conf");
    fs::write(&configuration, format!("directories.tokendir = {}\n", tokens.display())).unwrap();

    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", &format!("backend::pkcs11::tests::{name}"), "--ignored", "--nocapture"])
        .env("SOFTHSM2_CONF", &configuration)
        .env(DIRECTORY_VARIABLE, directory.path())
        .env(PIN_VARIABLE, PIN)
        .output()
        .unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && out.contains("1 passed"), "{out}\n{err}");
}

/// Signs a vote, its extension, and raw bytes.
pub(super) fn assert_signs(key: &mut dyn WholeKey) {
    sign(key).unwrap();
    let signed = key.sign(Permit::Raw(raw(100))).and_then(Signatures::single).unwrap();
    let verifier = Verifier::new(key.public_key()).unwrap();
    assert!(verifier.accepts(raw(100).as_bytes(), &signed));
}

/// Signs a vote and its extension, and verifies both signatures.
pub(super) fn sign(key: &mut dyn WholeKey) -> Result<Signatures, KeyFault> {
    let public_key = key.public_key().clone();
    let (approved, vote, extension) = approval(&public_key, 5, Some(b"ext"));
    let signatures = key.sign(Permit::Approved(approved))?;

    let verifier = Verifier::new(&public_key).unwrap();
    let returned = [signatures.vote.clone(), signatures.extension.clone()];
    for (bytes, signature) in [vote, extension.unwrap()].iter().zip(returned) {
        assert!(verifier.accepts(bytes, &signature.unwrap()));
    }
    Ok(signatures)
}

impl TokenFixture {
    pub(super) fn module(&self) -> PathBuf {
        let installed = MODULES.iter().map(PathBuf::from).find(|path| path.exists());
        installed.expect("libsofthsm2.so: install softhsm2 and opensc")
    }

    /// Builds a module that simulates the quirks of other tokens. A quirk is active from
    /// [`Self::turn_on`] until [`Self::turn_off`].
    pub(super) fn odd_module(&self) -> PathBuf {
        let [source, library] =
            ["odd_token.c", "odd_token.so"].map(|name| self.directory.join(name));
        fs::write(&source, include_str!("odd_token.c")).unwrap();
        let real = format!("-DREAL=\"{}\"", self.module().display());
        let [from, to] = [&source, &library].map(|path| path.to_str().unwrap());
        run("cc", &["-shared", "-fPIC", &real, "-o", to, from, "-ldl"]);
        library
    }

    pub(super) fn turn_on(&self, quirk: &str, parameters: &str) {
        fs::write(self.directory.join(quirk), parameters).unwrap();
    }

    pub(super) fn turn_off(&self, quirk: &str) {
        fs::remove_file(self.directory.join(quirk)).unwrap();
    }

    /// The key in the token [`LABEL`], with the right PIN.
    pub(super) fn source(&self, label: Option<&str>, id: Option<Vec<u8>>) -> Pkcs11Source {
        Pkcs11Source {
            algorithm: Algorithm::Ed25519,
            module: self.module(),
            token: Token::Label(LABEL.to_owned()),
            key_label: label.map(str::to_owned),
            key_id: id,
            pin: Pin::Inline(PIN.to_owned().into()),
        }
    }

    /// Returns the error from opening the key without an expected public key.
    pub(super) fn refusal(&self, source: &Pkcs11Source) -> String {
        let source = Source::Pkcs11(source.clone());
        Backends::default().open(&source, None).err().unwrap().to_string()
    }

    /// Creates a token and returns its slot.
    pub(super) fn token(&self, label: &str) -> u64 {
        let arguments = ["--init-token", "--free", "--label", label];
        let output = softhsm(&[&arguments[..], &["--pin", PIN, "--so-pin", SO_PIN]].concat());
        output.trim().rsplit(' ').next().unwrap().parse().unwrap()
    }

    pub(super) fn generate(&self, token: &str, label: &str, id: &str) {
        self.generate_type(token, label, id, "EC:edwards25519");
    }

    pub(super) fn generate_type(&self, token: &str, label: &str, id: &str, key_type: &str) {
        let arguments = ["--keypairgen", "--key-type", key_type, "--label", label, "--id", id];
        self.pkcs11_tool(token, PIN, &arguments);
    }

    /// Imports a new random key into a token, and returns its public key.
    pub(super) fn import(&self, token: &str, label: &str, id: &str) -> PublicKey {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).unwrap();
        let key = SigningKey::from_bytes(&seed);
        let path = self.directory.join("import.pem");
        let der = BASE64.encode([&PKCS8_PREFIX[..], &seed].concat());
        let pem = format!("-----BEGIN PRIVATE KEY-----\n{der}\n-----END PRIVATE KEY-----\n");
        fs::write(&path, pem).unwrap();

        let arguments = ["--import", path.to_str().unwrap(), "--token", token, "--label", label];
        softhsm(&[&arguments[..], &["--id", id, "--pin", PIN]].concat());
        PublicKey::ed25519(key.verifying_key().to_bytes())
    }

    pub(super) fn delete(&self, token: &str, label: &str) {
        for kind in ["privkey", "pubkey"] {
            self.pkcs11_tool(token, PIN, &["--delete-object", "--type", kind, "--label", label]);
        }
    }

    /// Clears `CKA_SIGN`. Call this before anything else in the process initialises the module.
    pub(super) fn forbid_signing(&self, token: &str, label: &str) {
        let context = Pkcs11::new(self.module()).unwrap();
        context.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)).unwrap();
        let mut slots = context.get_slots_with_token().unwrap().into_iter();
        let has_label = |slot| context.get_token_info(slot).unwrap().label() == token;

        let session =
            context.open_rw_session(slots.find(|slot| has_label(*slot)).unwrap()).unwrap();
        session.login(UserType::User, Some(&PIN.to_owned().into())).unwrap();

        let label = Attribute::Label(label.as_bytes().to_vec());
        let key = [Attribute::Class(ObjectClass::PRIVATE_KEY), label];
        let key = session.find_objects(&key).unwrap()[0];
        session.update_attributes(key, &[Attribute::Sign(false)]).unwrap();

        session.close().unwrap();
        context.finalize().unwrap();
    }

    pub(super) fn change_pin(&self, token: &str, old: &str, new: &str) {
        self.pkcs11_tool(token, old, &["--change-pin", "--new-pin", new]);
    }

    pub(super) fn pin_file(&self, content: &str) -> PathBuf {
        let path = self.directory.join("pin");
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        path
    }

    /// Simulates unplugging the tokens.
    pub(super) fn unplug(&self) {
        fs::rename(self.tokens(), self.unplugged_tokens()).unwrap();
        fs::create_dir(self.tokens()).unwrap();
    }

    pub(super) fn plug_in(&self) {
        // The module may have left a lock file in the directory.
        fs::remove_dir_all(self.tokens()).unwrap();
        fs::rename(self.unplugged_tokens(), self.tokens()).unwrap();
    }

    fn tokens(&self) -> PathBuf {
        self.directory.join("tokens")
    }

    fn unplugged_tokens(&self) -> PathBuf {
        self.directory.join("away")
    }

    fn pkcs11_tool(&self, token: &str, pin: &str, arguments: &[&str]) {
        let module = self.module();
        let module = module.to_str().unwrap();
        let login = ["--module", module, "--token-label", token, "--login", "--pin", pin];
        run("pkcs11-tool", &[&login[..], arguments].concat());
    }
}

fn softhsm(arguments: &[&str]) -> String {
    run("softhsm2-util", arguments)
}

fn run(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(Path::new(program)).args(arguments).output();
    let output =
        output.unwrap_or_else(|error| panic!("{program}: {error}: install softhsm2 and opensc"));
    let out = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{program} {arguments:?}: {out}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    out
}
