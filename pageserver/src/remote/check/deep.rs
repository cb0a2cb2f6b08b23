//! Reads objects in full for `pageserver check --deep`, several at a time.

use std::{io, pin::pin};

use futures::{StreamExt, stream};
use ogel_object_store::{
    ObjectStore, StoreError,
    transfer::{PARALLEL_OBJECTS, Reader},
};

use super::{Checker, Problem};
use crate::layer::file::{LayerHeader, examine_stream};

/// An object's key and size, and for a layer the header that its manifest implies.
pub(super) type Wanted = (String, u64, Option<LayerHeader>);

/// The kind and the description of each problem.
type Findings = Vec<(&'static str, String)>;

impl Checker<'_> {
    pub(super) async fn read_all(&mut self, objects: Vec<Wanted>) -> Result<(), StoreError> {
        let (store, first) = (self.store, self.report.problems.len());
        let reads = stream::iter(objects).map(|wanted| read(store, wanted));
        let mut reads = pin!(reads.buffer_unordered(PARALLEL_OBJECTS));
        while let Some(((key, _, header), outcome)) = reads.next().await {
            self.say(&key);
            match outcome {
                Ok(findings) => {
                    self.report.layers_read += u64::from(header.is_some());
                    self.report
                        .problems
                        .extend(findings.into_iter().map(|(kind, what)| Problem::new(&key, kind, what)));
                }
                Err(StoreError::NotFound { .. }) => self.problem(key, "missing", "the manifest references this object"),
                Err(StoreError::Undecryptable { cause, .. }) => self.problem(key, "damaged", cause),
                Err(error) => return Err(error),
            }
        }
        self.report.problems[first..].sort_by(|a, b| a.object.cmp(&b.object));
        Ok(())
    }
}

async fn read(store: &ObjectStore, wanted: Wanted) -> (Wanted, Result<Findings, StoreError>) {
    let header = wanted.2;
    let check = move |reader: &mut Reader<'_>| findings(reader, header).unwrap_or_else(|what| vec![("damaged", what)]);
    let outcome = store.scan_decrypted(&wanted.0, wanted.1, check).await;
    (wanted, outcome)
}

fn findings(reader: &mut Reader<'_>, header: Option<LayerHeader>) -> Result<Findings, String> {
    let Some(header) = header else {
        return io::copy(reader, &mut io::sink()).map(|_| Findings::new()).map_err(|error| error.to_string());
    };
    let examined = examine_stream(reader, None, &mut |_| {})?;
    let foreign =
        (examined.header != header).then(|| ("foreign", "the layer's header does not match the manifest".into()));
    Ok(foreign.into_iter().chain(examined.problems.into_iter().map(|what| ("damaged", what))).collect())
}
