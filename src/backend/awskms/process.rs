//! Runs the `credential_process` of a profile. The SDK could do that too, but leaves the process
//! running after a timeout, so that each search would add another hanging one.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::SystemTime;

use aws_credential_types::Credentials;
use aws_sdk_kms::primitives::{DateTime, DateTimeFormat};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Map, Value};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};
use zeroize::Zeroizing;

/// Longest output that is read, in bytes.
const MAX_BYTES: u64 = 65_536;

/// A shell and all processes that it has started. They are killed when this is dropped.
struct Running(Child);

/// Runs a command in a shell, as AWS tools do, and reads credentials from its output.
/// Fails with a description that continues the name of the process. It never contains the output, which may be secret.
pub(super) async fn credentials(command: &str) -> Result<Credentials, String> {
    let (status, output) =
        run(command).await.map_err(|error| format!("could not be started with sh: {error}"))?;
    if !status.success() {
        return Err(format!(
            "failed ({status}). To see why, run it manually as the user that runs cosigner"
        ));
    }
    read(&output).map_err(|why| format!("did not print valid credentials: {why}"))
}

async fn run(command: &str) -> io::Result<(ExitStatus, Zeroizing<Vec<u8>>)> {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut running = Running(shell.process_group(0).spawn()?);
    let mut output = Zeroizing::new(Vec::new());
    if let Some(stdout) = running.0.stdout.take() {
        stdout.take(MAX_BYTES).read_to_end(&mut output).await?;
    }
    Ok((running.0.wait().await?, output))
}

impl Drop for Running {
    fn drop(&mut self) {
        // After the process was waited for there is no id, because another process may have it by
        // now.
        let number = self.0.id().and_then(|id| i32::try_from(id).ok());
        if let Some(group) = number.and_then(Pid::from_raw) {
            // An error means that no process is left.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Parses the output format that AWS documents. The case of the names is ignored, as in the SDK.
fn read(output: &[u8]) -> Result<Credentials, &'static str> {
    // Do not show the parser's error, which may quote a secret.
    let fields: Map<String, Value> =
        serde_json::from_slice(output).map_err(|_| "the output is not a JSON object")?;
    let field = |name: &str| {
        fields.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    };
    let text = |name| field(name).and_then(Value::as_str).filter(|text| !text.is_empty());
    if field("Version").and_then(Value::as_u64) != Some(1) {
        return Err("`Version` is not 1");
    }
    let key = text("AccessKeyId").ok_or("`AccessKeyId` is missing")?;
    let secret = text("SecretAccessKey").ok_or("`SecretAccessKey` is missing")?;
    let token = text("SessionToken").map(str::to_owned);
    let end = text("Expiration").map(time).transpose()?;
    Ok(Credentials::new(key, secret, token, end, "CredentialProcess"))
}

fn time(text: &str) -> Result<SystemTime, &'static str> {
    DateTime::from_str(text, DateTimeFormat::DateTimeWithOffset)
        .ok()
        .and_then(|time| SystemTime::try_from(time).ok())
        .ok_or("`Expiration` is not a timestamp such as 2026-01-31T12:00:00Z")
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn reads_the_form_that_aws_documents() {
        let all = br#"{"Version": 1, "AccessKeyId": "id", "SecretAccessKey": "secret",
            "SessionToken": "token", "Expiration": "2022-05-02T20:36:00+02:00", "AccountId": "1"}"#;
        let found = read(all).unwrap();
        assert_eq!((found.access_key_id(), found.secret_access_key()), ("id", "secret"));
        assert_eq!(found.session_token(), Some("token"));
        assert_eq!(found.expiry(), Some(UNIX_EPOCH + Duration::from_secs(1_651_516_560)));
        let least = br#"{"version":1,"accesskeyid":"id","SECRETACCESSKEY":"secret"}"#;
        let found = read(least).unwrap();
        assert_eq!((found.session_token(), found.expiry()), (None, None));
    }

    #[test]
    fn says_what_is_wrong_with_another_form_and_repeats_nothing_of_it() {
        for (output, word) in [
            ("hunter2", "JSON"),
            ("\"hunter2\"", "JSON"),
            ("", "JSON"),
            (r#"{"AccessKeyId":"hunter2","SecretAccessKey":"hunter2"}"#, "Version"),
            (r#"{"Version":2,"AccessKeyId":"hunter2","SecretAccessKey":"hunter2"}"#, "Version"),
            (r#"{"Version":1,"SecretAccessKey":"hunter2"}"#, "AccessKeyId"),
            (r#"{"Version":1,"AccessKeyId":"hunter2","SecretAccessKey":""}"#, "SecretAccessKey"),
            (
                r#"{"Version":1,"AccessKeyId":"a","SecretAccessKey":"b","Expiration":"hunter2"}"#,
                "Expiration",
            ),
        ] {
            let why = read(output.as_bytes()).unwrap_err();
            assert!(why.contains(word) && !why.contains("hunter2"), "{output}: {why}");
        }
    }
}
