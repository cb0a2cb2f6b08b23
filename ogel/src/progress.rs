//! Progress messages and warnings.

use std::io::Write;

use crate::layout::advise;

/// Progress goes to standard error, so that scripts can read the answer.
pub fn say(text: &str) {
    let _nobody_may_listen = writeln!(std::io::stderr(), "ogel: {}", advise(text));
}
