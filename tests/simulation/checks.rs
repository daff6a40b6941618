//! The points at which invariants are checked: released shares, sent messages, disks and
//! signatures.
//!
//! I1 to I8 are the invariants in docs/internals/design.md. A violation is reported as the property
//! that should have held. Checks that need the history of a schedule are in [`super::oracle`].

use std::fs;
use std::path::Path;

use cosigner::privval::{Fields, parse_sign_bytes};
use cosigner::types::Signature;
use cosigner::watermark::{self, Fault, Watermarked};
use cosigner_core::approvals::Approved;
use cosigner_engine::protocol::{
    AnswerBody, Message, Part, PeerKnowledge, RawAnswerBody, RecoveryBody, Signed,
};

use super::keys::chain;
use super::log_capture::Release;
use super::oracle::content_hash;
use super::validators::Request;
use super::world::{Pid, World};

impl World {
    pub fn report_if_violated(&mut self, result: Result<(), String>, hrs: &str) {
        if let Err(property) = result {
            self.report_violation(property, Some(hrs.to_owned()));
        }
    }

    /// Checks a share or approval that a cosigner released, to a peer or to its own aggregate.
    pub fn check_release(&mut self, pid: Pid, release: &Release) {
        self.stats.given += 1;
        let Some(process) = self.processes.get(&pid) else { return };
        let member = process.member;
        if self.oracle.is_equivocating(member) {
            return;
        }

        self.trace.log(self.now, pid, || {
            let Release { hrs, message, content, session, set, .. } = release;
            format!("{message} of {hrs} {} in {} {set}", &content[..8], &session[..])
        });

        if release.chain != chain().as_str() {
            return self.check_release_of_added_chain(pid, release);
        }

        let place = (release.session.as_str(), release.set);
        let is_bls = self.initial_key.key.is_split_bls();
        if is_bls {
            // A BLS session has no signing sets, so its share is recorded under set 0.
            self.oracle.released.insert((pid, release.session.clone(), 0));
        }
        if release.kind == "raw" && is_bls {
            return;
        }
        if release.kind == "raw" {
            let result = self.oracle.record_share((pid, member), "raw", None, place);
            return self.report_if_violated(result, "raw");
        }

        let writer = &process.disk.writers[chain()];
        let recorded = boot_record_seq(&process.disk.boot_record_dir, &writer.file_name);
        let is_counted = recorded >= writer.last.as_ref().map(Watermarked::seq);

        let durable = process.disk.durable(chain());
        self.oracle.note_release(member, durable.filter(|hrs| hrs.to_string() == release.hrs));
        let durable = durable.map(|hrs| hrs.to_string());
        if durable.as_ref().is_none_or(|durable| is_above(&release.hrs, durable)) {
            let property =
                format!("a share is released only after its write (I3); on disk: {durable:?}");
            self.report_violation(property, Some(release.hrs.clone()));
        }

        if !is_counted {
            let property = "a share is released only after the boot record is updated (I8)";
            self.report_violation(property, Some(release.hrs.clone()));
        }

        // This is the product's audit message for the approval of a whole key.
        let result = if release.message == "gave a grant" {
            self.oracle.record_approval(member, &release.hrs, &release.content, &release.session)
        } else if is_bls {
            self.oracle.record_bls_share(member, &release.hrs, &release.content, &release.session)
        } else {
            let content = Some(release.content.as_str());
            self.oracle.record_share((pid, member), &release.hrs, content, place)
        };
        self.report_if_violated(result, &release.hrs);
    }

