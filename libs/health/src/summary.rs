//! The health of a cluster as `ogel status` prints it.

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The effect of the problems on users.
    pub consequence: Option<String>,
    /// One line for each failure.
    pub problems: Vec<String>,
    /// Advance notices and the errors of tenants, which do not make the cluster unhealthy.
    pub warnings: Vec<String>,
}

impl Summary {
    pub fn is_healthy(&self) -> bool {
        self.problems.is_empty()
    }

    pub fn text(&self) -> String {
        let warnings = self.warnings.iter().map(|warning| format!("warning: {warning}\n"));
        let verdict = match (self.is_healthy(), &self.consequence) {
            (true, _) => "The cluster is healthy.".to_owned(),
            (false, None) => format!("The cluster is unhealthy.\n{}", self.problems.join("\n")),
            (false, Some(effect)) => format!("The cluster is unhealthy: {effect}.\n{}", self.problems.join("\n")),
        };
        warnings.chain([verdict]).collect()
    }
}
