//! What units cost. A price holds from its date on, so a bill of last month stays as it was.

use std::path::Path;

use anyhow::{Context, ensure};
use fleet::meter::Prices;
use jiff::civil::Date;
use rust_decimal::Decimal;
use serde::Deserialize;

use super::hours::hour_of;

/// Railway's, by the month of 730 hours.
const DEFAULT: &str = include_str!("prices.toml");
const MONTH_HOURS: i64 = 730;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    currency: String,
    price: Vec<Entry>,
}

/// Money is text, so that it is exact.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    from: String,
    vcpu_month: String,
    memory_gb_month: String,
    data_gb_month: String,
    /// By what is sent, not by time; nothing when it is left out.
    sent_gb: Option<String>,
    /// Without it, the cost of history and backups is unknown.
    object_gb_month: Option<String>,
}

/// All prices, the oldest first.
pub struct PriceList {
    /// Three letters, such as USD.
    pub currency: String,
    /// The prices, with the first hour in which each holds, since 1970.
    prices: Vec<(i64, Prices)>,
    /// For each of `prices`, the price of a GB-month of object storage.
    object_prices: Vec<Option<Decimal>>,
}

impl PriceList {
    /// Reads a file, or takes the default.
    pub fn read(file: Option<&Path>) -> anyhow::Result<Self> {
        let Some(path) = file else { return Self::parse(DEFAULT) };
        let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
        Self::parse(&text).with_context(|| path.display().to_string())
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let File { currency, price } = toml::from_str(text)?;
        ensure!(currency.len() == 3, "invalid currency {currency:?}; hint: specify a three-letter code, such as USD");
        ensure!(!price.is_empty(), "the price list has no [[price]] section");
        let amount = |name: &str, text: &str| {
            let price: Decimal = text.parse().with_context(|| {
                format!("invalid value for price {name}: {text:?} (expected a decimal number, such as \"20.00\")")
            })?;
            ensure!(!price.is_sign_negative(), "price {name} cannot be negative: {text:?}");
            anyhow::Ok(price)
        };
        let month = |name: &str, text: &str| Ok::<_, anyhow::Error>(amount(name, text)? / Decimal::from(MONTH_HOURS));
        let read = price.iter().map(|entry| {
            let date: Date = entry
                .from
                .parse()
                .with_context(|| format!("invalid date from = {:?} (expected the form \"2026-01-01\")", entry.from))?;
            let begins = jiff::tz::TimeZone::UTC.to_timestamp(date.at(0, 0, 0, 0))?;
            let prices = Prices {
                vcpu_hour: month("vcpu_month", &entry.vcpu_month)?,
                memory_gb_hour: month("memory_gb_month", &entry.memory_gb_month)?,
                data_gb_hour: month("data_gb_month", &entry.data_gb_month)?,
                sent_gb: entry.sent_gb.as_ref().map_or(Ok(Decimal::ZERO), |text| amount("sent_gb", text))?,
            };
            let objects = entry.object_gb_month.as_ref().map(|text| amount("object_gb_month", text)).transpose()?;
            Ok(((hour_of(begins), prices), objects))
        });
        let mut prices = read.collect::<anyhow::Result<Vec<_>>>()?;
        prices.sort_by_key(|((hour, _), _)| *hour);
        let (prices, object_prices) = prices.into_iter().unzip();
        Ok(Self { currency, prices, object_prices })
    }

    /// The cost of keeping `bytes` in an object store for a month, at the price of an hour.
    pub fn of_objects(&self, hour: i64, bytes: u64) -> Option<Decimal> {
        let current = self.prices.iter().rposition(|(from, _)| *from <= hour).unwrap_or_default();
        (Decimal::from(bytes) / Decimal::from(1_000_000_000)).checked_mul(self.object_prices[current]?)
    }

    /// The prices of an hour; before the first date, the first.
    pub fn at(&self, hour: i64) -> &Prices {
        let found = self.prices.iter().rev().find(|(from, _)| *from <= hour);
        &found.unwrap_or(&self.prices[0]).1
    }

    /// The hours from one to another, that excluded, cut where a price changes.
    pub fn periods(&self, from: i64, to: i64) -> Vec<(i64, i64, &Prices)> {
        let changes = self.prices.iter().map(|(hour, _)| *hour).filter(|hour| (from + 1..to).contains(hour));
        let cuts: Vec<i64> = [from].into_iter().chain(changes).chain([to]).collect();
        cuts.windows(2).map(|cut| (cut[0], cut[1], self.at(cut[0]))).collect()
    }
}

#[cfg(test)]
mod tests {
    use fleet::meter::Meter;

    use super::*;

    #[test]
    fn a_new_price_changes_no_old_bill() {
        let entry = |from: &str, vcpu: &str| {
            format!(
                "[[price]]\nfrom = {from:?}\nvcpu_month = {vcpu:?}\nmemory_gb_month = \"1\"\ndata_gb_month = \"0\"\n"
            )
        };
        let text = format!("currency = \"EUR\"\n{}{}", entry("2026-02-01", "1460"), entry("2026-01-01", "730"));
        let list = PriceList::parse(&text).expect("prices");
        let hour = |text: &str| hour_of(text.parse().expect("a time"));
        let cost = |hour| list.at(hour).of(Meter::CpuMs, 3_600_000).normalize().to_string();
        assert_eq!(cost(hour("2026-01-31T23:59:59Z")), "1");
        assert_eq!(cost(hour("2026-02-01T00:00:00Z")), "2");
        assert_eq!(cost(hour("2020-01-01T00:00:00Z")), "1");
        let january = hour("2026-01-15T00:00:00Z");
        let periods = list.periods(january, january + 720);
        assert_eq!((periods.len(), periods[1].0), (2, hour("2026-02-01T00:00:00Z")));
        assert_eq!(list.periods(january, january + 24).len(), 1);
        for (wrong, reason) in [
            (entry("soon", "1"), "invalid date"),
            (entry("2026-01-01", "-1"), "cannot be negative"),
            (entry("2026-01-01", "a"), "invalid value for price"),
            (String::new(), "price"),
        ] {
            let error =
                format!("{:#}", PriceList::parse(&format!("currency = \"EUR\"\n{wrong}")).err().expect("wrong"));
            assert!(error.contains(reason), "{error}");
        }
        assert!(PriceList::read(None).is_ok());
    }
}
