//! What a server still owes answers to.

use std::{collections::VecDeque, ops::Deref};

use super::messages::until_nul;

/// What a server is asked.
#[derive(Debug, PartialEq, Eq)]
pub enum Asked {
    /// A simple query, whose answer ends with ReadyForQuery.
    Query,
    /// A FunctionCall, whose answer ends with ReadyForQuery.
    Call,
    /// A simple query of the proxy. The session cannot go on if one `is_needed` fails.
    Ours {
        is_needed: bool,
    },
    Sync,
    Parse(Vec<u8>),
    /// The proxy's Parse of the client's statement of this name.
    OurParse(Vec<u8>),
    /// The proxy's Parse of an empty statement, which only takes this name.
    StandIn(Vec<u8>),
    OurDescribe(Vec<u8>),
    OurBind,
    OurClose(Vec<u8>),
    /// The proxy's Close of a statement that somebody else has left.
    Leftover,
    /// The proxy's Parse that has a replica wait: see [`super::waiting`].
    Wait,
    /// The proxy's Close of that statement, before and behind its Parse.
    WaitClose,
    /// The proxy's Execute of a statement that fails.
    Refusal,
    OurSync,
    /// A Sync that the server has ignored within a copy, unless the copy had failed before: then it is answered.
    MaybeSync,
    /// The proxy's Close of nothing. Once it is answered, no [`Asked::MaybeSync`] will be.
    Mark,
    /// The names of the portal and its statement, each with a zero byte behind it. Nothing for the portal without a
    /// name, if the client knows what its statement returns.
    Bind(Vec<u8>),
    /// A Describe of the statement with this name.
    Describe(Vec<u8>),
    DescribePortal(Vec<u8>),
    Execute,
    /// A Close of the statement with this name, or of a portal.
    Close(Option<Vec<u8>>),
    /// The end of a copy by the client that the server has not begun yet. It has no answer of its own.
    CopyEnd,
}

/// What a client's next message waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Awaited {
    /// What the server says of a statement.
    Statement,
    /// The end of what was said before the last Sync: an error there leaves statements as they were.
    Parts,
    /// The end of SQL, which may end statements.
    Sql,
    /// The answer to the wait in front of a simple query.
    Wait,
    /// Every outstanding ReadyForQuery, before which the server reports changed settings.
    Settings,
    /// Enough answers to halve the memory that unanswered messages use.
    Backlog,
}

impl Asked {
    /// Whether only the proxy has asked for this, among a client's own messages.
    pub fn is_ours(&self) -> bool {
        let is_statement =
            matches!(self, Self::OurParse(_) | Self::StandIn(_) | Self::OurDescribe(_) | Self::OurClose(_));
        is_statement || matches!(self, Self::OurBind | Self::Refusal | Self::Wait)
    }

    pub fn is_part_of_wait(&self) -> bool {
        matches!(self, Self::Wait | Self::WaitClose)
    }

    /// The length of the text or the names that are kept with the message.
    #[inline(always)]
    fn text_bytes(&self) -> usize {
        match self {
            Self::Parse(text) | Self::Bind(text) | Self::Describe(text) | Self::DescribePortal(text) => text.len(),
            Self::Close(Some(name)) => name.len(),
            _ => 0,
        }
    }

    /// Whether the message makes or ends a statement.
    fn is_about_statements(&self) -> bool {
        let is_ours = matches!(self, Self::OurParse(_) | Self::StandIn(_) | Self::OurClose(_));
        is_ours || matches!(self, Self::Parse(_) | Self::Close(Some(_)) | Self::Query)
    }

    /// Whether the message may be SQL that ends a statement.
    pub fn is_sql(&self) -> bool {
        matches!(self, Self::Query | Self::Call | Self::Execute)
    }

