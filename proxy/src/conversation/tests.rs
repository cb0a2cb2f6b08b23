use ogel_pgwire::ServerMessage;
use proptest::prelude::*;

use super::{
    model::{Server, message, texts},
    reading::Passed,
    *,
};

/// What a client sends at once: often more than one query.
fn batch() -> impl Strategy<Value = Vec<u8>> {
    let parts = prop::collection::vec(part(&["bad", "show", "set p", "deallocate a", "SELECT 1"]), 2..4);
    prop_oneof![
        2 => part(&["bad", "show", "set p", "set q", "deallocate a", "SELECT 1"]),
        1 => parts.prop_map(|parts| parts.concat()),
    ]
}

/// Up to the answer that the server is ready. `simple`: queries without parameters.
fn part(simple: &[&'static str]) -> impl Strategy<Value = Vec<u8>> + use<> {
    let name = || prop::sample::select(vec!["", "a", "b"]);
    let text = || prop::sample::select(vec!["x", "y", "bad", "odd", "whole"]);
    let of_statement = |tag| move |name: &str| message(tag, &texts(&[&format!("S{name}")]));
    let step = prop_oneof![
        (name(), text())
            .prop_map(|(name, text)| [message(b'P', &[texts(&[name, text]), vec![0, 0]].concat())].concat()),
        name().prop_map(|name| message(b'B', &[texts(&["", name]), vec![0; 6]].concat())),
        name().prop_map(of_statement(b'D')),
        name().prop_map(of_statement(b'C')),
        Just(message(b'E', b"\0\0\0\0\0")),
    ];
    // Drivers that begin anew end all statements, and prepare them again.
    let again = [
        message(b'P', &[texts(&["", "deallocate all"]), vec![0, 0]].concat()),
        message(b'B', &[0; 8]),
        message(b'E', &[0; 5]),
        message(b'P', &[texts(&["a", "z"]), vec![0, 0]].concat()),
        message(b'P', &[texts(&["b", "z"]), vec![0, 0]].concat()),
        message(b'P', &[texts(&["", "z"]), vec![0, 0]].concat()),
    ];
    let step = prop_oneof![9 => step, 1 => Just(again.concat()), 1 => Just(again[..3].concat())];
    let extended = prop::collection::vec(step, 0..5).prop_map(|steps| [steps.concat(), message(b'S', b"")].concat());
    let simple = prop::sample::select(simple.to_vec());
    prop_oneof![3 => extended, 2 => simple.prop_map(|text| message(b'Q', &texts(&[text])))]
}

/// Has a server hear what a client says, in pieces, and the client what it answers.
fn talk(conversation: &mut Conversation, server: &mut Server, remains: &Remains, said: &[u8], piece: usize) -> Vec<u8> {
    let mut to_server = conversation.meet(remains).to_vec();
    let mut heard = Vec::new();
    let mut answer = |conversation: &mut Conversation, bytes: &[u8]| {
        for bytes in server.hear(bytes).chunks(piece) {
            heard.extend_from_slice(conversation.server_says(bytes).of(bytes));
        }
    };
    answer(conversation, &std::mem::take(&mut to_server));
    to_server.extend_from_slice(&conversation.closings(said.is_empty()));
    for mut said in said.chunks(piece) {
        loop {
            let (passed, taken) = conversation.client_says(said);
            to_server.extend_from_slice(passed.of(said));
            if !conversation.is_holding_client() {
                break;
            }
            said = &said[taken..];
            answer(conversation, &std::mem::take(&mut to_server));
            assert!(!conversation.is_holding_client(), "{conversation:?}");
        }
    }
    answer(conversation, &to_server);
    heard
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    /// Two clients share two servers, while tables change, and hear what they would hear from one of their own.
    #[test]
    fn a_client_cannot_tell_that_it_changes_servers(
        turns in prop::collection::vec((0..2usize, 0..2usize, prop::sample::select(vec!["int", "int", "text"]), batch()), 1..30),
        piece in prop::sample::select(vec![1usize, 2, 3, 7, 1000]),
    ) {
        let mut shared = [(); 2].map(|()| (Server::default(), Remains::default()));
        let mut clients = [(); 2].map(|()| (Conversation::new(true, [0; 4]), Server::default()));
        for (client, server, columns, batch) in turns {
            let ((conversation, own), (server, remains)) = (&mut clients[client], &mut shared[server]);
            (server.columns, own.columns) = (columns, columns);
            let heard = talk(conversation, server, remains, &batch, piece);
            let expected = own.hear(&batch);
            // The client's own server reports what the client has set too, which a conversation leaves out.
            let expected = Conversation::new(true, [0; 4]).server_says(&expected).of(&expected).to_vec();
            prop_assert_eq!(String::from_utf8_lossy(&heard), String::from_utf8_lossy(&expected));
            prop_assert!(conversation.is_free(), "{:?}", conversation);
            *remains = conversation.leave();
        }
    }

    /// Whatever comes, in whatever pieces: what it does not understand passes as it is.
    #[test]
    fn any_bytes_are_survived(client: Vec<u8>, server: Vec<u8>) {
        let mut conversation = Conversation::new(true, [0; 4]);
        conversation.client_says(&client);
        conversation.server_says(&server);
    }
}

fn parse(name: &str) -> Vec<u8> {
    message(b'P', &[texts(&[name, "x"]), vec![0, 0]].concat())
}

/// Binds a statement, and runs it.
fn run(name: &str, describes: bool) -> Vec<u8> {
    let bind = message(b'B', &[texts(&["", name]), vec![0; 6]].concat());
    let describe = if describes { message(b'D', b"P\0") } else { Vec::new() };
    [bind, describe, message(b'E', &[0; 5]), message(b'S', b"")].concat()
}

/// Clients read rows by what they were told when they prepared the statement, or when they ran it for the first time.
#[test]
fn a_statement_that_returns_other_columns_by_now_is_refused_as_by_a_server_of_ones_own() {
    let refusal = [checks::refusal().to_vec(), message(b'Z', b"I")].concat();
    let sync = message(b'S', b"");
    let by_statement = [parse("a"), message(b'D', b"Sa\0"), sync.clone()].concat();
    let by_portal = [parse("a"), run("a", true)].concat();
    for first in [by_statement, by_portal] {
        let server = |columns| Server::new(columns, 0);
        let mut conversation = Conversation::new(true, [0; 4]);
        let mut say = |server: &mut Server, said: &[u8]| {
            let heard = talk(&mut conversation, server, &Remains::default(), said, 1000);
            assert!(conversation.is_free());
            conversation.leave();
            heard
        };
        say(&mut server("int"), &first);
        assert!(say(&mut server("int"), &run("a", false)).starts_with(b"2"), "the same columns");
        // The statement is also refused behind others, which are more than a client says at once.
        let long = [parse("b"), vec![run("b", false); 50].concat(), run("a", false)].concat();
        assert!(say(&mut server("text"), &long).ends_with(&refusal));
        let mut other = server("text");
        assert_eq!(say(&mut other, &run("a", false)), refusal);
        let mut other = server("text");
        assert!(say(&mut other, &run("a", true)).starts_with(b"2"), "it hears what it gets");
        // A client that prepares the statement anew goes on.
        let again = [message(b'C', b"Sa\0"), parse("a"), message(b'D', b"Sa\0"), run("a", false)].concat();
        let heard = say(&mut server("int"), &again);
        assert!(heard.starts_with(b"3") && !heard.windows(3).any(|part| part == b"Mno" || part == b"Mca"), "{heard:?}");
    }
}

/// A client sends its values as it was told to.
#[test]
fn the_parameters_of_a_statement_keep_their_types() {
    let mut conversation = Conversation::new(true, [0; 4]);
    let described = [message(b'D', b"Sa\0"), message(b'S', b"")].concat();
    let mut say = |parameter, said: &[u8]| {
        let mut server = Server::new("", parameter);
        let heard = talk(&mut conversation, &mut server, &Remains::default(), said, 1000);
        conversation.leave();
        heard
    };
    let told = say(23, &[parse("a"), described.clone()].concat());
    assert!(told.ends_with(&say(20, &described)));
}

#[test]
fn a_session_is_free_between_its_transactions_only() {
    let parse = [texts(&["", "SELECT $1"]), vec![0, 0]].concat();
    let mark = [message(b'C', b"Sogel marks\0"), message(b'S', b"")].concat();
    let steps: [(bool, Vec<u8>, bool); 19] = [
        (true, message(b'Q', b"SELECT 1\0"), false),
        (false, [message(b'D', &[7; 300]), message(b'C', b"SELECT 1\0")].concat(), false),
        (false, message(b'Z', b"I"), true),
        (true, [message(b'P', &parse), message(b'H', b"")].concat(), false),
        (false, message(b'1', b""), false),
        (true, [message(b'S', b""), message(b'Q', b"BEGIN\0")].concat(), false),
        (false, message(b'Z', b"I"), false),
        (false, [message(b'C', b"BEGIN\0"), message(b'Z', b"T")].concat(), false),
        (true, message(b'Q', b"COMMIT\0"), false),
        (false, [message(b'N', b"later"), message(b'Z', b"I")].concat(), true),
        // A copy by the extended protocol, with a Sync that is ignored.
        (true, [message(b'E', b"\0\0\0\0\0"), message(b'S', b"")].concat(), false),
        (false, message(b'G', b"\0\0\0"), false),
        (true, [message(b'd', b"a row"), message(b'c', b""), message(b'S', b"")].concat(), false),
        (false, [message(b'C', b"COPY 1\0"), message(b'Z', b"I")].concat(), false),
        (false, [message(b'3', b""), message(b'Z', b"I")].concat(), true),
        (false, message(b'S', &texts(&["ogel.session", "LISTEN"])), false),
        (false, message(b'S', &texts(&["ogel.session", ""])), true),
        (false, message(b'S', &texts(&["ogel.empty_database", "shop"])), true),
        (true, message(b'X', b""), true),
    ];
    for piece in [1, 2, 3, 7, 1000] {
        let mut conversation = Conversation::new(true, [0; 4]);
        for (by_client, bytes, expected) in &steps {
            let mut passed = Vec::new();
            for bytes in bytes.chunks(piece) {
                let said = if *by_client { conversation.client_says(bytes).0 } else { conversation.server_says(bytes) };
                passed.extend_from_slice(said.of(bytes));
            }
            assert_eq!(conversation.is_free(), *expected, "{bytes:?} in pieces of {piece}");
            let is_for_the_proxy = b"X3".contains(&bytes[0]) || bytes.windows(5).any(|window| window == b"ogel.");
            let expected = if is_for_the_proxy { &[][..] } else { &bytes[..] };
            assert_eq!(passed, [expected, if bytes[0] == b'd' { &mark } else { &[] }].concat());
        }
        assert!(conversation.has_left());
        assert_eq!(conversation.take_database_to_empty().as_deref(), Some(&b"shop"[..]));
    }
}

/// The query fails alone however long it is, and wherever it is cut.
#[test]
fn a_query_that_gets_no_server_fails_alone() {
    let long = texts(&[&"x".repeat(3000)]);
    let parse = message(b'P', &[&b"\0"[..], &long, &[0, 0]].concat());
    let close = message(b'C', b"Sa\0");
    let sync = message(b'S', b"");
    let tags = |mut said: &[u8]| {
        let mut tags = Vec::new();
        while let Some(tag) = said.first() {
            tags.push(*tag);
            said = &said[1 + u32::from_be_bytes(said[1..5].try_into().unwrap()) as usize..];
        }
        String::from_utf8(tags).unwrap()
    };
    for (said, expected) in [
        (message(b'Q', &long), "EZ"),
        ([&close[..], &parse, &run("", true)].concat(), "3EZ"),
        ([&parse[..], &close, &message(b'H', b""), &sync].concat(), "EZ"),
        ([&close[..], &sync].concat(), "3Z"),
    ] {
        for piece in [1, 7, 1024, 10_000] {
            let mut conversation = Conversation::new(true, [0; 4]);
            talk(&mut conversation, &mut Server::default(), &Remains::default(), &super::tests::parse("a"), 1000);
            conversation.leave();
            let mut refusing = Refusing::new(ServerMessage::fatal("53300", "all are in use"));
            let (mut answer, next) = (Vec::new(), message(b'Q', b"SELECT 1\0"));
            let whole = [&said[..], &next].concat();
            let (mut from, mut heard) = (0, 0);
            while heard < said.len() {
                from = (from + piece).min(whole.len());
                let (more, taken) = refusing.hear(&mut conversation, &whole[heard..from.max(heard)]);
                answer.extend_from_slice(&more);
                heard += taken;
            }
            assert!(refusing.is_over() && heard == said.len(), "the next query can be tried");
            assert_eq!(tags(&answer), expected);
            assert_eq!(
                answer.windows(6).any(|window| window == b"SERROR"),
                expected.contains('E'),
                "the session goes on"
            );
            assert_eq!(
                conversation.prepared.by_name.contains_key(&b"a"[..]),
                !expected.contains('3'),
                "what is closed stays closed"
            );
        }
    }
}

/// PostgreSQL reads a text once: with the settings of later it might mean something else.
#[test]
fn a_statement_that_would_be_read_otherwise_stays_where_it_is() {
    let setting = |name: &str, value: &str| message(b'S', &texts(&[name, value]));
    let (encoding, strings) = ("client_encoding", "standard_conforming_strings");
    let login = [setting(encoding, "UTF8"), setting("TimeZone", "UTC"), setting(strings, "on")].concat();
    for (text, changed, is_bound) in [
        (r"SELECT 'a\nb'", setting(strings, "off"), true),
        ("SELECT 'é'", setting(encoding, "LATIN1"), true),
        ("SELECT 'é'", setting(strings, "off"), false),
        ("SELECT 'ab'", [setting(strings, "off"), setting(encoding, "LATIN1")].concat(), false),
        (r"SELECT 'é\n'", setting(strings, "on"), false),
    ] {
        let mut conversation = Conversation::new(true, [0; 4]).greeted(&login);
        let parse = message(b'P', &[texts(&["a", text]), vec![0, 0]].concat());
        conversation.client_says(&[parse, message(b'S', b"")].concat());
        conversation.server_says(&[message(b'1', b""), message(b'Z', b"I")].concat());
        assert_eq!(conversation.server_says(&changed).of(&changed), changed);
        assert_eq!(conversation.tie().is_some(), is_bound, "{text}");
        // Another server will do once the statement has ended, or the setting is what it was.
        let mut ended = message(b'S', &texts(&["ogel.ended_statement", "a"]));
        if text.contains('é') {
            ended = login.clone();
        }
        conversation.server_says(&ended);
        assert_eq!(conversation.tie(), None, "{text}");
    }
}

/// The statement was on another server when the setting changed.
#[test]
fn a_statement_that_cannot_be_read_as_before_is_refused() {
    let mut conversation = Conversation::new(true, [0; 4]);
    let text = message(b'P', &[texts(&["a", r"SELECT 'a\nb'"]), vec![0, 0]].concat());
    let mut say = |said: &[u8]| {
        let heard = talk(&mut conversation, &mut Server::default(), &Remains::default(), said, 1000);
        conversation.leave();
        heard
    };
    say(&[text.clone(), message(b'S', b"")].concat());
    assert!(say(&run("a", true)).starts_with(b"2"));
    say(&message(b'Q', b"SELECT 1\0"));
    conversation.server_says(&message(b'S', &texts(&["standard_conforming_strings", "off"])));
    assert_eq!(conversation.tie(), None, "no server has it");
    let mut server = Server::default();
    let mut say = |said: &[u8]| talk(&mut conversation, &mut server, &Remains::default(), said, 1000);
    assert!(say(&run("a", true)).starts_with(&checks::refusal()));
    let again = [message(b'C', b"Sa\0"), text, run("a", true)].concat();
    assert!(say(&again).starts_with(b"3\0\0\0\x041\0\0\0\x042"));
}

#[test]
fn a_statement_behind_a_pipelined_query_waits_for_the_settings() {
    let setting = |value: &str| message(b'S', &texts(&["standard_conforming_strings", value]));
    let (done, ready) = (message(b'C', b"SET\0"), message(b'Z', b"I"));
    let simple = (message(b'Q', b"set\0"), done.clone());
    let extended = ([message(b'E', &[0; 5]), message(b'S', b"")].concat(), done);
    for (query, answer) in [simple, extended] {
        for (text, value, waits, is_prepared) in [
            (r"SELECT 'a\nb'", "off", true, false),
            (r"SELECT 'a\nb'", "on", true, true),
            ("SELECT 1", "off", query[0] == b'Q', true),
        ] {
            let mut conversation = Conversation::new(true, [0; 4]).greeted(&setting("on"));
            let parse = message(b'P', &[texts(&["a", text]), vec![0, 0]].concat());
            conversation.client_says(&parse);
            conversation.server_says(&message(b'1', b""));
            conversation.meet(&Remains::default());

            let said = [query.clone(), run("a", true)].concat();
            let (passed, taken) = conversation.client_says(&said);
            let mut sent = passed.of(&said).to_vec();
            conversation.server_says(&answer);
            assert_eq!(conversation.is_holding_client(), waits, "{text}");
            conversation.server_says(&[setting(value), ready.clone()].concat());
            assert!(!conversation.is_holding_client());
            sent.extend_from_slice(conversation.client_says(&said[taken..]).0.of(&said[taken..]));
            assert_eq!(sent.windows(parse.len()).any(|window| window == parse), is_prepared, "{text} {value}");
        }
    }
}

#[test]
fn a_statement_that_pipelined_sql_has_deallocated_is_not_prepared_again() {
    let (bind, execute) = (message(b'B', &[0; 8]), message(b'E', &[0; 5]));
    let extended =
        |sql| [message(b'P', &[texts(&["", sql]), vec![0, 0]].concat()), bind.clone(), execute.clone()].concat();
    let first = [parse("a"), run("a", true)].concat();
    let on_new_server = |said: &[u8]| {
        let mut conversation = Conversation::new(true, [0; 4]);
        talk(&mut conversation, &mut Server::new("int", 0), &Remains::default(), &first, 1000);
        conversation.leave();
        talk(&mut conversation, &mut Server::new("int", 0), &Remains::default(), said, 1000)
    };
    for sql in [message(b'Q', b"deallocate all\0"), extended("deallocate all"), extended("deallocate a")] {
        let said = [sql, run("a", true)].concat();
        let mut own = Server::new("int", 0);
        own.hear(&first);
        let expected = own.hear(&said);
        assert_eq!(on_new_server(&said), Conversation::new(true, [0; 4]).server_says(&expected).of(&expected));
    }
    // Other pipelines take no additional round trip.
    for (sql, waits) in [
        ("BEGIN", false),
        (";DEALLOCATE a", true),
        ("-- a\rDEALLOCATE a\n", true),
        ("/* a /* b */ c */ DEALLOCATE a", true),
        ("-- a\n/* b */ (SELECT 1)", false),
        ("/* a */ -- b\n Discard ALL", true),
    ] {
        let mut conversation = Conversation::new(true, [0; 4]);
        talk(&mut conversation, &mut Server::new("int", 0), &Remains::default(), &first, 1000);
        conversation.leave();
        conversation.meet(&Remains::default());
        conversation.client_says(&[extended(sql), run("a", true)].concat());
        assert_eq!(conversation.is_holding_client(), waits, "{sql}");
    }
}

#[test]
fn a_statement_that_was_parsed_behind_an_unreported_setting_is_not_prepared_again() {
    let setting = |value: &str| message(b'S', &texts(&["standard_conforming_strings", value]));
    let (done, parsed, ready) = (message(b'C', b"SET\0"), message(b'1', b""), message(b'Z', b"I"));
    for (text, has_sync, is_prepared) in
        [(r"SELECT 'a\nb'", false, false), (r"SELECT 'a\nb'", true, true), ("SELECT 1", false, true)]
    {
        let mut conversation = Conversation::new(true, [0; 4]).greeted(&setting("on"));
        let parse = message(b'P', &[texts(&["a", text]), vec![0, 0]].concat());
        let (set, sync) = (message(b'E', &[0; 5]), message(b'S', b""));
        if has_sync {
            conversation.client_says(&[&parse[..], &sync, &set, &sync].concat());
            conversation.server_says(&[&parsed[..], &ready, &done, &setting("off"), &ready].concat());
        } else {
            conversation.client_says(&[&set[..], &parse, &sync].concat());
            conversation.server_says(&[&done[..], &parsed, &setting("off"), &ready].concat());
        }
        conversation.client_says(&message(b'Q', b"reset\0"));
        conversation.server_says(&[&done[..], &setting("on"), &ready].concat());
        conversation.meet(&Remains::default());

        let said = run("a", true);
        let sent = conversation.client_says(&said).0.of(&said).to_vec();
        assert_eq!(sent.windows(parse.len()).any(|window| window == parse), is_prepared, "{text} {has_sync}");
    }
}

/// The server has what was said after the error in one go.
#[test]
fn a_statement_that_cannot_be_prepared_again_fails_as_often_as_it_is_used() {
    let mut conversation = Conversation::new(true, [0; 4]);
    let whole = message(b'P', &[texts(&["a", "whole"]), vec![0, 0]].concat());
    talk(
        &mut conversation,
        &mut Server::new("int", 0),
        &Remains::default(),
        &[whole, message(b'S', b"")].concat(),
        1000,
    );
    conversation.leave();
    let twice = run("a", true).repeat(2);
    let heard = talk(&mut conversation, &mut Server::new("text", 0), &Remains::default(), &twice, 1000);
    let failure = [message(b'E', b"Mno\0\0"), message(b'Z', b"I")].concat();
    assert_eq!(heard, failure.repeat(2));
    assert!(conversation.is_free());
}

#[test]
fn a_client_knows_its_own_notifications() {
    let notification = |sender: u8| message(b'A', &[&[0, 0, 0, sender][..], b"news\0\0"].concat());
    let mut conversation = Conversation::new(true, [0, 0, 0, 7]);
    conversation.set_process([0, 0, 0, 9]);
    for (sender, shown) in [(9, 7), (7, 9), (8, 8)] {
        let said = notification(sender);
        assert_eq!(conversation.server_says(&said).of(&said), notification(shown));
    }
}

/// The last words of a server that ends answer nothing that its client says later.
#[test]
fn whose_session_ends_with_its_server_is_told_so() {
    let end = message(b'E', &texts(&["SFATAL", "C57P05", "Mterminating connection due to idle-session timeout", ""]));
    let tied = message(b'S', &texts(&["ogel.session", "a temporary table"]));
    for (before, is_told) in [(&[][..], false), (&tied, true), (&message(b'N', b"SNOTICE\0Mnews\0\0"), false)] {
        let mut conversation = Conversation::new(true, [0; 4]);
        conversation.server_says(before);
        let heard = conversation.server_says(&end).of(&end).to_vec();
        assert_eq!(heard, if is_told { &end[..] } else { &[] });
        assert_eq!(conversation.farewell(), if is_told { &[] } else { &end[..] });
        assert_eq!(conversation.is_free(), !is_told);
        conversation.meet(&Remains::default());
        assert!(conversation.farewell().is_empty(), "another one goes on");
    }
}

/// `ALTER DATABASE … SET` is for those who come later.
#[test]
fn a_session_keeps_the_settings_that_it_has_begun_with() {
    let [tokyo, paris] = ["TimeZone=Asia/Tokyo", "TimeZone=Europe/Paris"].map(|text| read_defaults(&texts(&[text])));
    let mut conversation = Conversation::new(true, [0; 4]).begun_with(tokyo.clone());
    let mut asked = |remains: &Remains| {
        let messages = conversation.meet(remains);
        conversation.server_says(&message(b'Z', b"I").repeat(usize::from(!messages.is_empty())));
        assert!(conversation.is_answered());
        (
            String::from_utf8_lossy(&messages).contains("set_config('ogel.defaults', 'TimeZone=Asia/Tokyo'"),
            conversation.leave(),
        )
    };
    assert!(!asked(&Remains::begun_with(tokyo.clone())).0);
    let (is_set, remains) = asked(&Remains::begun_with(paris.clone()));
    assert!(is_set && remains.defaults == tokyo, "who comes next sets its own");
    let (is_set, remains) = asked(&Remains::default());
    assert!(!is_set && remains.defaults.is_empty(), "an older server takes none");
    assert!(read_defaults(b"a='\0").is_empty());
}

/// The client's settings fail on another server, say, and it gets the first one back.
#[test]
fn whoever_comes_back_after_a_refusal_finds_its_statements() {
    let mut conversation = Conversation::new(true, [0; 4]);
    let mut server = Server::default();
    let first = [parse("a"), run("a", true)].concat();
    assert!(talk(&mut conversation, &mut server, &Remains::default(), &first, 1000).starts_with(b"1"));
    let remains = conversation.leave();
    conversation.meet(&Remains { stamp: 7, session: b"\x01SELECT 1".to_vec(), ..Remains::default() });
    conversation.server_says(&[message(b'E', b"Mno\0\0"), message(b'Z', b"I")].concat());
    assert!(conversation.take_failure().is_some());
    conversation.retreat();
    let heard = talk(&mut conversation, &mut server, &remains, &run("a", true), 1000);
    assert!(heard.starts_with(b"2"), "{}", String::from_utf8_lossy(&heard));
}

/// PostgreSQL takes 65,535 parameters.
#[test]
fn all_parameters_of_a_statement_keep_their_types() {
    let mut conversation = Conversation::new(true, [0; 4]);
    let types = [&u16::MAX.to_be_bytes()[..], &[0, 0, 0, 23].repeat(usize::from(u16::MAX))].concat();
    let described = [parse("a"), message(b'D', b"Sa\0"), message(b'S', b"")].concat();
    conversation.client_says(&described);
    let answer = [message(b'1', b""), message(b't', &types), message(b'n', b""), message(b'Z', b"I")].concat();
    conversation.server_says(&answer);
    assert!(conversation.is_free());
    conversation.leave();
    conversation.meet(&Remains::default());
    let again = run("a", true);
    let (passed, _) = conversation.client_says(&again);
    let whole = message(b'P', &[texts(&["a", "x"]), types].concat());
    assert!(passed.of(&again).starts_with(&whole));
}

/// The client copies as tokio-postgres does: with a Sync behind the statement, which the server ignores within the copy
/// only.
#[test]
fn a_copy_that_fails_binds_nobody() {
    let sync = message(b'S', b"");
    let begin = |text: &str| {
        let parse = message(b'P', &[texts(&["", text]), vec![0, 0]].concat());
        [parse, message(b'B', &[0; 8]), message(b'E', &[0; 5]), sync.clone()].concat()
    };
    let (row, end, failure) = (message(b'd', b"7\n"), message(b'c', b""), message(b'f', b"no\0"));
    let rests = [[&row[..], &end, &sync].concat(), [&failure[..], &sync].concat(), Vec::new()];
    for text in ["copy", "no copy"] {
        for rest in &rests {
            // The client knows that it copies, or that it does not, or neither.
            for is_at_once in [false, true] {
                let (mut conversation, mut server) = (Conversation::new(true, [0; 4]), Server::default());
                let mut own = Server::default();
                let next = message(b'Q', b"SELECT 1\0");
                let parts = if is_at_once {
                    vec![[&begin(text)[..], rest].concat(), next]
                } else {
                    vec![begin(text), rest.clone(), next]
                };
                if text == "copy" && rest.is_empty() {
                    continue; // it waits for rows
                }
                for part in parts {
                    let mut heard = Vec::new();
                    let (passed, _) = conversation.client_says(&part);
                    let said = server.hear(passed.of(&part));
                    heard.extend_from_slice(conversation.server_says(&said).of(&said));
                    assert_eq!(String::from_utf8_lossy(&heard), String::from_utf8_lossy(&own.hear(&part)));
                }
                assert!(conversation.is_free(), "{text} {rest:?} {is_at_once}: {conversation:?}");
            }
        }
    }
}

#[test]
fn a_session_that_cannot_have_its_settings_ends() {
    let mut conversation = Conversation::new(true, [0; 4]);
    let report = message(b'S', &texts(&["ogel.session", "\u{1}SELECT pg_catalog.set_config(E'role', E'a', false)"]));
    assert_eq!(conversation.server_says(&report), Passed::Part(0..0));
    let first = conversation.meet(&Remains::default());
    assert!(first.starts_with(b"Q"));
    conversation.server_says(&[message(b'E', b"Mno such role\0\0"), message(b'Z', b"I")].concat());
    assert_eq!(conversation.take_failure().as_deref(), Some("no such role"));
    // What somebody else has left must not become the client's.
    conversation
        .server_says(&message(b'S', &texts(&["ogel.session", "\u{1}SELECT pg_catalog.set_config(E'x', E'y', false)"])));
    conversation.retreat();
    assert_eq!(conversation.meet(&Remains::default()), first);
}

/// However many clients a compute has, and whatever they prepare or set.
#[test]
fn what_is_kept_of_sessions_is_bounded() {
    let taken = Taken::default();
    let mut clients = Vec::new();
    for number in 0..100 {
        let mut conversation = Conversation::new(true, [0; 4]).beside(taken.clone());
        assert!(conversation.is_free());
        for name in ["a", "b", "c"] {
            let text = "x".repeat(400 << 10);
            let parse = message(b'P', &[texts(&[name, &text]), vec![0, 0]].concat());
            conversation.client_says(&[parse, message(b'S', b"")].concat());
            conversation.server_says(&[message(b'1', b""), message(b'Z', b"I")].concat());
        }
        assert!(!conversation.is_free(), "another server could not have the last one");
        if number == 0 {
            let ended = message(b'S', &texts(&["ogel.ended_statement", ""]));
            conversation.server_says(&ended);
            assert!(conversation.is_free());
            let report = texts(&["ogel.session", &format!("\u{1}SELECT {}", "x".repeat(2 << 20))]);
            for bytes in message(b'S', &report).chunks(64 << 10) {
                assert!(conversation.server_says(bytes).of(bytes).is_empty());
            }
            assert_eq!(conversation.tie(), Some("long settings"));
            conversation.server_says(&message(b'S', &texts(&["ogel.session", ""])));
            assert!(conversation.is_free());
        }
        clients.push(conversation);
    }
    let sum = taken.load(std::sync::atomic::Ordering::Relaxed);
    assert!(sum > 0 && sum <= 64 << 20, "{sum}");
    drop(clients);
    assert_eq!(taken.load(std::sync::atomic::Ordering::Relaxed), 0);
}
