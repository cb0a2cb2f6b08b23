//! Gives restored objects their old privileges, and verifies them before the commit.

use control_plane_catalog::problem::Problem;
use row_history::definitions::{self, Actor, Definition, Verdict};

use super::connection::{Connection, Failure};

/// Returns a warning for each object that could not be verified. Fails if one differs from its original.
pub(super) async fn complete(connection: &mut Connection, originals: &[Definition]) -> Result<Vec<String>, Failure> {
    if originals.is_empty() {
        return Ok(Vec::new());
    }
    let query = definitions::of_namesakes(originals);
    let mut restored: Vec<Definition> = connection.json(&query).await?;
    for actor in [Actor::Session, Actor::Grantor] {
        for correct in [Definition::revoke_surplus, Definition::grant_missing] {
            let sql: String = originals.iter().zip(&restored).map(|(old, new)| correct(old, new, actor)).collect();
            if !sql.is_empty() {
                connection.execute(&sql).await?;
                restored = connection.json(&query).await?;
            }
        }
    }
    let mut warnings = Vec::new();
    for (old, new) in originals.iter().zip(&restored) {
        match old.compare(new) {
            Verdict::Equal => {}
            Verdict::Unverified => warnings.push(format!("could not verify the restored definition of {}", old.title)),
            Verdict::Different(aspect) => {
                return Err(Problem::rule(format!(
                    "could not restore the {aspect} of {}, so nothing was changed; hint: `ogel history XID` prints the \
                     old definitions",
                    old.title
                ))
                .into());
            }
        }
    }
    Ok(warnings)
}
