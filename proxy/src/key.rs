//! What a client has said and proven at its login. Clients with equal keys share servers.

use std::collections::BTreeMap;

use ogel_pgwire::scram::Keys;

/// What servers must have in common for a client to go on with another one.
#[derive(PartialEq, Eq)]
pub struct Key {
    /// Start-up parameters, user and database among them: `RESET` goes back to them. Whoever shares servers tells them its own `application_name`.
    pub parameters: BTreeMap<String, String>,
    /// What was proven: an old password opens nothing.
    pub keys: Keys,
}

impl Key {
    /// The database and the role.
    pub fn names(&self) -> (String, String) {
        let role = self.parameters.get("user").cloned().unwrap_or_default();
        (self.parameters.get("database").unwrap_or(&role).clone(), role)
    }

    /// The same for all who only call themselves differently, and how this client does. PostgreSQL changes other names than these.
    pub fn without_name(&self) -> (Self, String) {
        let is_plain = |name: &&mut String| name.len() < 64 && name.bytes().all(|byte| (b' '..=b'~').contains(&byte));
        let (mut parameters, keys) = (self.parameters.clone(), self.keys.clone());
        let name = parameters.get_mut("application_name").filter(is_plain).map(std::mem::take);
        (Self { parameters, keys }, name.unwrap_or_default())
    }
}
