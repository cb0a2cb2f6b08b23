use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use jiff::SignedDuration;
use ogel_diagnostics::cluster::{
    DiagnosticCheck,
    DiagnosticStatus::{self, Warning},
};

use super::{
    event::FindingState::{self, Open, Resolved},
    outbox::MAX_WAITING,
    outcome::{Failure, FailureKind},
    *,
};

fn finding(status: DiagnosticStatus, check: &str, subject: &str, project: Option<&str>) -> Finding {
    let (check, subject) = (check.into(), subject.into());
    let result = DiagnosticCheck { check, subject, status, detail: "detail".into(), hint: Some("remedy".into()) };
    Finding { project: project.map(Into::into), result }
}

fn quorum() -> Vec<Finding> {
    vec![finding(Failed, "quorum", "cluster", None)]
}

fn computes(numbers: std::ops::Range<i64>) -> Vec<Finding> {
    numbers.map(|number| finding(Failed, "compute", "shop/main", Some(&format!("p{number}")))).collect()
}

/// Assesses every 10 seconds, and delivers every 5.
struct Simulation {
    notifier: Notifier,
    seconds: i64,
    is_down: bool,
    /// Takes the seconds since the start.
    respond: fn(i64, &Attempt) -> Outcome,
    /// The recipient and the events of each accepted message, for a destination with two recipients.
    accepted: Vec<(usize, Vec<Event>)>,
    /// The time, the destination and the contents of each attempt.
    attempts: Vec<(i64, i64, Delivery)>,
}

impl Simulation {
    fn of(subscribers: Vec<Subscriber>) -> Self {
        let mut notifier = Notifier::default();
        notifier.set_subscribers(subscribers);
        Self {
            notifier,
            seconds: 0,
            is_down: false,
            respond: |_, _| Ok(Vec::new()),
            accepted: Vec::new(),
            attempts: Vec::new(),
        }
    }

    fn new() -> Self {
        Self::of(vec![Subscriber::default()])
    }

    /// `found` takes the seconds since this call.
    fn run(&mut self, seconds: i64, found: impl Fn(i64) -> Vec<Finding>) {
        for second in (0..seconds).step_by(5) {
            let now = Timestamp::UNIX_EPOCH + SignedDuration::from_secs(self.seconds);
            if second % 10 == 0 {
                self.notifier.observe(now, found(second));
            }
            for attempt in self.notifier.begin_due(now, 10) {
                let outcome = if self.is_down { Err("down".into()) } else { (self.respond)(self.seconds, &attempt) };
                if let (Ok(refused), Delivery::Message(message)) = (&outcome, &attempt.delivery) {
                    let has_it = |one: &usize| attempt.recipients.contains(*one) && refused.iter().all(|r| r.0 != *one);
                    self.accepted.extend((0..2).filter(has_it).map(|one| (one, message.events.clone())));
                }
                self.notifier.record(&attempt, now, outcome);
                self.attempts.push((self.seconds, attempt.destination, attempt.delivery));
            }
            self.seconds += 5;
        }
    }

    fn restart(&mut self) {
        let subscribers = self.notifier.subscribers.clone();
        self.notifier = serde_json::from_str(&serde_json::to_string(&self.notifier).unwrap()).unwrap();
        self.notifier.set_subscribers(subscribers);
    }

    fn messages(&self, destination: i64) -> Vec<&Message> {
        let of_destination = self.attempts.iter().filter(|(_, id, _)| *id == destination);
        let messages = of_destination.filter_map(|(.., delivery)| match delivery {
            Delivery::Message(message) => Some(message),
            Delivery::Heartbeat => None,
        });
        messages.collect()
    }

    fn events(&self, destination: i64) -> Vec<(FindingState, &str)> {
        let events = self.messages(destination).into_iter().flat_map(|message| &message.events);
        events.map(|event| (event.state, event.check.as_str())).collect()
    }

    fn received(&self, recipient: usize) -> Vec<(FindingState, &str)> {
        let events = self.accepted.iter().filter(|(one, _)| *one == recipient).flat_map(|(_, events)| events);
        events.map(|event| (event.state, event.check.as_str())).collect()
    }

    fn times(&self, destination: i64) -> Vec<i64> {
        self.attempts.iter().filter(|(_, id, _)| *id == destination).map(|(time, ..)| *time).collect()
    }
}

