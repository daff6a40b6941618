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

/// Output beyond this limit is not read.
const MAX_OUTPUT_BYTES: u64 = 65_536;

/// A shell and the processes that it has started. Dropping this kills them all, unless the shell
/// has already been waited for.
struct ProcessGroup(Child);

/// Runs a command in a shell, as the AWS tools do, and parses credentials from its output.
///
/// The error completes a sentence that begins with the name of the process. It never includes the
/// output, which may be secret.
pub(super) async fn credentials(command: &str) -> Result<Credentials, String> {
    let (status, output) =
        run(command).await.map_err(|error| format!("could not be started with sh: {error}"))?;
    if !status.success() {
        return Err(format!(
            "failed ({status}). To see why, run it manually as the user that runs cosigner"
        ));
    }

    parse_output(&output).map_err(|reason| format!("did not print valid credentials: {reason}"))
}

async fn run(command: &str) -> io::Result<(ExitStatus, Zeroizing<Vec<u8>>)> {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut group = ProcessGroup(shell.process_group(0).spawn()?);

    let mut output = Zeroizing::new(Vec::new());
    if let Some(stdout) = group.0.stdout.take() {
        stdout.take(MAX_OUTPUT_BYTES).read_to_end(&mut output).await?;
    }
    Ok((group.0.wait().await?, output))
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // `id` returns `None` once the shell has been waited for, because its PID may have been
        // reused.
        let pid = self.0.id().and_then(|id| i32::try_from(id).ok());
        if let Some(group) = pid.and_then(Pid::from_raw) {
            // An error means that no process is left.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Parses the output format that AWS documents. The case of the names is ignored, as in the SDK.
fn parse_output(output: &[u8]) -> Result<Credentials, &'static str> {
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
    let expiry = text("Expiration").map(parse_expiration).transpose()?;
    Ok(Credentials::new(key, secret, token, expiry, "CredentialProcess"))
}

fn parse_expiration(text: &str) -> Result<SystemTime, &'static str> {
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
    fn parses_the_documented_credential_process_output() {
        let all = br#"{"Version": 1, "AccessKeyId": "id", "SecretAccessKey": "secret",
            "SessionToken": "token", "Expiration": "2022-05-02T20:36:00+02:00", "AccountId": "1"}"#;
        let found = parse_output(all).unwrap();
        assert_eq!((found.access_key_id(), found.secret_access_key()), ("id", "secret"));
        assert_eq!(found.session_token(), Some("token"));
        assert_eq!(found.expiry(), Some(UNIX_EPOCH + Duration::from_secs(1_651_516_560)));

        let minimal = br#"{"version":1,"accesskeyid":"id","SECRETACCESSKEY":"secret"}"#;
        let found = parse_output(minimal).unwrap();
        assert_eq!((found.session_token(), found.expiry()), (None, None));
    }

    #[test]
    fn invalid_credential_process_output_is_reported_without_secrets() {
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
            let reason = parse_output(output.as_bytes()).unwrap_err();
            assert!(reason.contains(word) && !reason.contains("hunter2"), "{output}: {reason}");
        }
    }
}
