//! Answers the questions of a proposal on the source's temporary compute.

use masking::{
    plan::TablePlan,
    propose::{self, Sample},
    schema::Database,
};

use super::{
    check,
    sessions::{Pipe, Sessions},
};
use crate::wire;

struct Source<'a> {
    sessions: &'a Sessions<'a>,
    /// With the OID of its database.
    idle: Option<(u32, Pipe)>,
    /// The first error that is not the server's answer to a question.
    failure: Option<anyhow::Error>,
}

pub fn propose(sessions: &Sessions<'_>, databases: &[Database]) -> anyhow::Result<String> {
    sessions.report.step("sampling the rows", 0);
    let mut source = Source { sessions, idle: None, failure: None };
    let text = propose::rules_file(databases, &mut source, &sessions.masker().test_password());
    source.failure.map_or(Ok(text), Err)
}

impl Source<'_> {
    fn ask(&mut self, database: &Database, question: impl FnOnce(&mut Pipe) -> anyhow::Result<bool>) -> bool {
        if self.failure.is_some() {
            return false;
        }
        let idle = self.idle.take().filter(|(oid, _)| *oid == database.oid).map(|(_, pipe)| pipe);
        let mut pipe = match idle.map_or_else(|| self.sessions.sample_pipe(&database.name), Ok) {
            Ok(pipe) => pipe,
            Err(error) => {
                self.failure = Some(error);
                return false;
            }
        };
        let answer = question(&mut pipe);
        // After an error, a session can be in the middle of a `COPY`.
        self.idle = answer.is_ok().then_some((database.oid, pipe));
        answer.unwrap_or_else(|error| {
            self.failure = wire::refusal(&error).is_none().then_some(error);
            false
        })
    }
}

impl Sample for Source<'_> {
    fn exists(&mut self, database: &Database, query: &str) -> bool {
        self.ask(database, |pipe| pipe.from.exists(query))
    }

    fn accepts(&mut self, database: &Database, plan: &TablePlan<'_>) -> bool {
        self.ask(database, |pipe| {
            check::create_sample(&mut pipe.to, plan)?;
            check::load_sample(pipe, plan).map(|_| true)
        })
    }
}