    /// Whether the message's success decides what the server has of this name.
    fn decides(&self, name: &[u8]) -> bool {
        match self {
            Self::OurParse(one) | Self::StandIn(one) | Self::OurClose(one) | Self::Close(Some(one)) => one == name,
            Self::Parse(parse) => until_nul(parse) == Some(name),
            _ => false,
        }
    }

    /// The name of the statement that the message ends, or replaces.
    fn ended(&self) -> Option<&[u8]> {
        match self {
            Self::Parse(parse) => until_nul(parse),
            Self::Close(Some(name)) => Some(name),
            Self::Query => Some(b""),
            _ => None,
        }
    }
}

/// All that a server owes answers to, in this order. Clients may say a hundred thousand messages before they listen: so
/// it is counted what is looked for.
#[derive(Debug, Default)]
pub struct Owed {
    asked: VecDeque<Asked>,
    about_statements: usize,
    syncs: usize,
    ours: usize,
    copy_ends: usize,
    text_bytes: usize,
}

impl Deref for Owed {
    type Target = VecDeque<Asked>;

    fn deref(&self) -> &Self::Target {
        &self.asked
    }
}

impl Owed {
    pub fn push_back(&mut self, asked: Asked) {
        self.count(&asked, |count| *count += 1);
        self.text_bytes += asked.text_bytes();
        self.asked.push_back(asked);
    }

    /// Changes the counts that include this kind of message. Every message passes here twice.
    #[inline(always)]
    fn count(&mut self, asked: &Asked, change: impl Fn(&mut usize)) {
        match asked {
            Asked::Sync => change(&mut self.syncs),
            Asked::CopyEnd => change(&mut self.copy_ends),
            _ => {
                if asked.is_about_statements() {
                    change(&mut self.about_statements);
                }
                if asked.is_ours() {
                    change(&mut self.ours);
                }
            }
        }
    }

    pub fn push_front(&mut self, asked: Asked) {
        let others = std::mem::take(self).asked;
        [asked].into_iter().chain(others).for_each(|asked| self.push_back(asked));
    }

    #[inline]
    pub fn pop_front(&mut self) -> Option<Asked> {
        let asked = self.asked.pop_front()?;
        self.count(&asked, |count| *count -= 1);
        self.text_bytes -= asked.text_bytes();
        Some(asked)
    }

    /// Removes everything up to and with the entry `at`, and returns that one.
    pub fn pop_up_to(&mut self, at: usize) -> Option<Asked> {
        (0..at).for_each(|_| drop(self.pop_front()));
        self.pop_front()
    }

    pub fn retain(&mut self, keeps: impl FnMut(&Asked) -> bool) {
        let mut asked = std::mem::take(self).asked;
        asked.retain(keeps);
        asked.into_iter().for_each(|asked| self.push_back(asked));
    }

    /// The memory that the entries use.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.asked.len() * size_of::<Asked>() + self.text_bytes
    }

    pub fn has_sync(&self) -> bool {
        self.syncs > 0
    }

    /// Whether the client has ended a copy that the server has not begun yet.
    pub fn has_copy_end(&self) -> bool {
        self.copy_ends > 0
    }

    /// Whether there is something that only the proxy has asked for.
    pub fn has_ours(&self) -> bool {
        self.ours > 0
    }

    /// Whether the client has ended, or replaced, a statement of this name.
    pub fn ends(&self, name: &[u8]) -> bool {
        self.about_statements > 0 && self.iter().any(|asked| asked.ended() == Some(name))
    }

    /// Whether what the server has of this name is decided by what was said before the last Sync, and is not known yet.
    /// `has_one`: the client has such a statement; else it has none either when its Parse fails.
    pub fn leaves_open(&self, name: &[u8], has_one: bool) -> bool {
        let decides = |asked: &Asked| asked.decides(name) && (has_one || !matches!(asked, Asked::Parse(_)));
        let last = if self.has_sync() && self.about_statements > 0 { self.iter().rposition(decides) } else { None };
        last.is_some_and(|last| self.range(last..).any(|asked| *asked == Asked::Sync))
    }
}