#[test]
fn a_finding_causes_one_message_when_it_begins_and_one_when_it_ends() {
    let mut run = Simulation::new();
    run.run(100, |second| if second == 0 { quorum() } else { Vec::new() });
    assert_eq!(run.events(0), []);
    for _ in 0..2 {
        run.run(300, |_| quorum());
        run.run(100, |_| Vec::new());
    }
    assert_eq!(run.events(0), [(Open, "quorum"), (Resolved, "quorum")].repeat(2));
    assert_eq!(run.times(0), [110, 410, 510, 810]);
    let ids = |id: fn(&Message) -> &String| BTreeSet::from_iter(run.messages(0).into_iter().map(id)).len();
    assert_eq!((ids(|message| &message.id), ids(|message| &message.events[0].id)), (4, 1));
}

#[test]
fn a_flapping_finding_causes_few_messages() {
    for period in [10, 20, 60, 240, 900] {
        let mut run = Simulation::new();
        run.run(6 * 3600, |second| if second / period % 2 == 0 { quorum() } else { Vec::new() });
        assert_eq!(run.events(0).last(), Some(&(Open, "quorum")), "period {period}");
        run.run(1900, |_| Vec::new());
        assert_eq!(run.events(0).last(), Some(&(Resolved, "quorum")), "period {period}");
        assert!(run.attempts.len() <= 8, "period {period}: {:?}", run.times(0));
    }
}

#[test]
fn a_thousand_failing_projects_cause_at_most_ten_messages() {
    for spread in [1, 400] {
        let mut run = Simulation::new();
        let share = |second: i64| (second * 1000 / spread).min(1000);
        run.run(spread + 30, |second| computes(0..share(second)));
        let outage = run.seconds;
        run.run(spread + 2200, |second| computes(share(second)..1000));
        assert!(run.attempts.len() <= 10 && run.times(0)[0] <= 20, "spread {spread}: {:?}", run.times(0));
        assert!(run.times(0).iter().any(|time| *time > outage));
        assert_eq!(run.events(0).iter().filter(|(state, _)| *state == Resolved).count(), 1000);
    }
}

#[test]
fn failing_projects_do_not_delay_a_finding_of_another_check() {
    let mut run = Simulation::new();
    run.run(400, |second| computes(0..second));
    run.run(20, |_| [computes(0..400), vec![finding(Warning, "slot", "a/main", Some("a"))]].concat());
    assert!(run.events(0).contains(&(Open, "slot")));
    run.run(20, |_| [computes(0..400), quorum()].concat());
    assert_eq!(run.messages(0).last().unwrap().events[0].check, "quorum");
}

#[test]
fn a_message_is_retried_with_its_id_across_a_restart() {
    let mut run = Simulation::new();
    run.is_down = true;
    run.run(100, |_| quorum());
    run.run(900, |_| vec![finding(Failed, "disk", "pageserver", None)]);
    assert_eq!(run.times(0), [10, 15, 25, 45, 85, 145, 265, 565, 865]);
    assert_eq!(run.notifier.state_of(0).error.as_deref(), Some("down"));
    run.restart();
    run.is_down = false;
    run.run(50, |_| Vec::new());
    let messages = run.messages(0);
    assert!(messages.len() == 11 && messages[..10].iter().all(|message| message.id == messages[0].id));
    assert_eq!(run.events(0)[10..], [(Open, "disk"), (Resolved, "quorum")]);
    run.run(20, |_| Vec::new());
    assert_eq!((run.events(0)[12], run.notifier.state_of(0).waiting), ((Resolved, "disk"), 0));
}

fn failure(kind: FailureKind) -> Failure {
    Failure { kind, reason: "refused".into() }
}

fn events_of(attempt: &Attempt) -> &[Event] {
    let Delivery::Message(message) = &attempt.delivery else { panic!("not a message") };
    &message.events
}

#[test]
fn a_refused_message_is_split_and_delays_no_other() {
    let mut run = Simulation::new();
    run.respond = |_, attempt| match events_of(attempt) {
        events if events.len() > 100 || events.iter().any(|one| one.check == "disk") => {
            Err(failure(FailureKind::Refused))
        }
        _ => Ok(Vec::new()),
    };
    let found = [computes(0..1000), vec![finding(Failed, "disk", "pageserver", None)]].concat();
    run.run(30, |_| found.clone());
    run.run(15, |_| [found.clone(), quorum()].concat());
    assert_eq!(run.received(0), [(Open, "quorum")]);
    run.restart();
    run.run(600, |_| [found.clone(), quorum()].concat());
    assert_eq!(run.received(0)[1..], [(Open, "compute")].repeat(1000));
    let state = run.notifier.state_of(0);
    assert_eq!((state.waiting, state.error.as_deref()), (1, Some("refused")));
    // The end replaces the refused beginning, and is dropped after a day.
    run.run(25 * 3600, |_| Vec::new());
    let state = run.notifier.state_of(0);
    assert_eq!((state.waiting, state.error, run.received(0).len()), (0, None, 2002));
}

