//! Tests for credential searches in profiles, and at a mock metadata service on loopback.

use std::env;
use std::fs;
use std::io::{BufRead, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use aws_sdk_kms::primitives::{DateTime, DateTimeFormat};
use tokio::runtime::Runtime;

use super::*;
use crate::backend::awskms::search::default_chain;

/// The environment variable that marks the subprocess of a test.
const SUBPROCESS_VARIABLE: &str = "COSIGNER_TEST_INSIDE";

/// Reruns a test in a subprocess with this `~/.aws/config`, this environment and no other AWS
/// settings. `HOME` in `config` is replaced with the temporary home directory. Returns that
/// directory in the subprocess, and `None` in the parent.
fn run_in_subprocess(test: &str, config: &str, environment: &[(&str, &str)]) -> Option<PathBuf> {
    if env::var_os(SUBPROCESS_VARIABLE).is_some() {
        return env::var_os("HOME").map(PathBuf::from);
    }

    let home = tempfile::tempdir().unwrap();
    fs::create_dir(home.path().join(".aws")).unwrap();
    let config = config.replace("HOME", home.path().to_str().unwrap());
    fs::write(home.path().join(".aws/config"), config).unwrap();

    let test = format!("backend::awskms::tests::searches::{test}");
    let mut command = Command::new(env::current_exe().unwrap());
    command
        .args(["--exact", &test, "--nocapture"])
        .env(SUBPROCESS_VARIABLE, "1")
        .env("HOME", home.path());
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("AWS_")) {
        command.env_remove(name);
    }
    command.env("AWS_REGION", "us-east-1").envs(environment.iter().copied());

    let output = command.output().unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && out.contains("1 passed"), "{out}\n{err}");
    None
}

/// Keeps the tests from contacting the real metadata service.
const NO_METADATA: (&str, &str) = ("AWS_EC2_METADATA_DISABLED", "true");

/// Searches for credentials in the named profile, or in the default chain.
fn search(profile: Option<&str>) -> Result<Credentials, String> {
    let found = Runtime::new().unwrap().block_on(chain(profile)());
    found.map(|loaded| loaded.credentials)
}

fn chain(profile: Option<&str>) -> LoadFn {
    let source = source("http://127.0.0.1:1", "alias/validator");
    let source = AwsKmsSource { profile: profile.map(str::to_owned), ..source };
    default_chain(&source, &connect::http_client())
}

/// Serves HTTP on loopback, and returns the URL. `answer` maps a request to the response body, or
/// to `None` to close the connection.
fn serve(answer: impl Fn(&str) -> Option<String> + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let Some(body) = answer(&read_request(&stream)) else { continue };
            let length = body.len();
            let head = "x-aws-ec2-metadata-token-ttl-seconds: 21600\r\nConnection: close";
            // The client may have disconnected.
            let _ = write!(
                stream,
                "HTTP/1.1 200 OK\r\n{head}\r\nContent-Length: {length}\r\n\r\n{body}"
            );
        }
    });
    format!("http://{address}")
}

/// Reads a whole HTTP request, including its body.
fn read_request(stream: &TcpStream) -> String {
    let mut reader = BufReader::new(stream);
    let mut all = String::new();
    let mut length = 0;
    while reader.read_line(&mut all).unwrap_or(0) > 2 {
        let line = all.lines().last().unwrap_or_default().to_ascii_lowercase();
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
    }

    let mut body = vec![0; length];
    reader.read_exact(&mut body).unwrap();
    all + &String::from_utf8(body).unwrap()
}

/// Whether a process has exited. A zombie counts as exited, because only its parent can reap it.
fn is_gone(process: &str) -> bool {
    fs::read(Path::new("/proc").join(process).join("cmdline")).unwrap_or_default().is_empty()
}

