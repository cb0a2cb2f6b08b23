//! Counts the time of the proposer's thread. It is sampled at each tick, so a commit makes no system call for it.

use std::time::Duration;

use ogel_service::serial_stage::{SerialStage, thread_cpu_time};
use tokio::runtime::Handle;

pub(super) struct ThreadLoad {
    pub stage: SerialStage,
    cpu: Duration,
    busy: Duration,
}

impl ThreadLoad {
    /// For a thread that has just started, and has a runtime of its own.
    pub fn new(stage: SerialStage) -> Self {
        Self { stage, cpu: Duration::ZERO, busy: Duration::ZERO }
    }

    pub fn sample(&mut self) {
        let (cpu, busy) = (thread_cpu_time(), Handle::current().metrics().worker_total_busy_duration(0));
        self.stage.add_time(cpu.saturating_sub(self.cpu), busy.saturating_sub(self.busy));
        (self.cpu, self.busy) = (cpu, busy);
    }
}
