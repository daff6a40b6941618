//! The payload of a Raft log entry: the newest signatures of several chains. Batching spares every
//! cosigner a synchronous write per signature.

use std::fmt;

use cosigner_engine::protocol::{SettledError, SettledSignature, SettledWire};
use serde::{Deserialize, Serialize};

/// The maximum size of an entry as JSON. An entry of this size still fits into a store record
/// together with openraft's metadata.
const MAX_ENTRY_BYTES: usize = 15_000;
/// An upper bound on the fixed part of a signature's JSON: field names, quotes, key ID and
/// algorithm.
const JSON_OVERHEAD_BYTES: usize = 200;

/// A non-empty batch of signatures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "EntryWire", try_from = "EntryWire")]
pub(super) struct SignatureBatch {
    first: SettledSignature,
    more: Vec<SettledSignature>,
}

impl SignatureBatch {
    /// Packs signatures in order, and starts a new batch whenever the current one is full.
    pub(super) fn pack(signatures: impl IntoIterator<Item = SettledSignature>) -> Vec<Self> {
        let mut batches: Vec<(Self, usize)> = Vec::new();
        for settled in signatures {
            let length = max_json_length(&settled);
            match batches.last_mut().filter(|(_, used)| used + length <= MAX_ENTRY_BYTES) {
                Some((entry, total)) => {
                    entry.more.push(settled);
                    *total += length;
                }
                None => batches.push((Self { first: settled, more: Vec::new() }, length)),
            }
        }

        batches.into_iter().map(|(entry, _)| entry).collect()
    }

    pub(super) fn into_iter(self) -> impl Iterator<Item = SettledSignature> {
        std::iter::once(self.first).chain(self.more)
    }
}

impl fmt::Display for SignatureBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a signature for {} and {} more", self.first.chain, self.more.len())
    }
}

/// An upper bound on the length of a signature as JSON.
fn max_json_length(settled: &SettledSignature) -> usize {
    let base64_length = |bytes: &[u8]| bytes.len().div_ceil(3) * 4;
    let encoded_length =
        base64_length(&settled.sign_bytes) + base64_length(settled.signature.as_bytes());
    encoded_length + settled.chain.as_str().len() + JSON_OVERHEAD_BYTES
}

/// The JSON form of an entry. Release 0.1.0 reads only the first signature.
#[derive(Serialize, Deserialize)]
struct EntryWire {
    #[serde(flatten)]
    first: SettledWire,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    more: Vec<SettledWire>,
}

impl From<SignatureBatch> for EntryWire {
    fn from(entry: SignatureBatch) -> Self {
        Self {
            first: entry.first.into(),
            more: entry.more.into_iter().map(SettledWire::from).collect(),
        }
    }
}

impl TryFrom<EntryWire> for SignatureBatch {
    type Error = SettledError;

    /// Rejects an entry that would not fit into a store record, because it would stop Raft on every
    /// cosigner that stores it.
    fn try_from(wire: EntryWire) -> Result<Self, SettledError> {
        let more =
            wire.more.into_iter().map(SettledSignature::try_from).collect::<Result<_, _>>()?;
        let entry = Self { first: wire.first.try_into()?, more };

        let bytes = entry
            .more
            .iter()
            .fold(max_json_length(&entry.first), |sum, settled| sum + max_json_length(settled));
        if bytes > MAX_ENTRY_BYTES { Err(SettledError::EntryTooLong { bytes }) } else { Ok(entry) }
    }
}

#[cfg(test)]
mod tests {
    use cosigner_home::store::MAX_VALUE_BYTES;

    use super::super::tests::settled;
    use super::*;

    #[test]
    fn signatures_are_packed_into_few_batches_that_each_fit_in_a_record() {
        let all: Vec<SettledSignature> =
            (1..=100).map(|number| settled(&format!("chain-{number}"), 7, 1)).collect();
        let packed = SignatureBatch::pack(all.clone());
        assert!(packed.len() < 10, "{}", packed.len());

        for entry in &packed {
            let record = serde_json::to_vec(entry).unwrap();
            assert!(record.len() + 500 < MAX_VALUE_BYTES, "{}", record.len());
            assert_eq!(serde_json::from_slice::<SignatureBatch>(&record).unwrap(), *entry);
        }
        assert_eq!(packed.into_iter().flat_map(SignatureBatch::into_iter).collect::<Vec<_>>(), all);

        let too_long = SignatureBatch { first: all[0].clone(), more: all };
        let record = serde_json::to_vec(&too_long).unwrap();
        assert!(serde_json::from_slice::<SignatureBatch>(&record).is_err());
    }

    #[test]
    fn signature_batches_are_compatible_with_release_0_1_0() {
        let one = settled("chain-1", 7, 1);
        let [entry] = SignatureBatch::pack([one.clone()]).try_into().unwrap();
        let record = serde_json::to_vec(&one).unwrap();
        assert_eq!(serde_json::to_vec(&entry).unwrap(), record);

        // Release 0.1.0 reads the first of several signatures.
        let [entry] = SignatureBatch::pack([one.clone(), settled("b", 7, 1)]).try_into().unwrap();
        let record = serde_json::to_vec::<SignatureBatch>(&entry).unwrap();
        assert_eq!(serde_json::from_slice::<SettledSignature>(&record).unwrap(), one);
    }
}
