//! Prints the advice in a message on its own line.
//!
//! Services append advice as `; hint: ...`, so that a message remains a single line in logs and JSON.

const MARKER: &str = "; hint: ";

/// Formats an error and its causes, with all hints after the last cause.
pub fn error_text(error: &anyhow::Error) -> String {
    let (mut messages, mut hints) = (Vec::new(), String::new());
    for cause in error.chain() {
        let mut message = cause.to_string();
        if let Some(start) = message.find(MARKER) {
            hints += &message.split_off(start);
        }
        messages.push(message);
    }
    messages.join(": ") + &hints
}

/// The message with `hint` instead of its own hints.
pub fn replace(message: &str, hint: &str) -> String {
    format!("{}{MARKER}{hint}", message.split(MARKER).next().unwrap_or_default())
}

/// Replaces the control characters other than tabs and line breaks. Names and logs contain text that tenants choose,
/// which must not control the terminal.
pub fn printable(text: &str) -> String {
    text.replace(|one: char| one.is_control() && !"\t\n".contains(one), " ")
}

/// Turns each hint, which extends to the end of its line, into a sentence on a separate line.
pub fn on_separate_lines(text: &str) -> String {
    let mut lines = Vec::new();
    for line in text.split('\n') {
        let mut parts = line.split(MARKER);
        lines.extend(parts.next().map(str::to_owned));
        for hint in parts {
            let (first, rest) = hint.split_at_checked(1).unwrap_or(("", hint));
            let period = if hint.ends_with(['.', '?']) { "" } else { "." };
            lines.push(format!("hint: {}{rest}{period}", first.to_ascii_uppercase()));
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_follow_the_last_cause() {
        let error = anyhow::anyhow!("no such file; hint: did you mean b?").context("could not read a; hint: run `x`");
        let expected = "could not read a: no such file\nhint: Run `x`.\nhint: Did you mean b?";
        assert_eq!(on_separate_lines(&error_text(&error)), expected);
    }

    #[test]
    fn other_lines_are_unchanged() {
        assert_eq!(on_separate_lines("a; hint: ändern\n\nb; c\n"), "a\nhint: ändern.\n\nb; c\n");
    }
}
