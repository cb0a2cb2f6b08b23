//! The warnings about a branch's sessions. They are a tenant's own problems, and never make the cluster unhealthy.

use ogel_activity::batch::{Conditions, ProcessAge};
use ogel_diagnostics::cluster::{DiagnosticCheck, DiagnosticStatus};

const LOCK_WAIT_S: u64 = 30;
const IDLE_TRANSACTION_S: u64 = 5 * 60;
const LONG_TRANSACTION_S: u64 = 60 * 60;
const EXHAUSTED_S: u32 = 5;
const FAILED_SAMPLES: u32 = 60;
const FAILED_READINGS: u32 = 3;

/// Whether [`warnings`] returns any.
pub fn has_warning(conditions: &Conditions) -> bool {
    !warnings("", conditions).is_empty()
}

fn process(ProcessAge { pid, .. }: ProcessAge) -> String {
    pid.map_or_else(|| "another transaction".into(), |pid| format!("process {pid}"))
}

/// `branch` is `PROJECT/BRANCH`. Each check has at most one warning.
pub fn warnings(branch: &str, conditions: &Conditions) -> Vec<DiagnosticCheck> {
    let Conditions { lock_waiters, lock_wait, idle_transaction, oldest_transaction, connection_limit, .. } =
        *conditions;
    let mut all = Vec::new();
    let mut warn = |check: &str, detail: String, remedy: &str, anchor: &str| {
        let (check, subject) = (check.to_owned(), branch.to_owned());
        let hint = Some(format!("{remedy}: docs/diagnosis.md#{anchor}"));
        all.push(DiagnosticCheck { check, subject, status: DiagnosticStatus::Warning, detail, hint });
    };
    if lock_wait.seconds >= LOCK_WAIT_S {
        let (seconds, blocker) = (lock_wait.seconds, process(lock_wait));
        let detail =
            format!("a session has waited {seconds} s for a lock of {blocker} (waiting sessions: {lock_waiters})");
        warn("lock", detail, "identify the blocker with `ogel diagnose`, and end its transaction", "warnings");
    }
    let transaction = if idle_transaction.seconds >= IDLE_TRANSACTION_S {
        Some((idle_transaction, "has been idle in a transaction"))
    } else {
        (oldest_transaction.seconds >= LONG_TRANSACTION_S)
            .then_some((oldest_transaction, "has had an open transaction"))
    };
    if let Some((age, what)) = transaction {
        let detail =
            format!("{} {what} for {} minutes, which holds locks and delays vacuum", process(age), age.seconds / 60);
        warn(
            "transaction",
            detail,
            "end it, and set idle_in_transaction_session_timeout or transaction_timeout",
            "warnings",
        );
    }
    if conditions.exhausted_s >= EXHAUSTED_S {
        let detail =
            format!("clients have used nearly all {connection_limit} connections for {} s", conditions.exhausted_s);
        warn("connections", detail, "find the application with `ogel diagnose`, or raise max_connections", "warnings");
    }
    if conditions.failed_samples >= FAILED_SAMPLES {
        let detail = "its sessions cannot be sampled, so the activity history has a gap".into();
        warn("activity", detail, "see the compute's log, and restart the compute", "limits");
    } else if conditions.failed_readings >= FAILED_READINGS {
        let detail = "pg_stat_statements cannot be read, so the activity history counts no calls".into();
        warn("activity", detail, "see the compute's log, and call pg_stat_statements_reset()", "limits");
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_condition_is_a_warning_from_its_threshold_on() {
        let checks = |margin: u32| {
            let age = |seconds: u64| ProcessAge { seconds: seconds - u64::from(margin), pid: Some(7) };
            let none = Conditions::default;
            let all = [
                Conditions { lock_wait: age(LOCK_WAIT_S), ..none() },
                Conditions { idle_transaction: age(IDLE_TRANSACTION_S), ..none() },
                Conditions { oldest_transaction: age(LONG_TRANSACTION_S), ..none() },
                Conditions { exhausted_s: EXHAUSTED_S - margin, ..none() },
                Conditions { failed_samples: FAILED_SAMPLES - margin, ..none() },
                Conditions { failed_readings: FAILED_READINGS - margin, ..none() },
            ];
            let found = all.iter().flat_map(|conditions| warnings("shop/main", conditions));
            Vec::from_iter(found.filter(|one| one.status == DiagnosticStatus::Warning).map(|one| one.check))
        };
        assert_eq!(checks(0), ["lock", "transaction", "transaction", "connections", "activity", "activity"]);
        assert_eq!(checks(1), [""; 0]);
    }
}