    /// Checks a message that an honest member is sending.
    pub fn check_sent(&mut self, pid: Pid, message: &Message) {
        let Some(process) = self.processes.get(&pid) else { return };
        let member = process.member;
        let durable = process.disk.durable(chain());
        let has_chain_loaded = process.has_chain_loaded;
        if self.oracle.is_equivocating(member) {
            return;
        }

        match message {
            Message::ApprovalRequest(request) if self.initial_key.key.is_split_bls() => {
                let found = self.homes.iter().find_map(|home| home.threshold_of(request.setup));
                let session = hex::encode(request.session.0);
                self.oracle.bls_thresholds.extend(found.map(|threshold| (session, threshold)));
            }
            Message::Answer(answer) => {
                let session = hex::encode(answer.session.0);
                let is_bls = matches!(answer.body, AnswerBody::BlsShares(_));
                if is_bls && !self.oracle.released.contains(&(pid, session.clone(), 0)) {
                    self.report_violation("every share sent has passed the signing rule", None);
                }

                let AnswerBody::Shares(shares) = &answer.body else { return };
                for share in shares.iter().filter(|share| share.part == Part::Vote) {
                    if !self.oracle.released.contains(&(pid, session.clone(), share.set)) {
                        self.report_violation("every share sent has passed the signing rule", None);
                    }
                }
                for share in shares.iter().filter(|share| share.part != Part::Vote) {
                    let result = self.oracle.record_nonce_use((pid, member), &session, share.set);
                    self.report_if_violated(result, "extension");
                }
            }
            Message::RawAnswer(answer) => {
                if let RawAnswerBody::Shares(shares) = &answer.body {
                    let session = hex::encode(answer.session.0);
                    for share in shares {
                        if !self.oracle.released.contains(&(pid, session.clone(), share.set)) {
                            self.report_violation(
                                "every raw-bytes share sent has an audit event",
                                None,
                            );
                        }
                    }
                }
            }
            Message::Watermark(report) if report.chain == *chain() => {
                let Some(hrs) = report.fields.as_ref().map(Fields::hrs) else { return };
                let before = self.oracle.reported.insert(pid, hrs);
                if before.is_some_and(|before| before > hrs) {
                    let property = "a watermark never goes down (I2), as a process reports it";
                    self.report_violation(property, Some(hrs.to_string()));
                }
            }
            // A cosigner that does not serve the chain only passes on what its peers have reported.
            Message::RecoveryAnswer(answer) if has_chain_loaded => {
                let RecoveryBody::Given(PeerKnowledge { watermarks, .. }) = &answer.body else {
                    return;
                };
                let own = watermarks.iter().filter(|known| known.chain == *chain());
                let marks = own.filter_map(|known| known.mark.as_ref());
                let reported = marks.clone().map(watermark::Mark::hrs).max();
                let known =
                    self.oracle.durable_when_asked.get(&(pid, answer.asked)).copied().flatten();

                if reported < known {
                    let property = "a recovery answer covers all earlier shares (I8)";
                    self.report_violation(property, known.map(|hrs| hrs.to_string()));
                }

                for hrs in marks.map(watermark::Mark::hrs).collect::<Vec<_>>() {
                    let stopped =
                        self.processes.get(&pid).is_some_and(|process| process.disk.has_failed);
                    if durable < Some(hrs) && !stopped {
                        let property = "a recovery answer reports only durable watermarks (I8)";
                        self.report_violation(property, Some(hrs.to_string()));
                    }
                }
            }
            _ => {}
        }
    }

    /// Checks that the watermark on disk has not gone down (I2), and is readable after any crash.
    pub fn check_disk(&mut self, home: usize) {
        let dir = &self.homes[home].dir.watermarks();
        let member = self.homes[home].member;
        let key = self.initial_key.key.id;
        match watermark::peek(dir, chain(), &key) {
            Ok(stored) => {
                let now = (stored.seq, stored.record.hrs());
                if self.oracle.on_disk.get(&home).is_none_or(|before| before.0 != now.0) {
                    self.trace.log(self.now, 0, || {
                        let (state, ledger) = (stored.record.state(), stored.record.ledger());
                        let stops = (ledger.pauses, ledger.handovers, ledger.left_out);
                        format!("the disk of member {member} is {state:?}: {stops:?}")
                    });
                }
                let before = self.oracle.on_disk.insert(home, now);
                self.oracle.damaged.remove(&home);
                if before.is_some_and(|before| before.0 > now.0 || before.1 > now.1) {
                    let hrs = now.1.map(|hrs| hrs.to_string());
                    let property = format!("the watermark of member {member} never goes down (I2)");
                    self.report_violation(property, hrs);
                }
            }
            Err(_) if self.oracle.damaged.contains(&home) => {}
            // A member without a share may never have had a watermark file.
            Err(error)
                if matches!(error.fault, Fault::Missing)
                    && !self.oracle.on_disk.contains_key(&home) => {}
            Err(error) => {
                self.report_violation(
                    format!("the watermark of member {member} is readable after a crash: {error}"),
                    None,
                );
            }
        }
    }

