use super::*;

fn stored(texts: &[&str]) -> StoredSettings {
    let texts: Vec<String> = texts.iter().map(|text| (*text).to_owned()).collect();
    StoredSettings::new(&texts, &Settings::new(), PgMajor::V17, true)
}

/// Starts a server until it runs or the search ends. The server returns its error, if it has one.
fn start(stored: &mut StoredSettings, mut server: impl FnMut(&Settings) -> Option<String>) -> bool {
    while let Some(error) = server(&stored.effective()) {
        if !stored.retry_after(StartFailure::parse(&format!("FATAL:  {error}"), "exited".into()).expect("parsed")) {
            return false;
        }
    }
    stored.confirm();
    true
}

fn ignored(stored: &StoredSettings) -> Vec<String> {
    stored.ignored().into_iter().map(|one| one.name).collect()
}

#[test]
fn only_the_causes_are_ignored() {
    let preloaded = "shared_preload_libraries=first,last";
    let mut stored = stored(&["jit=off", "max_connections=50", preloaded, "shared_buffers=9TB", "ssl=on"]);
    assert!(start(&mut stored, |settings| {
        let errors = [
            (settings.contains_key("ssl"), "could not load server certificate file"),
            (settings.contains_key("shared_buffers"), "could not map anonymous shared memory"),
        ];
        errors.into_iter().find(|(occurs, _)| *occurs).map(|(_, error)| error.to_owned())
    }));
    assert_eq!(ignored(&stored), ["ssl", "shared_buffers"]);
    assert_eq!(stored.effective().into_values().collect::<Vec<_>>(), ["off", "50", "first,last"]);
}

#[test]
fn other_failures_cost_no_setting() {
    let mut stored = stored(&["jit=off", "work_mem=5MB"]);
    let mut once = Some("out of memory".to_owned());
    assert!(start(&mut stored, |_| once.take()));
    assert!(!start(&mut stored, |_| Some("invalid checkpoint record".into())));
    let mut errors = ["one error", "another error"].into_iter().cycle();
    assert!(!start(&mut stored, |_| errors.next().map(str::to_owned)));
    assert_eq!((stored.ignored(), stored.effective().len()), (vec![], 2));
}

#[test]
fn safety_settings_are_never_omitted() {
    let required = [
        "autovacuum=off",
        "default_transaction_read_only=on",
        "max_logical_replication_workers=0",
        "max_slot_wal_keep_size=1GB",
        "ogel.disposable=on",
        "ogel.kept_state=on",
        "ogel.owners_publish=on",
        "ogel.read_only=on",
        "ogel.redact_credentials=on",
        "ogel.rehearsal=on",
        "ogel.slot_wal_keep_size=1GB",
        "shared_preload_libraries=passwordcheck",
        "track_commit_timestamp=on",
        "wal_level=logical",
    ];
    for setting in required {
        let (name, _) = setting.split_once('=').expect("NAME=VALUE");
        let server = |settings: &Settings| settings.contains_key(name).then(|| format!("invalid parameter \"{name}\""));
        assert!(!start(&mut stored(&[setting, "jit=off"]), server), "{setting}");
    }
}

#[test]
fn refused_settings_are_ignored_and_slots_stay_limited() {
    let keep = ["max_slot_wal_keep_size=much", "ogel.slot_wal_keep_size=much"];
    let stored = stored(&[&["fsync=on", "io_workers=5", "recovery_target_name=x"][..], &keep].concat());
    assert_eq!(ignored(&stored), ["fsync", "io_workers", KEEP_SIZE, "recovery_target_name"]);
    assert_eq!(stored.effective().into_values().collect::<Vec<_>>(), [DEFAULT_KEEP_SIZE; 2]);
}