#[test]
fn a_receiver_that_refused_everything_gets_few_messages_after_its_repair() {
    let mut run = Simulation::new();
    run.respond = |second, _| if second < 3000 { Err(failure(FailureKind::Refused)) } else { Ok(Vec::new()) };
    run.run(3400, |_| computes(0..100));
    assert_eq!(run.received(0), [(Open, "compute")].repeat(100));
    assert_eq!(run.accepted.len(), 2 * 2);
}

#[test]
fn a_refused_recipient_catches_up_and_the_other_gets_no_duplicate() {
    let mut run = Simulation::new();
    run.respond = |second, attempt| match &attempt.recipients {
        recipients if second >= 400 || !recipients.contains(1) => Ok(Vec::new()),
        Recipients::Only(_) => Err(failure(FailureKind::NoMailbox)),
        Recipients::AllExcept(_) => Ok(vec![(1, failure(FailureKind::NoMailbox))]),
    };
    run.run(300, |_| quorum());
    assert_eq!((run.times(0), run.notifier.state_of(0).error.is_some()), (vec![10], true));
    run.restart();
    run.run(200, |_| Vec::new());
    assert_eq!((run.received(0), run.received(1)), (vec![(Open, "quorum"), (Resolved, "quorum")], vec![]));
    run.run(60, |_| computes(0..1));
    let attempts = run.attempts.len();
    run.run(60, |_| Vec::new());
    let [mut first, mut second] = [0, 1].map(|recipient| run.received(recipient));
    first.sort();
    second.sort();
    assert_eq!((first.len(), &first, run.notifier.state_of(0).error), (4, &second, None));
    assert_eq!(run.attempts.len(), attempts + 1, "the recipients share a message again");
}

#[test]
fn a_server_can_request_a_pause_or_the_end_of_requests() {
    let mut run = Simulation::of(vec![Subscriber::default(), Subscriber { id: 1, ..Subscriber::default() }]);
    run.respond =
        |_, attempt| Err(failure([FailureKind::Throttled(120), FailureKind::Gone][attempt.destination as usize]));
    run.run(300, |_| quorum());
    run.notifier.retry_now(1);
    run.run(5, |_| quorum());
    assert_eq!((run.times(0), run.times(1)), (vec![10, 130, 250], vec![10, 300]));
}

#[test]
fn a_slow_attempt_is_reported_but_not_repeated() {
    let mut run = Simulation::new();
    run.run(10, |_| quorum());
    let now = Timestamp::UNIX_EPOCH + SignedDuration::from_secs(10);
    run.notifier.observe(now, quorum());
    let [attempt] = &run.notifier.begin_due(now, 10)[..] else { panic!("one attempt is due") };
    run.run(100, |_| quorum());
    assert!(run.attempts.is_empty() && run.notifier.state_of(0).error.is_some());
    run.notifier.record(attempt, now, Ok(Vec::new()));
    assert_eq!((run.notifier.state_of(0).error, run.notifier.state_of(0).waiting), (None, 0));
}

#[test]
fn the_saved_state_of_release_0_5_is_read() {
    let now = Timestamp::UNIX_EPOCH;
    let message = Message::new(0, now, vec![Event::opening(quorum().remove(0), now)], 0);
    let groups = serde_json::json!({ "compute Open": { "messages": 1, "sent_at": now } });
    let outbox = serde_json::json!({ "message": message, "waiting": {}, "dropped": 0, "groups": groups });
    let saved = serde_json::json!({ "tracker": { "entries": {} }, "outboxes": { "0": outbox } }).to_string();
    assert_eq!(serde_json::from_str::<Notifier>(&saved).unwrap().state_of(0).waiting, 1);
}

#[test]
fn a_full_queue_counts_what_it_drops_and_keeps_the_findings_of_the_cluster() {
    let mut run = Simulation::new();
    run.is_down = true;
    run.run(20, |_| computes(0..1));
    run.run(20, |_| computes(0..MAX_WAITING as i64 + 51));
    run.run(20, |_| [computes(0..MAX_WAITING as i64 + 51), quorum()].concat());
    assert_eq!(run.notifier.state_of(0).waiting, MAX_WAITING + 2);
    run.is_down = false;
    run.run(60, |_| [computes(0..MAX_WAITING as i64 + 51), quorum()].concat());
    let last = *run.messages(0).last().unwrap();
    assert_eq!((last.dropped, &*last.events[0].check), (50, "quorum"));
    assert!(format::chat("ops", last).chars().count() < 2000 && format::mail("ops", last, "a@b", &[]).len() < 100_000);
}