#[test]
fn cancelled_lookup_kills_the_credential_process_and_its_children() {
    let name = "cancelled_lookup_kills_the_credential_process_and_its_children";
    let config = "[profile validators]\ncredential_process = sh HOME/hangs";
    let Some(home) = run_in_subprocess(name, config, &[NO_METADATA]) else { return };
    fs::write(
        home.join("hangs"),
        "sleep 600 &\necho $! > $HOME/new\nmv $HOME/new $HOME/started\nwait\n",
    )
    .unwrap();

    let started = home.join("started");
    let test_start = Instant::now();
    Runtime::new().unwrap().block_on(async {
        let has_started = async {
            while !started.exists() {
                assert!(test_start.elapsed() < 4 * MAX_CALL_TIME, "it was not run");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            found = chain(Some("validators"))() => panic!("{:?}", found.err()),
            () = has_started => {}
        }
    });

    let process = fs::read_to_string(started).unwrap();
    while !is_gone(process.trim()) {
        assert!(test_start.elapsed() < 4 * MAX_CALL_TIME, "it is still there");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn credential_process_works_directly_and_through_assumed_roles() {
    let name = "credential_process_works_directly_and_through_assumed_roles";
    let config = "[default]\ncredential_process = cat HOME/said\n\
        [profile inner]\nrole_arn = arn:aws:iam::1:role/Inner\nsource_profile = default\n\
        [profile outer]\nrole_arn = arn:aws:iam::1:role/Outer\nsource_profile = inner\n\
        external_id = Id1\nrole_session_name = Name1\n\
        [profile itself]\nrole_arn = arn:aws:iam::1:role/Inner\nsource_profile = itself\n\
        credential_process = cat HOME/said\n";

    // The mock STS returns an access key ID that consists of the caller's ID and the role.
    let sts = serve(|request| {
        let between =
            |from: &str, to: &str| Some(request.split_once(from)?.1.split_once(to)?.0.to_owned());
        let outer = request.contains("ExternalId=Id1") && request.contains("RoleSessionName=Name1");
        let role = if outer { "OUTER" } else { "INNER" };
        assert_eq!(outer, request.contains("role%2FOuter"), "{request}");
        let key = between("Credential=", "/")? + role;
        Some(format!(
            "<AssumeRoleResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><AssumeRoleResult>\
             <Credentials><AccessKeyId>{key}</AccessKeyId><SecretAccessKey>s</SecretAccessKey>\
             <SessionToken>t</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration></Credentials>\
             </AssumeRoleResult></AssumeRoleResponse>"
        ))
    });

    let environment = [NO_METADATA, ("AWS_ENDPOINT_URL_STS", sts.as_str())];
    let Some(home) = run_in_subprocess(name, config, &environment) else { return };
    let output = r#"{"Version":1,"AccessKeyId":"BASE","SecretAccessKey":"secret"}"#;
    fs::write(home.join("said"), output).unwrap();

    for (profile, key) in [
        (None, "BASE"),
        (Some("default"), "BASE"),
        (Some("inner"), "BASEINNER"),
        (Some("outer"), "BASEINNEROUTER"),
        (Some("itself"), "BASEINNER"),
    ] {
        assert_eq!(search(profile).unwrap().access_key_id(), key, "{profile:?}");
    }
}

#[test]
fn environment_credentials_take_precedence_over_the_default_profile() {
    let name = "environment_credentials_take_precedence_over_the_default_profile";
    let config = "[default]\ncredential_process = exit 3\n";
    let keys = [("AWS_ACCESS_KEY_ID", ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", SECRET), NO_METADATA];
    if run_in_subprocess(name, config, &keys).is_none() {
        return;
    }

    assert_eq!(search(None).unwrap().access_key_id(), ACCESS_KEY);
    let refused = search(Some("default")).unwrap_err();
    assert!(
        refused.contains("exit status: 3") && refused.contains("credential_process"),
        "{refused}"
    );
}

#[test]
fn aws_login_profile_is_refused_with_an_alternative() {
    let name = "aws_login_profile_is_refused_with_an_alternative";
    let config = "[default]\nlogin_session = arn:aws:iam::1:user/admin\n\
        [profile role]\nrole_arn = arn:aws:iam::1:role/Validator\nsource_profile = default\n";
    if run_in_subprocess(name, config, &[NO_METADATA]).is_none() {
        return;
    }

    for profile in [None, Some("default"), Some("role")] {
        let refused = search(profile).unwrap_err();
        for word in
            ["\"default\"", "aws login", "not supported", "export-credentials --profile default"]
        {
            assert!(refused.contains(word), "no {word}: {refused}");
        }
    }
}

#[test]
fn instance_credentials_survive_a_metadata_service_outage() {
    let gone = AtomicBool::new(false);
    let metadata = serve(move |request| {
        let path = request.split(' ').nth(1)?;
        if gone.load(Ordering::SeqCst) {
            return None;
        }
        match path.strip_prefix("/latest/meta-data/iam/security-credentials/") {
            None => Some("token".to_owned()),
            Some("") => Some("validator".to_owned()),
            Some(_) => {
                gone.store(true, Ordering::SeqCst);
                let expiry = SystemTime::now() + Duration::from_secs(2);
                let expiry = DateTime::from(expiry).fmt(DateTimeFormat::DateTime).unwrap();
                Some(format!(
                    r#"{{"Code":"Success","LastUpdated":"2026-01-01T00:00:00Z","Type":"AWS-HMAC","AccessKeyId":"{ACCESS_KEY}","SecretAccessKey":"{SECRET}","Token":"{TOKEN}","Expiration":"{expiry}"}}"#
                ))
            }
        }
    });

    let name = "instance_credentials_survive_a_metadata_service_outage";
    let environment = [("AWS_EC2_METADATA_SERVICE_ENDPOINT", metadata.as_str())];
    if run_in_subprocess(name, "", &environment).is_none() {
        return;
    }

    let kms = MockKms::start(SEED);
    let mut key =
        AwsKms::connect_with(Setup { load: chain(None), ..setup(&kms, kms_fault::ARN) }, None)
            .unwrap();

    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(5) {
        sign(&mut key).unwrap();
        std::thread::sleep(Duration::from_millis(250));
    }
}
