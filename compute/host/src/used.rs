//! What each compute uses: looked at every ten seconds, so a host that is killed forgets as much at most, and nobody is billed too much. Sooner while the
//! machine has no processor left: then whoever takes most of them has to give way.

use std::{
    cell::LazyCell,
    sync::Arc,
    time::{Duration, Instant},
};

use ogel_process::{tree::Processes, used};

use super::{computes::Host, entry::Entry, processors::Processors};

const INTERVAL: Duration = Duration::from_secs(10);
/// As often it is asked whether processors are free.
const STEP: Duration = Duration::from_secs(1);
/// A look at many computes takes a while, and must not be what keeps the processors busy.
const REST_TIMES: u32 = 50;

/// Looks for ever.
pub async fn watch(host: Arc<Host>) {
    loop {
        let (counters, began) = (host.counters(), Instant::now());
        if counters.is_empty() {
            tokio::time::sleep(INTERVAL).await;
            continue;
        }
        let looker = host.clone();
        let look = move || look(&looker, &counters);
        let _the_next_look_comes = tokio::task::spawn_blocking(look).await;
        rest(host.shares_by_priority(), began.elapsed() * REST_TIMES).await;
    }
}

fn look(host: &Host, counters: &[(i32, Arc<Entry>)]) {
    let all = used::by(&counters.iter().map(|(pid, _)| *pid).collect::<Vec<i32>>());
    let now = Instant::now();
    let processes: LazyCell<Processes> = LazyCell::new(Processes::now);
    for (pid, entry) in counters {
        if let Some(used) = all.get(pid) {
            let processors = entry.counter.add(*pid, *used, now);
            if host.shares_by_priority() && entry.uid.is_some() {
                entry.cpu_share.note_use(processors, now);
            }
        }
        entry.cpu_share.give(*pid, &processes);
    }
}

/// Until the next look, which comes sooner when somebody may have to give way.
async fn rest(shares_by_priority: bool, least: Duration) {
    let (began, mut processors) = (Instant::now(), Processors::look());
    while began.elapsed() < INTERVAL {
        tokio::time::sleep(STEP).await;
        if processors.were_busy() && shares_by_priority && began.elapsed() >= least {
            return;
        }
    }
}
