//! What each compute uses: looked at every ten seconds, so a host that is killed forgets as much at most, and nobody is billed too much. Sooner while the
//! machine has no processor left: then whoever takes most of them has to give way.

use std::{
    cell::LazyCell,
    sync::Arc,
    time::{Duration, Instant},
};

use ogel_process::{tree::Processes, used};

use super::{
    clients::ByPort,
    computes::Host,
    contention::{Contention, Scheduler},
    cpu_share::ACTIVE,
    entry::Entry,
    processors::Processors,
};

const INTERVAL: Duration = Duration::from_secs(10);
/// As often it is asked whether processors are free.
const STEP: Duration = Duration::from_secs(1);
/// A look at many computes takes a while, and must not be what keeps the processors busy.
const REST_TIMES: u32 = 50;

/// Looks for ever.
pub async fn watch(host: Arc<Host>) {
    let mut contention = Contention::default();
    loop {
        let (counters, began) = (host.counters(), Instant::now());
        if counters.is_empty() {
            tokio::time::sleep(INTERVAL).await;
            continue;
        }
        let clients = if host.shares_by_priority() { host.clients.lately().await } else { ByPort::default() };
        let looker = host.clone();
        let look = move || look(&looker, &counters, &clients, contention);
        contention = ogel_service::task::spawn_blocking(look).await.unwrap_or(contention);
        rest(host.shares_by_priority(), began.elapsed() * REST_TIMES).await;
    }
}

fn look(host: &Host, counters: &[(i32, Arc<Entry>)], clients: &ByPort, mut contention: Contention) -> Contention {
    let all = used::by(&counters.iter().map(|(pid, _)| *pid).collect::<Vec<i32>>());
    let now = Instant::now();
    let processes: LazyCell<Processes> = LazyCell::new(Processes::now);
    let mut in_use = 0;
    for (pid, entry) in counters {
        if let Some(used) = all.get(pid) {
            let processors = entry.counter.add(*pid, *used, now);
            in_use += usize::from(processors > ACTIVE || clients.contains_key(&entry.sql_port));
            if host.shares_by_priority() && entry.uid.is_some() {
                entry.cpu_share.note_use(processors, now);
            }
        }
    }
    let scheduler = std::fs::read_to_string("/proc/stat").ok().and_then(|stat| Scheduler::parse(&stat));
    let is_contended = contention.observe(in_use, scheduler, now);
    for (pid, entry) in counters {
        entry.cpu_share.set_contended(is_contended);
        entry.cpu_share.give(*pid, &processes);
    }
    contention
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
