//! Tests the cloud bucket client against a scripted HTTP server on loopback.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use crate::archive::error::Error;
use crate::config::Cloud;

use super::cloud::{CloudBucket, Target, retry_config};
use super::{Bucket, Usage};

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
const BODY: &[u8] = b"0123";

/// Starts an HTTP server, and returns its address. `status` gets each request's head in lower case,
/// and returns the status code. `pause` is called before each byte of a response body.
fn serve(
    mut status: impl FnMut(&str) -> u16 + Send + 'static,
    pause: impl Fn() + Send + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let (mut reader, mut head) = (BufReader::new(&stream), String::new());
            while reader.read_line(&mut head).is_ok_and(|length| length > 2) {}
            if head.starts_with("PUT") {
                reader.read_exact(&mut [0; BODY.len()]).expect("the object");
            }
            let fields = "ETag: \"0\"\r\nLast-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n\
                          Content-Length: 4\r\nConnection: close";
            let status = status(&head.to_lowercase());
            drop(write!(stream, "HTTP/1.1 {status} X\r\n{fields}\r\n\r\n"));
            for byte in BODY {
                pause();
                drop(stream.write_all(&[*byte]));
            }
        }
    });
    address
}

fn open(address: &str, variables: &[(&str, &str)], usage: Usage<'_>) -> CloudBucket {
    let endpoint = format!("http://{address}");
    let pairs = variables.iter().copied().chain([("AWS_ENDPOINT_URL", endpoint.as_str())]);
    let target = Target {
        provider: Cloud::S3,
        bucket: "bucket".to_owned(),
        prefix: String::new(),
        environment: pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        uses_metadata: false,
        retry: retry_config(usage),
    };
    CloudBucket::open(target).expect("valid settings")
}

fn member() -> Usage<'static> {
    Usage::Upload { data_dir: Path::new("unused") }
}

/// Advances tokio's clock by `seconds` without waiting.
async fn skip(seconds: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn checksum_is_sent_only_to_a_bucket_that_demands_it() {
    for (demands, expected) in [(true, &[false, true, true][..]), (false, &[false, false])] {
        let (seen, requests) = mpsc::channel();
        let status = move |head: &str| {
            let has_checksum = head.contains("x-amz-checksum-sha256:");
            seen.send(has_checksum).expect("the test waits");
            if has_checksum == demands { 200 } else { 400 }
        };
        let bucket = open(&serve(status, || ()), &KEYS, member());
        for path in ["a", "b"] {
            bucket.put(path, BODY.into()).await.expect("an upload");
        }
        assert_eq!(requests.try_iter().collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
async fn bucket_client_reloads_credentials_only_from_a_completely_written_file() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let keys = |id| format!("[default]\naws_access_key_id={id}\naws_secret_access_key=s");
    std::fs::write(&file, keys("old")).expect("a write");
    let address = serve(|head| if head.contains("credential=new/") { 200 } else { 403 }, || ());
    let path = file.path().to_str().expect("text");
    let bucket = open(&address, &[("AWS_SHARED_CREDENTIALS_FILE", path)], member());
    bucket.put("a", BODY.into()).await.expect_err("the old keys");
    for text in [keys("new"), "[default]".to_owned()] {
        std::fs::write(&file, text).expect("a write");
        skip(2).await;
        bucket.put("a", BODY.into()).await.expect("the new keys");
    }
}

#[tokio::test]
async fn bucket_error_names_the_server_without_the_password_in_its_url() {
    let address = serve(|_| 403, || ());
    let bucket = open(&format!("gate:hun%40ter2@{address}"), &KEYS, member());
    let errors = [bucket.put("a", BODY.into()).await.err(), bucket.folders().await.err()];
    for text in errors.map(|error| error.expect("a refusal").to_string()) {
        assert!(text.contains(&address) && !text.contains("ter2"), "{text}");
    }
}

#[tokio::test]
async fn bucket_client_allows_more_retries_for_a_restore_than_for_the_uploader() {
    for (usage, is_read) in [(member(), false), (Usage::Restore, true)] {
        let mut statuses = [503; 5].into_iter();
        let bucket = open(&serve(move |_| statuses.next().unwrap_or(200), || ()), &KEYS, usage);
        assert_eq!(bucket.get("a").await.is_ok(), is_read);
    }
}

#[tokio::test]
async fn stalled_download_times_out_but_slow_download_succeeds() {
    let (permit, permits) = mpsc::channel();
    let address = serve(|_| 200, move || permits.recv().unwrap_or(()));
    let bucket = open(&address, &KEYS, Usage::Restore);
    let trickle = async {
        for sent in 1..=4 {
            permit.send(()).expect("the server runs");
            while bucket.received_bytes() < sent {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            if sent < 4 {
                skip(15).await;
            }
        }
    };
    assert_eq!(tokio::join!(bucket.get("a"), trickle).0, Ok(BODY.into()));
    tokio::time::pause();
    let silent = Error::Unavailable("the bucket has not answered for 30 s".to_owned());
    assert_eq!(bucket.get("a").await, Err(silent));
}
