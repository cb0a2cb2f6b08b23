//! What a client says: what the server hears of it, and which answers that makes it owe.

use super::{
    Conversation,
    asked::{Asked, Awaited},
    checks,
    reading::{Passed, Way},
    report::until_nul,
    room::MOST_OF_ONE,
};

/// Names of portals and statements are far shorter.
pub const LONGEST_NAMES: usize = 16 << 10;
/// Of a message that binds a statement, so much is kept for its names.
const BOUND_NAMES: usize = 1 << 10;

/// The statement that a message needs, as far as it was read.
fn needed(tag: u8, body: &[u8]) -> Option<&[u8]> {
    match tag {
        b'B' => until_nul(&body[until_nul(body)?.len() + 1..]),
        // A name that is in use is refused; the empty one is not.
        b'P' => until_nul(body),
        _ => until_nul(body.strip_prefix(b"S")?),
    }
}

impl Conversation {
    /// What the client says; returns what the server shall hear, and how many bytes that covers. The rest must wait while the conversation
    /// [`checks`](Self::checks) something.
    pub fn client_says(&mut self, bytes: &[u8]) -> (Passed, usize) {
        let (mut passed, mut at) = (Passed::Part(0..0), 0);
        while !self.has_left {
            if !self.client.has_begun() {
                if at == bytes.len() || !self.client.begin(bytes, &mut at) {
                    break;
                }
                match self.client.tag() {
                    b'X' => {
                        self.client.end();
                        self.has_left = true;
                        break;
                    }
                    b'P' => self.client.wanted = MOST_OF_ONE + 1,
                    b'C' | b'D' => self.client.wanted = LONGEST_NAMES,
                    b'B' => self.client.wanted = BOUND_NAMES,
                    _ => {}
                }
                self.wait_before(bytes, at, &mut passed);
                let may_differ = self.missing > 0 || self.has_stale || self.asked.has_ours() || !self.strays.is_empty();
                if may_differ && matches!(self.client.tag(), b'B' | b'D' | b'P') {
                    self.client.way = Way::Waits;
                }
                self.client.pass_head(bytes, at, &mut passed);
            }
            let has_ended = self.client.go_on(bytes, &mut at, &mut passed);
            if self.client.way == Way::Waits {
                let (tag, kept) = (self.client.tag(), &self.client.kept);
                let name = needed(tag, kept);
                if name.is_some() || has_ended || kept.len() > LONGEST_NAMES {
                    let name = name.filter(|name| tag != b'P' || !name.is_empty()).map(<[u8]>::to_vec);
                    let is_told = tag == b'B' && has_ended && checks::describes_portal(&bytes[at..], kept);
                    let has_checked = std::mem::take(&mut self.has_checked);
                    if let Some(name) = name {
                        if !self.skips_to_sync && self.asked.leaves_open(&name, self.statements.contains_key(&name)) {
                            self.awaits = Some(Awaited::Parts);
                            break;
                        }
                        let is_misread = tag != b'P' && self.would_misread(&name);
                        let question = match tag {
                            b'P' => self.question_of_new(&name),
                            _ if has_checked || is_told || is_misread => None,
                            _ => self.question(&name),
                        };
                        if let Some(question) = question {
                            passed.insert(bytes, &question);
                            break;
                        }
                        let first = match tag {
                            b'P' => self.make_way(&name),
                            _ if is_misread || has_checked && self.is_stale(&name) => Some(self.refuse()),
                            _ => {
                                let close = if self.has(&name) { None } else { self.close_stray(&name) };
                                close.into_iter().for_each(|close| passed.insert(bytes, &close));
                                self.prepare(name)
                            }
                        };
                        first.into_iter().for_each(|first| passed.insert(bytes, &first));
                    }
                    self.client.release(bytes, &mut passed);
                }
            }
            if !has_ended {
                break; // it has taken all bytes
            }
            self.client.end();
            self.ask();
            self.end_wait(bytes, &mut passed);
            if self.client.tag() == b'S' {
                self.mark_end_of_copy().into_iter().for_each(|mark| passed.insert(bytes, &mark));
            }
        }
        (passed, at)
    }

    /// Notes what the message asks for that the client has just ended.
    fn ask(&mut self) {
        let (tag, kept) = (self.client.tag(), &mut self.client.kept);
        match tag {
            b'E' | b'Q' => self.may_copy = true,
            b'c' | b'f' => self.may_copy = false,
            _ => {}
        }
        let asked = match tag {
            b'S' if self.copies => {
                self.ignored += 1;
                return;
            }
            b'S' => {
                (self.skips_to_sync, self.is_open) = (false, false);
                Asked::Sync
            }
            _ if self.skips_to_sync => return,
            b'Q' => {
                self.has_unnamed = false;
                Asked::Query
            }
            b'F' => Asked::Call,
            b'P' => {
                self.has_unnamed |= kept.first() == Some(&0);
                Asked::Parse(std::mem::take(kept))
            }
            b'B' => {
                let names = checks::names_of(kept);
                let statement = checks::statement_of(names).filter(|_| names[0] == 0);
                let is_told = statement.is_some_and(|name| {
                    self.statements.get(name).is_some_and(|one| one.is_told_here) && !self.asked.ends(name)
                });
                Asked::Bind(if is_told { Vec::new() } else { names.to_vec() })
            }
            b'D' => {
                let name = kept.get(1..).and_then(until_nul).unwrap_or_default().to_vec();
                if kept.first() == Some(&b'S') { Asked::Describe(name) } else { Asked::DescribePortal(name) }
            }
            b'E' => Asked::Execute,
            b'C' => Asked::Close(kept.strip_prefix(b"S").and_then(until_nul).map(<[u8]>::to_vec)),
            b'c' | b'f' if self.copies => {
                self.copies = false;
                return;
            }
            b'c' | b'f' => Asked::CopyEnd,
            _ => return, // a part of a copy, or a wish to hear what there is
        };
        self.is_open |= matches!(tag, b'P' | b'B' | b'D' | b'E' | b'C');
        self.asked.push_back(asked);
        self.forget_copies();
    }
}
