//! Where the oracle looks: at what leaves, at the disks, at what is answered.

use cosigner::backend::Approved;
use cosigner::privval::{Fields, parse_sign_bytes};
use cosigner::protocol::{AnswerBody, Message, Part, RawAnswerBody, RecoveryBody, Signed};
use cosigner::types::Signature;
use cosigner::watermark::{self, Fault};

use super::disk::highest_witnessed;
use super::gave::Gave;
use super::home::witness_path;
use super::keys::chain;
use super::oracle::content_of;
use super::start::owner;
use super::validators::Request;
use super::world::{Pid, World};

impl World {
    fn keeps(&mut self, result: Result<(), String>, hrs: &str) {
        if let Err(promise) = result {
            self.broke(promise, Some(hrs.to_owned()));
        }
    }

    /// A share or approval has left the rule: to another member, or into the own aggregate.
    pub fn gave(&mut self, pid: Pid, gave: &Gave) {
        self.figures.given += 1;
        let Some(process) = self.processes.get(&pid) else { return };
        let member = process.member;
        if self.oracle.is_lawless(member) {
            return;
        }
        self.story.tell(self.now, pid, || {
            let Gave { hrs, what, content, session, set, .. } = gave;
            format!("{what} of {hrs} {} in {} {set}", &content[..8], &session[..])
        });
        let place = (gave.session.as_str(), gave.set);
        let is_bls = self.dealt.key.is_split_bls();
        if is_bls {
            self.oracle.given.insert((pid, gave.session.clone(), 0));
        }
        if gave.kind == "raw" && is_bls {
            return;
        }
        if gave.kind == "raw" {
            let result = self.oracle.give_share((pid, member), "raw", None, place);
            return self.keeps(result, "raw");
        }
        let (durable, seq) = (process.writer.durable(), process.writer.seq());
        let has_witness = process.keeper.has_witness();
        let machine = self.seats[process.seat].machine;
        let durable = durable.map(|hrs| hrs.to_string());
        if durable.as_ref().is_none_or(|durable| above(&gave.hrs, durable)) {
            let promise =
                format!("a share leaves after its write (I3); on the disk is {durable:?}");
            self.broke(promise, Some(gave.hrs.clone()));
        }
        let path = witness_path(&self.machines[machine].boot_records, &owner(member));
        if has_witness && highest_witnessed(&path) < seq {
            let promise = "a share leaves after its write was witnessed (I8)";
            self.broke(promise, Some(gave.hrs.clone()));
        }
        let result = match gave.what == "gave a grant" {
            true => self.oracle.give_approval(member, &gave.hrs, &gave.content, &gave.session),
            false if is_bls => {
                self.oracle.give_bls_share(member, &gave.hrs, &gave.content, &gave.session)
            }
            false => {
                let content = Some(gave.content.as_str());
                self.oracle.give_share((pid, member), &gave.hrs, content, place)
            }
        };
        self.keeps(result, &gave.hrs);
    }

    /// What an honest member sends.
    pub fn check_sent(&mut self, pid: Pid, message: &Message) {
        let Some(process) = self.processes.get(&pid) else { return };
        let (member, durable, serves) = (process.member, process.writer.durable(), process.serves);
        if self.oracle.is_lawless(member) {
            return;
        }
        match message {
            Message::Answer(answer) => {
                let session = hex::encode(answer.session.0);
                let is_bls = matches!(answer.body, AnswerBody::BlsShares(_));
                if is_bls && !self.oracle.given.contains(&(pid, session.clone(), 0)) {
                    self.broke("a share leaves only through the rule", None);
                }
                let AnswerBody::Shares(shares) = &answer.body else { return };
                for share in shares.iter().filter(|it| it.part == Part::Vote) {
                    if !self.oracle.given.contains(&(pid, session.clone(), share.set)) {
                        self.broke("a share leaves only through the rule", None);
                    }
                }
                for share in shares.iter().filter(|it| it.part != Part::Vote) {
                    let result = self.oracle.give_extension((pid, member), &session, share.set);
                    self.keeps(result, "extension");
                }
            }
            Message::RawAnswer(answer) => {
                if let RawAnswerBody::Shares(shares) = &answer.body {
                    let session = hex::encode(answer.session.0);
                    for share in shares {
                        if !self.oracle.given.contains(&(pid, session.clone(), share.set)) {
                            self.broke("a share of raw bytes leaves only when it is noted", None);
                        }
                    }
                }
            }
            Message::Watermark(report) => {
                let Some(hrs) = report.fields.as_ref().map(Fields::hrs) else { return };
                let before = self.oracle.reported.insert(pid, hrs);
                if before.is_some_and(|before| before > hrs) {
                    let promise = "a watermark never goes down (I2), as a process reports it";
                    self.broke(promise, Some(hrs.to_string()));
                }
            }
            // Who signs nothing says what others have told it.
            Message::RecoveryAnswer(answer) if serves => {
                let RecoveryBody::Given { watermarks, .. } = &answer.body else { return };
                let marks = watermarks.iter().filter_map(|told| told.mark.as_ref());
                let told = marks.clone().map(watermark::Mark::hrs).max();
                let known = self.oracle.asked.get(&(pid, answer.asked)).copied().flatten();
                if told < known {
                    let promise = "a fence is answered with all that was given before it (I8)";
                    self.broke(promise, known.map(|hrs| hrs.to_string()));
                }
                for hrs in marks.map(watermark::Mark::hrs).collect::<Vec<_>>() {
                    let stopped = self.processes.get(&pid).is_some_and(|it| it.writer.failed);
                    if durable < Some(hrs) && !stopped {
                        let promise =
                            "a fence is answered when all that is promised is on the disk (I8)";
                        self.broke(promise, Some(hrs.to_string()));
                    }
                }
            }
            _ => {}
        }
    }

