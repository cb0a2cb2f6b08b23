//! Reads small files through the public interface, and checks the rows or the questions.

#![allow(clippy::unwrap_used, reason = "the helpers of a test may panic")]

use ogel_csv::{CsvReport, CsvSetting, Scan, Settings, TableColumn};

struct Outcome {
    report: CsvReport,
    /// The input of COPY, with `|` between values and `~` for NULL.
    rows: Vec<String>,
}

/// `options` has the form `option:[column=]value`, and `table` the form `name type`.
fn read(file: impl AsRef<[u8]>, options: &str, table: Option<&[&str]>) -> Outcome {
    let setting = |text: &str| {
        let (option, argument) = text.split_once(':').unwrap();
        let (column, value) =
            argument.split_once('=').map_or((None, argument), |(name, value)| (Some(name.into()), value));
        CsvSetting { option: serde_json::from_value(option.into()).unwrap(), column, value: value.into() }
    };
    let column = |text: &&str| {
        let (name, r#type) = text.split_once(' ').unwrap();
        let (is_automatic, r#type) = (r#type == "serial", r#type.replace("serial", "integer"));
        TableColumn { name: name.into(), r#type, is_automatic, is_generated: false }
    };
    let (file, settings) =
        (file.as_ref().to_vec(), Settings::new(options.split_whitespace().map(setting).collect()).unwrap());
    let plan =
        Scan::read(&file, table.map(|table| table.iter().map(column).collect()), &settings).unwrap().plan(&settings);
    let mut rows = Vec::new();
    if let Some(load) = &plan.load {
        let show = |row: &str| {
            row.split('\t').map(|value| if value == "\\N" { "~" } else { value }).collect::<Vec<_>>().join("|")
        };
        let collect = |batch: ogel_csv::Batch| {
            rows.extend(batch.text.lines().map(show));
            true
        };
        load.convert(&file, collect).unwrap();
        assert_eq!(rows.len() as u64, plan.report.rows);
    }
    Outcome { report: plan.report, rows }
}

impl Outcome {
    /// The first choice of each open question, in the form of `options`.
    fn open(&self) -> Vec<String> {
        let show = |CsvSetting { option, column, value }: &CsvSetting| {
            format!("{}:{}{value}", option.name(), column.as_ref().map(|name| format!("{name}=")).unwrap_or_default())
        };
        self.report.open_questions().map(|question| show(&question.choices[0].setting)).collect()
    }

    #[track_caller]
    fn assert_rows(&self, rows: &[&str]) {
        assert_eq!(self.rows, rows, "open: {:?}, error: {:?}", self.open(), self.report.error);
    }

    #[track_caller]
    fn assert_error(&self, part: &str) {
        assert!(
            self.rows.is_empty() && self.report.error.as_ref().is_some_and(|error| error.contains(part)),
            "{:?} {:?}",
            self.report.error,
            self.open()
        );
    }
}

#[track_caller]
fn imports(file: impl AsRef<[u8]>, rows: &[&str]) {
    read(file, "", None).assert_rows(rows);
}

/// Checks that a file has exactly one question, and the rows after an answer.
#[track_caller]
fn asks(file: impl AsRef<[u8]>, first_choice: &str, answer: &str, rows: &[&str]) {
    let outcome = read(&file, "", None);
    assert_eq!(outcome.open(), [first_choice], "{:?}", outcome.report.error);
    assert!(outcome.rows.is_empty());
    read(&file, answer, None).assert_rows(rows);
}

#[test]
fn another_column_is_no_evidence() {
    let dates = "eu,us\n25.01.2026,02/03/2026\n01.02.2026,04/05/2026\n";
    asks(dates, "date-order:us=dmy", "date-order:mdy", &["2026-01-25|2026-02-03", "2026-02-01|2026-04-05"]);
    let numbers = "people;latitude\n54.401;48.5667\n42.139;50.261\n";
    asks(numbers, "decimal:people=point", "decimal:comma", &["54401|48.5667", "42139|50.261"]);
    asks("a,b\n1.234,x\n", "decimal:a=point", "decimal:a=point", &["1.234|x"]);
}

#[test]
fn another_notation_in_the_same_column_is_no_evidence() {
    asks("day\n25.01.2026\n02/03/2026\n", "date-order:day=dmy", "date-order:day=mdy", &["2026-01-25", "2026-02-03"]);
}

#[test]
fn evidence_in_the_last_row_decides_the_whole_column() {
    let file = format!("a;b\n{}0,5;13/01/2026\n", "1.234;02/03/2026\n".repeat(20_000));
    assert_eq!(read(file, "", None).rows[0], "1234|2026-03-02");
}

#[test]
fn a_contradiction_names_both_lines() {
    for (file, r#type) in [("a;b\n13/01/2026;x\n01/14/2026;x\n", "a date"), ("a;b\n1.5;x\n1,5;x\n", "a numeric")] {
        let outcome = read(file, "date-order:dmy decimal:point", None);
        assert_eq!(outcome.open(), ["type:a=text"]);
        let reason = outcome.report.questions[0].reason.as_ref().unwrap();
        assert!(reason.contains("line 2") && reason.contains("line 3"), "{reason}");
        assert_eq!(read(file, "type:a=text", None).rows, file.replace(';', "|").lines().skip(1).collect::<Vec<_>>());
        read(file, "", Some(&[r#type, "b text"])).assert_error("line 3");
    }
    read("a\n13/01/2026\n", "date-order:a=mdy", None).assert_error("line 2");
    read("a\n1.5\n", "decimal:a=comma", None).assert_error("line 2");
    let wrong_type = read("name\nAnn\n", "type:name=date", None);
    wrong_type.assert_error("line 2");
    assert_eq!(wrong_type.report.columns.len(), 1, "the console needs the column to change its type");
    read("a\n1.5\n", "decimal:b=comma", None).assert_error("unknown column");
}

#[test]
fn a_decimal_comma_between_commas_may_be_a_list() {
    let file = "id,sizes\n1,\"38,40\"\n2,36\n";
    asks(file, "decimal:sizes=comma", "type:sizes=text", &["1|38,40", "2|36"]);
    read(file, "decimal:comma", None).assert_rows(&["1|38.40", "2|36"]);
    read(file, "", Some(&["id integer", "sizes numeric"])).assert_rows(&["1|38.40", "2|36"]);
}

#[test]
fn the_century_is_never_assumed() {
    let file = "born\n25/03/65\n14/07/29\n";
    asks(file, "years-from:born=1900", "years-from:1900", &["1965-03-25", "1929-07-14"]);
    read(file, "years-from:born=1930", None).assert_rows(&["1965-03-25", "2029-07-14"]);
    asks("day\n25-Jan-26\n", "years-from:day=1900", "years-from:2000", &["2026-01-25"]);
    assert_eq!(read("day\n24-01-15\n", "years-from:2000", None).open(), ["date-order:day=dmy"]);
    read("day\n24-01-15\n", "years-from:2000 date-order:ymd", None).assert_rows(&["2024-01-15"]);
}

#[test]
fn only_unicode_is_recognized_without_a_question() {
    asks(b"id;miasto\n1;\xa3\xf3d\x9f\n", "encoding:windows-1252", "encoding:WIN1250", &["1|Łódź"]);
    asks(b"id;a\n1;\xcc\xee\xf1\xea\xe2\xe0\n", "encoding:windows-1252", "encoding:cp1251", &["1|Москва"]);
    let late = [format!("id,a\n{}", "1,x\n".repeat(50_000)).as_bytes(), b"2,\xf6\n"].concat();
    assert!(read(&late, "", None).report.format[0].reason.as_ref().unwrap().contains("line 50002"));
    read(&late, "encoding:utf-8", None).assert_error("line 50002");
    for text in ["id;a\n1;Jörg\n", "\u{feff}id;a\n1;Jörg\n"] {
        imports(text, &["1|Jörg"]);
        imports(text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(), &["1|Jörg"]);
        imports(text.encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<_>>(), &["1|Jörg"]);
    }
}

#[test]
fn the_header_needs_evidence() {
    asks("Ann,Boston\nBob,Denver\n", "header:1", "header:none", &["Ann|Boston", "Bob|Denver"]);
    asks("Ann,n/a\nBob,3\n", "header:1", "header:1", &["Bob|3"]);
    asks("land,2020,2021\nFrance,67,68\n", "header:1", "header:1", &["France|67|68"]);
    asks("name,,age\nAnn,x,unknown\nBob,y,3\n", "header:1", "header:1", &["Ann|x|unknown", "Bob|y|3"]);
    imports("First Name,City\nAnn,Boston\n", &["Ann|Boston"]);
    imports("1,Zoë\n2,Jörg\n", &["1|Zoë", "2|Jörg"]);
    imports(",city,country\na,Paris,France\n", &["a|Paris|France"]);
    imports("Report,,\nDetails,,,\n\nid,name,born,\n1,Zoë,2000-01-01,", &["1|Zoë|2000-01-01"]);
    let table: &[&str] = &["id serial", "name text", "city text"];
    assert_eq!(read("Ann,Boston\n", "", Some(table)).open(), ["header:1"]);
    assert_eq!(read("Ann,Boston\n", "header:none", Some(table)).report.columns[0].name, "name");
    assert_eq!(read("1,Ann,Boston\n", "header:none", Some(table)).report.columns[0].name, "id");
    read("# today\nCITY,name\nRome,Ann\n", "", Some(table)).assert_rows(&["Rome|Ann"]);
}

#[test]
fn the_delimiter_needs_evidence() {
    imports("Sales; 2026\nid,b,c\n1,x;y,4\n2,z,5\n", &["1|x;y|4", "2|z|5"]);
    imports("a;b\n1,5;2,5\n", &["1.5|2.5"]);
    imports("sep=;\na,b;c\n1;2\n", &["1|2"]);
    imports("price\n1,5\n2\n", &["1.5", "2"]);
    imports("id, name\n1, \"a, b\"\n2, c\n", &["1|a, b", "2|c"]);
    asks("1,5;2,5\n3,5;4,5\n", "delimiter:comma", "delimiter:;", &["1.5|2.5", "3.5|4.5"]);
}

#[test]
fn backslashes_are_escapes_only_with_evidence() {
    imports("id\tb\n1\t\\N\n2\t\"a\\\\b\\tc\n3\t\n\\.\n", &["1|~", "2|\"a\\\\b\\tc", "3|"]);
    imports("id\tb\n1\tC:\\new\n2\tC:\\Users\n", &["1|C:\\\\new", "2|C:\\\\Users"]);
    asks("id\tb\n1\tC:\\new\n", "backslashes:literal", "backslashes:literal", &["1|C:\\\\new"]);
}

#[test]
fn no_irregular_row_is_kept_or_dropped_silently() {
    asks("a,b\n1,\n,2\n,\n\n", "empty-rows:keep", "empty-rows:keep", &["1|~", "~|2", "~|~"]);
    asks("a\n1\n\n2\n", "empty-rows:keep", "empty-rows:keep", &["1", "~", "2"]);
    asks("a,b\n1,2\n3", "short-rows:keep", "short-rows:keep", &["1|2", "3|~"]);
    asks("a,b\n1,2\nTotal:,2\n", "total-rows:keep", "total-rows:skip", &["1|2"]);
    asks("a,b\n1,2\na,b\n3,4\n", "repeated-headers:keep", "repeated-headers:skip", &["1|2", "3|4"]);
    imports(format!("a,b,\n{}", "1,2,\n"), &["1|2"]);
    assert_eq!(read(format!("a,b,\n{}1,2,3\n", "1,2,\n".repeat(60)), "", None).rows[60], "1|2|3");
}

#[test]
fn empty_rows_are_skipped_if_a_column_is_otherwise_complete() {
    let file = "a;b\r\n1;\r\n;\r\n2;x\r\n;\r\n;\r\n";
    let outcome = read(file, "", None);
    outcome.assert_rows(&["1|~", "2|x"]);
    assert!(outcome.report.notes[0].contains("3 rows"), "{:?}", outcome.report.notes);
    assert_eq!(read(file, "empty-rows:keep", None).rows.len(), 5);
}

#[test]
fn a_time_is_shortened_only_with_consent_and_keeps_its_day() {
    let file = "id,at\n1,9999-12-31T23:59:59.9999999\n";
    asks(file, "type:at=timestamp", "type:at=timestamp", &["1|9999-12-31 23:59:59.999999"]);
    read(file, "type:at=text", None).assert_rows(&["1|9999-12-31T23:59:59.9999999"]);
    let zoned = "id;at\n1;2024-03-31 23:59:59,999999901+02\n";
    asks(zoned, "type:at=timestamptz", "type:at=timestamptz", &["1|2024-03-31 23:59:59.999999+02"]);
    imports("id,at\n1,2024-03-31 10:00:00.1234560\n", &["1|2024-03-31 10:00:00.123456"]);
    let existing = read(file, "", Some(&["id integer", "at timestamp without time zone"]));
    existing.assert_rows(&["1|9999-12-31 23:59:59.999999"]);
    assert_eq!(existing.report.notes.len(), 1);
}

#[test]
fn null_markers_are_questions_in_typed_columns_only() {
    let file = "country,n\nNA,1\nDE,NA\n\"NA\",2\n";
    asks(file, "null:n=NA", "null:n=NA", &["NA|1", "DE|~", "NA|2"]);
    read(file, "null:NA", None).assert_rows(&["~|1", "DE|~", "NA|2"]);
    assert_eq!(read("name\nAnn\nNULL\n", "", None).report.notes.len(), 1);
    read("name\nAnn\nNULL\n", "null:NULL", None).assert_rows(&["Ann", "~"]);
    asks("n\n1\nNaN\n", "null:n=NaN", "type:n=numeric", &["1", "NaN"]);
    assert_eq!(read("n\n1\n?\n", "header:1 null:?", None).report.columns[0].r#type, "bigint");
}

#[test]
fn an_inferred_type_loses_nothing() {
    let cases: [(&str, &[&str]); 10] = [
        ("text", &[r#"[{"a":1,"\u0061":2}]"#]),
        ("text", &["+491701234567", "0170", "192.168.178.100", "12e5", "555 123 456", "2001-02-29", "f", "{a}"]),
        ("text", &["2024-01-15 10:23:45 CET", "2024-01-15 10:00+02\n2024-01-15 10:00"]),
        ("bigint", &["+5\n-3", "9223372036854775807", "1.234.567", "1’234"]),
        ("numeric", &["1E+15\n5", "9223372036854775808", "+1.5", ".5", "1 234,5"]),
        ("timestamptz", &["2024-01-15 10:23:45 -0500", "2024-01-15T10:23:45.5Z", "15.01.2024 10:23 UTC"]),
        ("timestamp", &["2024-01-15 10:23\n2024-01-16", "1/15/2024 10:23:45 PM"]),
        ("date", &["2024/1/15", "5.5.2026", "Jan 5, 2026", "5 September 2026"]),
        ("boolean", &["t\nf", "TRUE"]),
        ("jsonb", &["[1]\n{}", r#"{"a":{"a":[-1,1.5,null,true,"x"]}}"#]),
    ];
    for (r#type, columns) in cases {
        for values in columns {
            let outcome = read(format!("a;b\n{};x\n", values.replace('\n', ";x\n")), "header:1", None);
            assert_eq!((outcome.report.columns[0].r#type.as_str(), outcome.open().len()), (r#type, 0), "{values}");
        }
    }
}

#[test]
fn a_column_is_an_integer_only_if_every_separator_groups_thousands() {
    for (values, r#type) in [("1.234\n5", "bigint"), ("1.234\n1,234", "numeric"), ("1.234\n1.234,5", "numeric")] {
        let outcome = read(format!("a\n{values}\n"), "delimiter:; decimal:comma", None);
        assert_eq!(outcome.report.columns[0].r#type, r#type, "{values}");
    }
}

#[test]
fn postgresql_gets_no_value_that_it_would_guess() {
    for value in ["01 02 2026", "010226", "today", "2001.02.29"] {
        read(format!("a\n{value}\n"), "", Some(&["a date"])).assert_error("line 2");
    }
    read("a;b\n$1.234,50;x\n", "", Some(&["a money", "b text"])).assert_error("line 2");
    read("a,b\n1.0,infinity\n", "", Some(&["a integer", "b date"])).assert_rows(&["1|infinity"]);
}

#[test]
fn column_names_are_valid_distinct_and_found_again() {
    let long = "я".repeat(40);
    let file = format!("First Name,Name,name,xmin,2020,{long}a,{long}b\n1,2,3,4,5,6,7\n");
    let names: Vec<_> = read(&file, "header:1", None).report.columns.into_iter().map(|column| column.name).collect();
    assert_eq!(names, ["first_name", "name", "name_2", "_xmin", "_2020", &long[..62], &format!("{}_2", &long[..60])]);
    let table: Vec<_> = names.iter().rev().map(|name| format!("{name} text")).collect();
    let again = read(&file, "", Some(&table.iter().map(String::as_str).collect::<Vec<_>>()));
    assert_eq!(again.report.columns.into_iter().map(|column| column.name).collect::<Vec<_>>(), names);
}

#[test]
fn rows_are_the_same_wherever_a_chunk_ends() {
    let tail = "\r\n2,\"ä \"\"c\"\"\r\nd\"\r\n3,5\" disk\r4, \"e, f\" \n5,\"\"\n6,";
    for padding in 0..=tail.len() {
        let outcome = read(format!("id,b\n1,{}{tail}", "x".repeat((64 << 10) - 7 - padding)), "", None);
        assert_eq!(outcome.rows[1..], ["2|ä \"c\"\\r\\nd", "3|5\" disk", "4|e, f", "5|", "6|~"], "{padding}");
    }
}

#[test]
fn a_damaged_file_is_refused_with_the_cause() {
    let cases: [(&[u8], &str); 9] = [
        (b"", "empty"),
        (b"name,city\n", "no rows"),
        (b"a,b\n1,2\n3,\"x\n", "line 3"),
        (b"a,b\n1,2\n3,\"x\" y\n", "line 3"),
        (b"a,b\n1,2\n3,4,5\n", "line 3"),
        (b"a,b\n1,2\n3,\0\n", "line 3"),
        (b"PK\x03\x04", "spreadsheet"),
        (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR\0\0\0\x05\0\0\0\x05", "not a text file"),
        (b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x4b", "truncated"),
    ];
    for (file, cause) in cases {
        read(file, "", None).assert_error(cause);
    }
}

#[test]
fn a_header_is_not_guessed_where_a_row_could_be_lost() {
    asks("shop,1,2,3\nNorth,10.5,11.5,12.5\n", "header:1", "header:1", &["North|10.5|11.5|12.5"]);
    asks("bolt,Rome,unknown\nnut,Bern,31\n", "header:1", "header:none", &["bolt|Rome|unknown", "nut|Bern|31"]);
    asks("bolt,Quebec City,few\nnut,Bern,31\n", "header:1", "header:none", &["bolt|Quebec City|few", "nut|Bern|31"]);
    asks("bolt,unknown,unknown\nnut,5,31\n", "header:1", "header:none", &["bolt|unknown|unknown", "nut|5|31"]);
    let unnamed = "name,city,,\nscrew,Oslo,,\nbolt,Rome,sold,out\nnut,Bern,12,13\n";
    asks(unnamed, "header:1", "header:1", &["screw|Oslo|~|~", "bolt|Rome|sold|out", "nut|Bern|12|13"]);
    imports("Player,Score\nAnn,30\n", &["Ann|30"]);
    imports("Ann,7,3\nBob,5,6\n", &["Ann|7|3", "Bob|5|6"]);
}

#[test]
fn a_header_below_titles_can_be_chosen() {
    let report = read("Population\nWorld Bank\nMillions\n\nland,2020,2021\nFrance,67,68\n", "", None).report;
    assert!(report.open_questions().flat_map(|question| &question.choices).any(|choice| choice.setting.value == "5"));
    let file = format!("{}a;b\n1;2\n", "# title\n".repeat(56));
    read(&file, "header:57", None).assert_rows(&["1|2"]);
    read(&file, "header:99", None).assert_error("line 99");
}

#[test]
fn an_offset_after_gmt_keeps_its_sign() {
    let table: &[&str] = &["id integer", "at timestamp with time zone"];
    for (zone, offset) in [("GMT+2", "+2"), ("utc-05:30", "-05:30"), ("GMT +2", "+2"), ("Etc/GMT+2", "Etc/GMT+2")] {
        let file = format!("id,at\n1,2026/01/15 10:00 AM {zone}\n");
        read(file, "", Some(table)).assert_rows(&[&format!("1|2026-01-15 10:00 AM {offset}")]);
    }
    read("id,at\n1,2026-01-15 10:00 EST-5\n", "", Some(table)).assert_error("line 2");
    read("at\n10:00 GMT+2\n", "", Some(&["at time with time zone"])).assert_rows(&["10:00 +2"]);
}

#[test]
fn quotes_in_a_tab_separated_file_may_be_ordinary_characters() {
    let merged = "id\ttitle\n1\t\"Untitled\n2\tPlain\n3\tSingle 7\"";
    asks(merged, "quotes:literal", "quotes:literal", &["1|\"Untitled", "2|Plain", "3|Single 7\""]);
    read(merged, "quotes:enclose", None).assert_rows(&["1|Untitled\\n2\\tPlain\\n3\\tSingle 7"]);
    asks("1\t\"Blue\" (live)\n2\tPlain\n", "quotes:literal", "quotes:literal", &["1|\"Blue\" (live)", "2|Plain"]);
    imports("id\tnote\n1\t\"two\nlines\"\n2\t\"a\tb\"\n", &["1|two\\nlines", "2|a\\tb"]);
    read("id,title\n1,\"Blue\" (live)\n", "quotes:literal", None).assert_rows(&["1|\"Blue\" (live)"]);
    read(merged, "quotes:enclose backslashes:escape", None).assert_error("backslashes");
}

#[test]
fn column_names_keep_their_combining_marks() {
    let names = |table| -> Vec<_> {
        let columns = read("ชื่อ,संख्या\nx,1\n", "header:1", table).report.columns;
        columns.into_iter().map(|column| column.name).collect()
    };
    assert_eq!(names(None), ["ชื่อ", "संख्या"]);
    assert_eq!(names(Some(&["ชื_อ text", "संख_या integer"])), ["ชื_อ", "संख_या"]);
}

#[test]
fn thousands_of_equal_names_are_refused() {
    read(format!("{}\n{}\n", ["name"; 16_000].join(","), ["1"; 16_000].join(",")), "", None).assert_error("16000");
}
