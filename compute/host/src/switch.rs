//! The pageserver of one compute: the one that it shall use, and the one that it does.
//!
//! An order is written into a file first, so a supervisor that is restarted, or not listening yet, finds it too.

use std::{fs, io, path::PathBuf, time::Duration};

use anyhow::Context;
use compute::volatile_file;
use ogel_api::{
    client::http::Http,
    host::{SWITCH_WITHIN, Switched},
};
use ogel_service::privacy::{self, Others};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::entry::Entry;

/// For a supervisor's answer. It waits for its Postgres for a part of that.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// Before a supervisor is asked again.
const ASK_AFTER: Duration = Duration::from_millis(20);

/// What a compute was told last.
pub struct PageserverOrder {
    /// Its supervisor reads it.
    pub file: PathBuf,
    state: Mutex<State>,
}

#[derive(Clone)]
struct State {
    address: String,
    /// Counts the orders, so that an answer confirms no later one.
    number: u64,
    /// The compute has said that it uses the address, or has never had another. Then it need not be asked.
    is_confirmed: bool,
}

impl PageserverOrder {
    /// For a new compute, which gets `default` unless another one is `wanted`.
    pub fn new(file: PathBuf, default: &str, wanted: Option<&str>) -> anyhow::Result<Self> {
        let state = State { address: wanted.unwrap_or(default).to_owned(), number: 0, is_confirmed: true };
        let order = Self { file, state: Mutex::new(state) };
        match wanted {
            Some(address) => order.write(address)?,
            None => order.forget().context("could not remove the pageserver address file of a previous compute")?,
        }
        Ok(order)
    }

    /// Removes the file of a compute that has ended.
    pub fn forget(&self) -> io::Result<()> {
        fs::remove_file(&self.file)
            .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }

    /// Notes the order. [`used`] passes it on.
    fn give(&self, address: &str) -> anyhow::Result<()> {
        let mut state = self.state.lock();
        if state.address != address {
            self.write(address)?;
            *state = State { address: address.to_owned(), number: state.number + 1, is_confirmed: false };
        }
        Ok(())
    }

    /// Whole or not at all. It is not flushed, since no compute outlives its machine.
    fn write(&self, address: &str) -> anyhow::Result<()> {
        let beside = self.file.with_extension("new");
        self.file
            .parent()
            .map_or(Ok(()), |folder| privacy::create_folder(folder, Others::StayOut))
            .and_then(|()| fs::write(&beside, address))
            .and_then(|()| volatile_file::replace(&beside, &self.file))
            .context("could not write the compute's pageserver address file")
    }
}

/// The pageserver that a compute uses. One that has not confirmed its last order is told again.
pub async fn used(http: &Http, entry: &Entry) -> Switched {
    let State { address, number, is_confirmed } = entry.pageserver.state.lock().clone();
    // Without a process it reads from none, and its next one begins with the file.
    if is_confirmed || entry.pid().is_none() {
        return Switched { pageserver: Some(address), error: None };
    }
    match http.within(ANSWER_WITHIN).post::<Switched>(&entry.address(), "/v1/pageserver", &()).await {
        Ok(switched) => {
            let mut state = entry.pageserver.state.lock();
            state.is_confirmed |= state.number == number && switched.pageserver == Some(address);
            switched
        }
        Err(error) => Switched { pageserver: None, error: Some(error.to_string()) },
    }
}

/// Gives a compute another pageserver, and answers when it uses that one, or after [`SWITCH_WITHIN`].
pub async fn switch(http: &Http, entry: &Entry, address: &str) -> Switched {
    if let Err(error) = entry.pageserver.give(address) {
        return Switched { error: Some(format!("{error:#}")), ..used(http, entry).await };
    }
    let mut last = Switched::default();
    let done = async {
        loop {
            last = used(http, entry).await;
            if last.pageserver.as_deref() == Some(address) {
                return;
            }
            if entry.pageserver.state.lock().address != address {
                last.error = Some("a later request switched the compute to another pageserver".into());
                return;
            }
            sleep(ASK_AFTER).await;
        }
    };
    if timeout(SWITCH_WITHIN, done).await.is_err() {
        last.error.get_or_insert_with(|| "the compute's supervisor is not responding".into());
    }
    last
}