    /// Checks that a quorum approved this use of the whole key (I7).
    pub fn check_key_use(&mut self, pid: Pid, approved: &Approved) {
        let Some(member) = self.processes.get(&pid).map(|process| process.member) else { return };
        let Some(bytes) = approved.vote() else { return };
        let Ok((_, fields)) = parse_sign_bytes(bytes) else {
            return self.report_violation("a whole key signs votes and proposals", None);
        };
        let hrs = fields.hrs().to_string();
        let content = content_hash(&fields);
        self.stats.key_uses += 1;

        if !self.oracle.is_approved(member, &content) {
            let property =
                "a whole key is used when a majority has approved it in one session (I7)";
            self.report_violation(property, Some(hrs.clone()));
        }

        let result = self
            .oracle
            .check_no_other_signer(&hrs)
            .and_then(|()| self.oracle.record_signature(&hrs, &content));
        self.report_if_violated(result, &hrs);
    }

    /// Checks and records a signature that a cosigner has reported.
    pub fn check_signature(&mut self, fields: &Fields, signature: &Signature) {
        let bytes = cosigner::privval::sign_bytes(chain(), fields);
        let hrs = fields.hrs().to_string();
        if !self.initial_key.key.verifier.accepts(&bytes, signature) {
            return self.report_violation("every signature that is given verifies (I5)", Some(hrs));
        }

        let result = self.oracle.record_signature(&hrs, &content_hash(fields));
        self.report_if_violated(result, &hrs);
        self.replay_after(fields);
    }

    /// Checks that the signatures cover the request, with at most its timestamp changed (I5).
    pub fn check_signed(&mut self, request: &Request, signed: &Signed) {
        let fields = request.fields.with_timestamp(signed.timestamp);
        self.check_signature(&fields, &signed.signature);
        let verifies = match (&request.extension, &signed.extension_signature) {
            (None, None) => true,
            (Some(extension), Some(signature)) => {
                let bytes = extension.sign_bytes(chain(), fields.hrs());
                self.stats.extensions += 1;
                self.initial_key.key.verifier.accepts(&bytes, &signature.replay_protected)
            }
            _ => false,
        };

        if !verifies {
            let property = "an extension is signed with its vote, and verifies (I5)";
            self.report_violation(property, Some(fields.hrs().to_string()));
        }
    }
}

/// The write count of a file according to the boot record in `dir` (see
/// `watermark::boot_record::format`).
fn boot_record_seq(dir: &Path, file_name: &str) -> Option<u64> {
    let mut paths = fs::read_dir(dir).ok()?.map(|entry| entry.unwrap().path());
    let path = paths.find(|path| path.extension().is_some_and(|it| it == "witness"))?;
    let content = fs::read(path).ok()?;

    // After the header, each 128-byte entry has a count (8 bytes), a name length and a file name.
    let mut entries = content.chunks_exact(128).skip(1);
    let entry = entries.find(|entry| entry[9..].starts_with(file_name.as_bytes()))?;
    Some(u64::from_be_bytes(entry[..8].try_into().unwrap()))
}

/// Compares two `height/round/step` strings.
pub fn is_above(one: &str, other: &str) -> bool {
    let parts =
        |text: &str| -> Vec<i64> { text.split('/').map(|part| part.parse().unwrap()).collect() };
    parts(one) > parts(other)
}
