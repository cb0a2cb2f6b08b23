//! The two families of variables by which a store is opened, and which its errors name.

/// Where secrets are looked up, by the name of their variable.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Whose settings a store was opened with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Settings {
    /// `OGEL_REMOTE`, `OGEL_S3_…`
    First,
    /// `OGEL_SECOND_REMOTE`, `OGEL_SECOND_S3_…`
    Second,
}

impl Settings {
    /// A text that names settings of the first store, with those of this one instead.
    pub(crate) fn named_in(self, text: &str) -> String {
        match self {
            Settings::First => text.to_owned(),
            Settings::Second => text
                .replace("OGEL_REMOTE (--remote)", "OGEL_SECOND_REMOTE")
                .replace("OGEL_REMOTE", "OGEL_SECOND_REMOTE")
                .replace("OGEL_S3_", "OGEL_SECOND_S3_")
                .replace("OGEL_GCS_", "OGEL_SECOND_GCS_")
                .replace("OGEL_AZURE_", "OGEL_SECOND_AZURE_"),
        }
    }

    pub(crate) fn variable(self, variables: Variables<'_>, of_first: &str) -> Option<String> {
        variables(&self.named_in(of_first)).filter(|value| !value.is_empty())
    }
}
