//! The report of `ogel backup test`.

use serde::Serialize;

#[derive(Serialize)]
pub struct RestoreTest {
    pub store: String,
    pub copied_at: Option<String>,
    pub projects: Vec<TestedProject>,
    /// What the restore lacks.
    pub problems: Vec<String>,
    pub good: bool,
}

#[derive(Serialize)]
pub struct TestedProject {
    pub name: String,
    pub dumped_bytes: Option<u64>,
    pub problem: Option<String>,
}

impl RestoreTest {
    pub fn first_problem(&self) -> Option<&String> {
        self.problems.iter().chain(self.projects.iter().filter_map(|project| project.problem.as_ref())).next()
    }
}
