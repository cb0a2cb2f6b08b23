use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use jiff::SignedDuration;
use ogel_diagnostics::cluster::{
    DiagnosticCheck,
    DiagnosticStatus::{self, Warning},
};

use super::{
    event::FindingState::{self, Open, Resolved},
    outbox::MAX_WAITING,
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
    /// The time, the destination and the contents of each attempt.
    attempts: Vec<(i64, i64, Delivery)>,
}

impl Simulation {
    fn of(subscribers: Vec<Subscriber>) -> Self {
        let mut notifier = Notifier::default();
        notifier.set_subscribers(subscribers);
        Self { notifier, seconds: 0, is_down: false, attempts: Vec::new() }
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
            for (id, delivery) in self.notifier.due(now, 10) {
                self.attempts.push((self.seconds, id, delivery));
                self.notifier.record(id, now, if self.is_down { Err("down".into()) } else { Ok(()) });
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
    assert_eq!(run.notifier.state_of(0).0.error.as_deref(), Some("down"));
    run.restart();
    run.is_down = false;
    run.run(50, |_| Vec::new());
    let messages = run.messages(0);
    assert!(messages.len() == 11 && messages[..10].iter().all(|message| message.id == messages[0].id));
    assert_eq!(run.events(0)[10..], [(Open, "disk"), (Resolved, "quorum")]);
    run.run(20, |_| Vec::new());
    assert_eq!((run.events(0)[12], run.notifier.state_of(0).1), ((Resolved, "disk"), 0));
}

#[test]
fn a_full_queue_counts_what_it_drops_and_keeps_the_findings_of_the_cluster() {
    let mut run = Simulation::new();
    run.is_down = true;
    run.run(20, |_| computes(0..1));
    run.run(20, |_| computes(0..MAX_WAITING as i64 + 51));
    run.run(20, |_| [computes(0..MAX_WAITING as i64 + 51), quorum()].concat());
    assert_eq!(run.notifier.state_of(0).1, MAX_WAITING + 2);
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
    assert!(run.notifier.due(Timestamp::UNIX_EPOCH + SignedDuration::from_secs(600), 10).is_empty());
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
