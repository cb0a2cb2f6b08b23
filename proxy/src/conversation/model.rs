//! As much of PostgreSQL as matters to a conversation: statements and what they answer, transactions, copies, and what
//! an error skips.

use std::collections::BTreeMap;

/// A message of the protocol.
pub fn message(tag: u8, body: &[u8]) -> Vec<u8> {
    [&[tag][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// Texts that end with a zero byte each.
pub fn texts(parts: &[&str]) -> Vec<u8> {
    parts.iter().flat_map(|part| [part.as_bytes(), b"\0"].concat()).collect()
}

/// The tags of these messages.
pub fn tags(mut messages: &[u8]) -> String {
    let mut tags = String::new();
    while let Some(([tag, length @ ..], _)) = messages.split_first_chunk::<5>() {
        tags.push(char::from(*tag));
        messages = &messages[u32::from_be_bytes(*length) as usize + 1..];
    }
    tags
}

fn description(text: &str, column: &str) -> Vec<u8> {
    [&[0, 1][..], text.as_bytes(), column.as_bytes(), &[0; 19]].concat()
}

/// How a copy by the client was begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Copy {
    Simple,
    Extended,
}

#[derive(Debug, Clone)]
pub struct Statement {
    text: String,
    /// The types of the statement's parameters, as Parse has them.
    types: Vec<u8>,
    /// What somebody was told of its columns: until then nobody can tell whether they have changed.
    columns: Option<&'static str>,
}

/// A server process.
#[derive(Debug)]
pub struct Server {
    /// The prepared statements, by name.
    statements: BTreeMap<String, Statement>,
    /// What every statement returns.
    pub columns: &'static str,
    /// The type of every parameter that was given none.
    parameter: u8,
    portal: Option<(String, String)>,
    setting: String,
    skips: bool,
    unread: Vec<u8>,
    /// `I`, `T` or `E`, as ReadyForQuery has it.
    state: u8,
    copy: Option<Copy>,
    /// The server has carried out something that only a Sync ends.
    is_open: bool,
}

impl Default for Server {
    fn default() -> Self {
        Self::new("", 0)
    }
}

impl Server {
    /// A server whose statements all return these `columns`, and whose parameters without a type get `parameter`.
    pub fn new(columns: &'static str, parameter: u8) -> Self {
        Self {
            statements: BTreeMap::new(),
            columns,
            parameter,
            portal: None,
            setting: String::new(),
            skips: false,
            unread: Vec::new(),
            state: b'I',
            copy: None,
            is_open: false,
        }
    }

    /// Whether somebody else can go on with it: it has read whole messages only, and has no transaction and no copy.
    pub fn is_idle(&self) -> bool {
        self.unread.is_empty() && self.state == b'I' && self.copy.is_none() && !self.is_open && !self.skips
    }

    /// What the server answers to these bytes.
    pub fn hear(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.unread.extend_from_slice(bytes);
        let mut said = Vec::new();
        while let Some(length) = self.unread.get(1..5).map(|four| u32::from_be_bytes(four.try_into().unwrap()) as usize)
        {
            if self.unread.len() <= length {
                break;
            }
            let whole: Vec<u8> = self.unread.drain(..=length).collect();
            said.extend(self.answer(whole[0], &whole[5..]));
        }
        said
    }

    fn ready(&self) -> Vec<u8> {
        message(b'Z', &[self.state])
    }

    fn fail(&mut self) -> Vec<u8> {
        if self.state == b'T' {
            self.state = b'E';
        }
        message(b'E', b"Mno\0\0")
    }

    fn copies(&mut self, copy: Copy, tag: u8) -> Vec<u8> {
        let end = match tag {
            b'c' => message(b'C', b"COPY 1\0"),
            b'f' => self.fail(),
            // Clients say these without noticing that they copy.
            b'd' | b'S' | b'H' => return Vec::new(),
            _ => panic!("{tag} within a copy"),
        };
        self.copy = None;
        self.skips = copy == Copy::Extended && tag == b'f';
        [end, if copy == Copy::Simple { self.ready() } else { Vec::new() }].concat()
    }

    fn answer(&mut self, tag: u8, body: &[u8]) -> Vec<u8> {
        if let Some(copy) = self.copy {
            return self.copies(copy, tag);
        }
        let mut rest = body;
        let mut word = || {
            let end = rest.iter().position(|byte| *byte == 0)?;
            let word = str::from_utf8(&rest[..end]).expect("text");
            rest = &rest[end + 1..];
            Some(word)
        };
        let words = [word().unwrap_or_default(), word().unwrap_or_default()];
        if tag == b'P' && words[0].is_empty() && !self.skips {
            self.statements.remove("");
        }
        if !matches!(tag, b'S' | b'Q' | b'H' | b'd' | b'c' | b'f') && !self.skips {
            self.is_open = true;
        }
        let answer = match tag {
            b'S' => {
                (self.skips, self.is_open) = (false, false);
                self.portal = None;
                return self.ready();
            }
            b'H' | b'd' | b'c' | b'f' => return Vec::new(),
            _ if self.skips => return Vec::new(),
            b'Q' => {
                self.statements.remove("");
                if words[0] == "copy" && self.state != b'E' {
                    self.copy = Some(Copy::Simple);
                    return message(b'G', &[0; 3]);
                }
                let said = self.query(words[0]).unwrap_or_else(|| self.fail());
                return [said, self.ready()].concat();
            }
            _ => self.extended(tag, words, rest),
        };
        answer.unwrap_or_else(|| {
            self.skips = true;
            self.fail()
        })
    }

    /// The answer to a message of the extended protocol; none for an error. `rest`: its body behind the `words`.
    fn extended(&mut self, tag: u8, words: [&str; 2], rest: &[u8]) -> Option<Vec<u8>> {
        let done = |text: &str| [message(b'D', text.as_bytes()), message(b'C', b"SELECT 1\0")].concat();
        match tag {
            b'P' | b'B' | b'E' if self.state == b'E' => None,
            b'P' if self.is_wrong(words[1]) || !words[0].is_empty() && self.statements.contains_key(words[0]) => None,
            b'P' => {
                let types = if rest == [0, 0] { vec![0, 1, 0, 0, 0, self.parameter] } else { rest.to_vec() };
                let statement = Statement { text: words[1].to_owned(), types, columns: None };
                self.statements.insert(words[0].to_owned(), statement);
                let warning = if words[1] == "odd" { message(b'N', b"Modd\0\0") } else { Vec::new() };
                Some([warning, message(b'1', b"")].concat())
            }
            b'D' if words[0].starts_with('P') => self.portal.clone().map(|(name, text)| {
                self.statements.entry(name).and_modify(|one| one.columns = Some(self.columns));
                message(b'T', &description(&text, self.columns))
            }),
            b'B' | b'D' if self.has_wrong(if tag == b'B' { words[1] } else { &words[0][1..] }) => None,
            b'B' | b'D' if self.is_stale(if tag == b'B' { words[1] } else { &words[0][1..] }) => {
                self.skips = true;
                self.fail();
                Some(super::checks::refusal().to_vec())
            }
            b'B' => self.statements.get(words[1]).map(|statement| {
                self.portal = Some((words[1].to_owned(), statement.text.clone()));
                message(b'2', b"")
            }),
            b'D' => self.statements.get_mut(&words[0][1..]).map(|one| {
                one.columns = Some(self.columns);
                [message(b't', &one.types), message(b'T', &description(&one.text, self.columns))].concat()
            }),
            b'E' => match self.portal.as_ref().map(|(_, text)| text.clone()) {
                Some(text) if text == "copy" => {
                    self.copy = Some(Copy::Extended);
                    Some(message(b'G', &[0; 3]))
                }
                // Into a view, say: it fails before the server reads on.
                Some(text) if text == "no copy" => {
                    self.skips = true;
                    Some([message(b'G', &[0; 3]), self.fail()].concat())
                }
                Some(text) if text.starts_with("deallocate ") => {
                    Some([self.end(&text), message(b'C', b"DONE\0")].concat())
                }
                text => text.filter(|text| !text.starts_with("DO ")).map(|text| done(&text)),
            },
            b'C' => {
                self.statements.remove(&words[0][1..]);
                Some(message(b'3', b""))
            }
            _ => unreachable!("{tag}"),
        }
    }

    /// `whole` names a column that there is not while tables have others.
    fn is_wrong(&self, text: &str) -> bool {
        text == "bad" || text == "whole" && self.columns == "text"
    }

    fn has_wrong(&self, name: &str) -> bool {
        self.statements.get(name).is_some_and(|one| self.is_wrong(&one.text))
    }

    fn is_stale(&self, name: &str) -> bool {
        let told = self.statements.get(name).and_then(|one| one.columns);
        told.is_some_and(|columns| columns != self.columns)
    }

    /// `deallocate NAME`, `deallocate all`: SQL that ends prepared statements, and tells the proxy so at once.
    fn end(&mut self, text: &str) -> Vec<u8> {
        let Some(name) = text.strip_prefix("deallocate ") else { return Vec::new() };
        self.statements.retain(|known, _| if name == "all" { known.is_empty() } else { known != name });
        message(b'S', &texts(&["ogel.ended_statement", if name == "all" { "" } else { name }]))
    }

    /// `BEGIN`, `COMMIT`, `set X`, `show`, what the proxy asks for, or anything.
    fn query(&mut self, text: &str) -> Option<Vec<u8>> {
        match text {
            "BEGIN" if self.state == b'I' => self.state = b'T',
            "COMMIT" => self.state = b'I',
            _ if text == "bad" || self.state == b'E' => return None,
            _ => {}
        }
        let before = self.setting.clone();
        let ended = self.end(text);
        if text.contains("DEALLOCATE ALL") {
            self.statements.clear();
        }
        if text.contains("RESET ALL") {
            self.setting.clear();
        }
        if let Some(value) = text.strip_prefix("set ").or_else(|| text.strip_prefix("SELECT pg_catalog.set_config(")) {
            self.setting = value.trim_end_matches(')').to_owned();
        }
        let shown = if text == "show" { &self.setting } else { "" };
        let mut said = [ended, message(b'D', shown.as_bytes()), message(b'C', b"DONE\0")].concat();
        if self.setting != before {
            let report = match self.setting.as_str() {
                "" => String::new(),
                value => format!("\u{1}SELECT pg_catalog.set_config({value})"),
            };
            said.extend(message(b'S', &texts(&["ogel.session", &report])));
        }
        Some(said)
    }
}
