//! Fuzzes message framing. A stream must yield the same messages wherever it is split, and no
//! message may exceed the limit.

use cosigner::privval::{FramingError, MessageReader};
use tokio::io::AsyncReadExt as _;
use tokio::runtime::Builder;

const LIMIT: usize = 5000;

/// Reads a stream that arrives in two pieces. Returns its messages and the error that ended it, if
/// any.
fn messages(first: &[u8], rest: &[u8]) -> (Vec<Vec<u8>>, String) {
    let runtime = Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        let mut reader = MessageReader::new(first.chain(rest), LIMIT);
        let mut messages = Vec::new();
        loop {
            match reader.read().await {
                Ok(Some(message)) => {
                    assert!(message.len() <= LIMIT);
                    messages.push(message);
                }
                Ok(None) => return (messages, String::new()),
                Err(FramingError::Io(error)) => panic!("{error}"),
                Err(error) => return (messages, error.to_string()),
            }
        }
    })
}

pub fn run(input: (u16, &[u8])) {
    let (at, stream) = input;
    let (first, rest) = stream.split_at(usize::from(at).min(stream.len()));
    assert_eq!(messages(first, rest), messages(stream, &[]));
}
