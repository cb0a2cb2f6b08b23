//! What a connection for replication has besides its stream: settings, which another server can be given, and ties, which it cannot.

use super::{command::Command, frames::Head};
use crate::conversation::{Defaults, REPORT, Remains, Report};

/// Settings that are between a server and the proxy.
const OURS: &[u8] = b"ogel.";
/// Before each statement in [`Report::session`].
const SEPARATOR: u8 = 1;

/// What the session has.
pub struct Setup {
    /// With which settings it has begun. They decide how values are written.
    defaults: Defaults,
    report: Report,
    /// It has a temporary slot, or nobody knows what it has.
    is_tied_for_good: bool,
    has_exported_snapshot: bool,
    is_in_transaction: bool,
}

impl Setup {
    pub fn new(reports: bool, defaults: Defaults) -> Self {
        Self {
            defaults,
            report: Report::default(),
            is_tied_for_good: !reports,
            has_exported_snapshot: false,
            is_in_transaction: false,
        }
    }

    pub fn is_tied(&self) -> bool {
        self.is_tied_for_good || self.has_exported_snapshot || self.is_in_transaction || self.report.is_tie()
    }

    pub fn note_command(&mut self, command: &Command) {
        self.has_exported_snapshot = matches!(command, Command::CreateSlot { .. });
        self.is_tied_for_good |= *command == Command::CreateSlot { is_temporary: true };
    }

    /// Reads a `ParameterStatus`; true if it is not for the consumer.
    pub fn note_setting(&mut self, head: &Head) -> bool {
        if let Some(value) = head.body.strip_prefix(REPORT) {
            self.report = Report::parse(value);
            self.is_tied_for_good |= head.left > 0;
        }
        head.body.starts_with(OURS)
    }

    /// Reads a `ReadyForQuery`.
    pub fn note_ready(&mut self, body: &[u8]) {
        self.is_in_transaction = body != b"I";
    }

    /// What gives the same to a server that has begun with `found`. Each query ends with its zero byte.
    pub fn queries(&self, found: &Defaults) -> Vec<Vec<u8>> {
        let defaults = Remains::begun_with(found.clone()).cleaning(&[], &self.defaults);
        let statements = self.report.session.split(|byte| *byte == SEPARATOR).skip(1);
        defaults.iter().map(String::as_bytes).chain(statements).map(|query| [query, b"\0"].concat()).collect()
    }
}
