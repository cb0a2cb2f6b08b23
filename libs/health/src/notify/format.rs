//! Formats a message for each type of destination. Subjects, details and hints contain text from tenants, which must
//! not become markup or a header (G5). `name` is the destination's name, which contains no special characters.

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use ogel_diagnostics::cluster::DiagnosticStatus::Failed;
use serde_json::json;

use super::event::{Event, FindingState, Message};

/// Discord, the strictest of the compatible services, accepts 2,000 characters including the headline.
const CHAT_BYTES: usize = 1700;
const MAIL_BYTES: usize = 50_000;
const TEST_TEXT: &str = "This destination receives notifications. No action is needed.";
/// An encoded word of this many bytes fits on a line of 76 characters, also after `Subject: `.
const WORD_BYTES: usize = 39;
const MAX_PLAIN_SUBJECT: usize = 200;

/// The body of a request that follows the Standard Webhooks specification.
pub fn webhook(name: &str, message: &Message) -> String {
    let kind = if message.events.is_empty() { "test" } else { "health.changed" };
    let data = json!({ "destination": name, "findings": message.events, "dropped": message.dropped });
    json!({ "type": kind, "timestamp": message.created_at, "data": data }).to_string()
}

/// The body for an incoming webhook of Slack. Tenants' text appears only within a code block.
pub fn chat(name: &str, message: &Message) -> String {
    // Some compatible services notify for `@everyone` even within a code block.
    let escape = |text: String| {
        let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        text.replace('`', "'").replace('@', "@\u{200b}")
    };
    let text = format!("OgelBase ({name}): {}\n```\n{}\n```", counts(message), list(message, CHAT_BYTES, escape));
    json!({ "text": text, "unfurl_links": false, "unfurl_media": false }).to_string()
}

/// A complete e-mail in ASCII. The caller has validated the addresses.
pub fn mail(name: &str, message: &Message, from: &str, to: &[String]) -> String {
    let topic = match message.events.as_slice() {
        [event] => title(event),
        _ => counts(message),
    };
    let headers = [
        format!("From: {from}"),
        format!("To: {}", to.join(",\r\n ")),
        format!("Subject: {}", header_text(&format!("OgelBase ({name}): {topic}"))),
        format!("Date: {}", message.created_at.strftime("%a, %d %b %Y %H:%M:%S +0000")),
        format!("Message-ID: <{}@{}>", message.id, from.rsplit('@').next().unwrap_or_default()),
        "Auto-Submitted: auto-generated\r\nMIME-Version: 1.0".into(),
        "Content-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding: base64".into(),
    ];
    let body = (list(message, MAIL_BYTES, |text| text) + "\n").replace('\n', "\r\n");
    let lines = Vec::from_iter(body.as_bytes().chunks(57).map(|line| BASE64.encode(line)));
    format!("{}\r\n\r\n{}", headers.join("\r\n"), lines.join("\r\n"))
}

/// Encodes the text as RFC 2047 specifies, unless it is short, printable ASCII that a reader would not decode.
fn header_text(text: &str) -> String {
    if text.len() <= MAX_PLAIN_SUBJECT && text.bytes().all(|byte| matches!(byte, b' '..=b'~')) && !text.contains("=?") {
        return text.to_owned();
    }
    let mut words: Vec<String> = Vec::new();
    for character in text.chars() {
        match words.last_mut().filter(|word| word.len() + character.len_utf8() <= WORD_BYTES) {
            Some(word) => word.push(character),
            None => words.push(character.into()),
        }
    }
    Vec::from_iter(words.iter().map(|word| format!("=?utf-8?B?{}?=", BASE64.encode(word)))).join("\r\n ")
}

fn label(event: &Event) -> &'static str {
    match event.state {
        FindingState::Resolved => "resolved",
        FindingState::Open if event.status == Failed => "failure",
        FindingState::Open => "warning",
    }
}

fn title(event: &Event) -> String {
    format!("{}: {} ({})", label(event), event.subject, event.check)
}

/// Such as "2 failures, 1 resolved". It contains no text from tenants.
fn counts(message: &Message) -> String {
    let parts = ["failure", "warning", "resolved"].into_iter().filter_map(|wanted| {
        let count = message.events.iter().filter(|event| label(event) == wanted).count();
        let plural = if count > 1 && wanted != "resolved" { "s" } else { "" };
        (count > 0).then(|| format!("{count} {wanted}{plural}"))
    });
    if message.events.is_empty() { "test message".into() } else { Vec::from_iter(parts).join(", ") }
}

fn paragraph(event: &Event) -> String {
    let Event { detail, hint, began_at, .. } = event;
    let project = event.project.as_ref().map(|id| format!("\nproject: {id}")).unwrap_or_default();
    let rest = match event.ended_at {
        Some(ended_at) => format!("was: {detail}{project}\nfrom {began_at:.0} to {ended_at:.0}"),
        None => {
            let hint = hint.as_ref().map(|hint| format!("\nhint: {hint}")).unwrap_or_default();
            format!("{detail}{hint}{project}\nsince {began_at:.0}")
        }
    };
    format!("{}\n{rest}", title(event))
}

/// As many events as fit into `max_bytes`, but at least a part of the first, and the number of the others.
fn list(message: &Message, max_bytes: usize, escape: impl Fn(String) -> String) -> String {
    let (mut paragraphs, mut bytes) = (Vec::new(), 0);
    for mut text in message.events.iter().map(|event| escape(paragraph(event))) {
        bytes += text.len() + 2;
        if bytes > max_bytes && !paragraphs.is_empty() {
            break;
        }
        text.truncate((0..=max_bytes).rev().find(|end| text.is_char_boundary(*end)).unwrap_or_default());
        paragraphs.push(text);
    }
    match (message.events.len() - paragraphs.len()) as u64 + message.dropped {
        0 if paragraphs.is_empty() => paragraphs.push(TEST_TEXT.into()),
        0 => {}
        more => paragraphs.push(escape(format!("and {more} more; `ogel status` lists all open findings"))),
    }
    paragraphs.join("\n\n")
}
