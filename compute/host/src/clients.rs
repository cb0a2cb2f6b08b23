//! How many clients are connected to each port of this machine.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use ogel_process::connections::Connections;
use parking_lot::Mutex;

/// A count is used for so many times as long as it took: 20,000 connections take 40 ms, and whoever is woken
/// needs the processor.
const USED_TIMES: u32 = 100;
/// On a busy machine a count takes seconds, and a client that has gone would keep its compute awake for minutes.
const LONGEST_USE: Duration = Duration::from_secs(10);

/// How many are connected to each port that anybody is connected to.
pub type ByPort = Arc<HashMap<u16, u32>>;

/// The last count.
#[derive(Default)]
pub struct Clients(Mutex<Option<(ByPort, Instant)>>);

impl Clients {
    /// At this moment.
    pub async fn now(&self) -> ByPort {
        let began = Instant::now();
        let counted = ogel_service::task::spawn_blocking(by_port).await.unwrap_or_default();
        self.keep(counted, began, Instant::now())
    }

    /// At this moment or shortly before, for those who look again and again.
    pub async fn lately(&self) -> ByPort {
        match self.kept(Instant::now()) {
            Some(counted) => counted,
            None => self.now().await,
        }
    }

    fn keep(&self, counted: HashMap<u16, u32>, began: Instant, ended: Instant) -> ByPort {
        let counted = ByPort::new(counted);
        *self.0.lock() = Some((counted.clone(), ended + (ended.duration_since(began) * USED_TIMES).min(LONGEST_USE)));
        counted
    }

    fn kept(&self, now: Instant) -> Option<ByPort> {
        self.0.lock().as_ref().filter(|(_, until)| now < *until).map(|(counted, _)| counted.clone())
    }
}

fn by_port() -> HashMap<u16, u32> {
    Connections::now().map(|connections| connections.established_by_port()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::{
        net::{TcpListener, TcpStream},
        time::Duration,
    };

    use super::*;

    #[test]
    fn each_client_counts_while_it_is_connected() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(by_port().get(&address.port()), None, "listening is not being connected");
        let clients = [(); 3].map(|()| TcpStream::connect(address).unwrap());
        assert_eq!(by_port().get(&address.port()), Some(&3));
        drop(clients);
        let accepted = [(); 3].map(|()| listener.accept().unwrap());
        drop(accepted);
        assert_eq!(by_port().get(&address.port()), None);
    }

    #[test]
    fn counting_takes_a_hundredth_of_the_time() {
        let (clients, began) = (Clients::default(), Instant::now());
        let at = |ms| began + Duration::from_millis(ms);
        assert_eq!(clients.kept(began), None);
        let counted = clients.keep(HashMap::from([(5432, 7)]), began, at(10));
        assert_eq!(clients.kept(at(1009)), Some(counted));
        assert_eq!(clients.kept(at(1010)), None);
    }
}