    /// I2, on the disk; and that whatever a crash leaves can be read.
    pub fn look_at_disk(&mut self, home: usize) {
        let (dir, member) = (&self.homes[home].dir, self.homes[home].member);
        let key = self.dealt.key.id;
        match watermark::peek(dir, chain(), &key) {
            Ok(stored) => {
                let now = (stored.seq, stored.record.hrs());
                let before = self.oracle.on_disk.insert(home, now);
                self.oracle.damaged.remove(&home);
                if before.is_some_and(|before| before.0 > now.0 || before.1 > now.1) {
                    let hrs = now.1.map(|hrs| hrs.to_string());
                    let promise = format!("the watermark of member {member} never goes down (I2)");
                    self.broke(promise, hrs);
                }
            }
            Err(_) if self.oracle.damaged.contains(&home) => {}
            // Who has no share may never have heard of the chain.
            Err(why)
                if matches!(why.fault, Fault::Missing)
                    && !self.oracle.on_disk.contains_key(&home) => {}
            Err(why) => {
                self.broke(
                    format!("what a crash leaves of member {member} can be read: {why}"),
                    None,
                );
            }
        }
    }

    /// I7: a whole key is used for what enough members have approved.
    pub fn check_use(&mut self, pid: Pid, approved: &Approved) {
        let Some(member) = self.processes.get(&pid).map(|process| process.member) else { return };
        let Some(bytes) = approved.vote() else { return };
        let Ok((_, fields)) = parse_sign_bytes(bytes) else {
            return self.broke("a whole key signs votes and proposals", None);
        };
        let (hrs, content) = (fields.hrs().to_string(), content_of(&fields));
        self.figures.key_uses += 1;
        if !self.oracle.is_approved(member, &content) {
            let promise = "a whole key is used when a majority has approved it in one session (I7)";
            self.broke(promise, Some(hrs.clone()));
        }
        let result = self.oracle.is_ours(&hrs).and_then(|()| self.oracle.sign(&hrs, &content));
        self.keeps(result, &hrs);
    }

    /// A member says that this is signed.
    pub fn signature_made(&mut self, fields: &Fields, signature: &Signature) {
        let bytes = cosigner::privval::sign_bytes(chain(), fields);
        let hrs = fields.hrs().to_string();
        if !self.dealt.key.verifier.accepts(&bytes, signature) {
            return self.broke("every signature that is given verifies (I5)", Some(hrs));
        }
        let result = self.oracle.sign(&hrs, &content_of(fields));
        self.keeps(result, &hrs);
        self.replay_after(fields);
    }

    /// I5: over what this request asked for, with only the time changed.
    pub fn check_signed(&mut self, request: &Request, signed: &Signed) {
        let fields = request.fields.with_timestamp(signed.timestamp);
        self.signature_made(&fields, &signed.signature);
        let verifies = match (&request.extension, &signed.extension_signature) {
            (None, None) => true,
            (Some(extension), Some(signature)) => {
                let bytes = extension.sign_bytes(chain(), fields.hrs());
                self.figures.extensions += 1;
                self.dealt.key.verifier.accepts(&bytes, &signature.replay_protected)
            }
            _ => false,
        };
        if !verifies {
            let promise = "an extension is signed with its vote, and verifies (I5)";
            self.broke(promise, Some(fields.hrs().to_string()));
        }
    }
}

/// Whether one height/round/step is above another.
fn above(one: &str, other: &str) -> bool {
    let parts =
        |text: &str| -> Vec<i64> { text.split('/').map(|part| part.parse().unwrap()).collect() };
    parts(one) > parts(other)
}