#[test]
fn a_finding_that_cannot_be_checked_is_not_resolved() {
    let cases = [
        (finding(Failed, "job", "upload of pageserver a:1", None), finding(Failed, "service", "pageserver a:1", None)),
        (finding(Warning, "slot", "shop/main", Some("p")), finding(Warning, "catalog", "control-plane", None)),
        (finding(Failed, "quorum", "cluster", None), finding(Failed, "health", "control-plane", None)),
        (finding(Warning, "expiry", "proxy", None), finding(Failed, "expiry", "proxy", None)),
    ];
    for (hidden, cause) in cases {
        let mut run = Simulation::new();
        run.run(20, |_| vec![hidden.clone()]);
        run.run(600, |_| vec![cause.clone()]);
        assert_eq!(run.events(0), [(Open, &*hidden.result.check), (Open, &*cause.result.check)]);
        run.run(60, |_| Vec::new());
        assert_eq!(run.events(0).len(), 4);
    }
}

#[test]
fn a_destination_of_a_project_learns_nothing_about_other_projects() {
    let of_project = Subscriber { id: 1, project: Some("p1".into()), ..Subscriber::default() };
    let mut run = Simulation::of(vec![Subscriber::default()]);
    let found = [computes(0..3), quorum(), vec![finding(Warning, "slot", "shop/main", Some("p1"))]].concat();
    run.run(20, |_| found.clone());
    let failures_only = Subscriber { id: 2, failures_only: true, ..of_project.clone() };
    run.notifier.set_subscribers(vec![Subscriber::default(), of_project, failures_only]);
    run.run(20, |_| found.clone());
    assert_eq!(run.events(0).len(), 5);
    assert_eq!(run.events(1), [(Open, "cluster"), (Open, "compute"), (Open, "slot")]);
    assert_eq!(run.events(2), run.events(1)[..2]);
    assert_ne!(run.messages(1)[0].events[0].detail, "detail");
}

#[test]
fn a_heartbeat_stops_while_the_cluster_is_unhealthy_or_not_assessed() {
    let heartbeat = Subscriber { is_heartbeat: true, ..Subscriber::default() };
    let mut run =
        Simulation::of(vec![heartbeat.clone(), Subscriber { id: 1, project: Some("p1".into()), ..heartbeat }]);
    run.run(120, |_| vec![finding(Warning, "slot", "shop/main", Some("p1"))]);
    run.run(120, |_| computes(0..1));
    run.run(120, |_| quorum());
    run.run(10, |_| Vec::new());
    assert_eq!((run.times(0), run.times(1)), (vec![0, 60, 360], vec![0, 60, 120, 180, 360]));
    assert!(run.notifier.begin_due(Timestamp::UNIX_EPOCH + SignedDuration::from_secs(600), 10).is_empty());
}

#[test]
fn text_from_tenants_becomes_neither_markup_nor_a_header() {
    for name in ["a\r\nBcc: x@example.com\r\n.\r\n``` <!channel> @all \u{202e}é", "=?utf-8?B?DQpCY2M6?="] {
        let mut run = Simulation::new();
        run.run(20, |_| vec![finding(Failed, "compute", name, Some("p"))]);
        let message = run.messages(0)[0];
        assert!(!message.events[0].subject.contains(['\r', '\n', '\u{202e}']));

        let chat: serde_json::Value = serde_json::from_str(&format::chat("ops", message)).unwrap();
        let text = chat["text"].as_str().unwrap();
        assert!(text.matches('`').count() == 6 && !text.contains('<') && !text.contains("@all"), "{text}");

        let mail = format::mail("ops", message, "ogel@example.com", &["ops@example.com".into()]);
        assert!(mail.is_ascii() && mail.lines().all(|line| line.len() <= 76 && !line.starts_with("Bcc")), "{mail}");
        let words = mail.split_whitespace().filter_map(|word| word.strip_prefix("=?utf-8?B?")?.strip_suffix("?="));
        let subject = String::from_utf8(words.flat_map(|word| BASE64.decode(word).unwrap()).collect()).unwrap();
        assert!(subject.contains(&message.events[0].subject), "{subject}");
    }
}
