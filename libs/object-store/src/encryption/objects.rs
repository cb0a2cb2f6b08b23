//! Writes and reads objects that contain user data. Without an operator key, they are stored as they are.
//!
//! Callers use an object's name without the key number, or the exact name from a listing.

use std::ops::Range;

use bytes::Bytes;

use super::{
    Scope,
    envelope::{self, Cipher, EnvelopeError},
    names::{split_key_number, takes_key_number, with_key_number},
};
use crate::{ObjectInfo, ObjectStore, StoreError};

pub(super) fn undecryptable(name: &str, cause: impl ToString) -> StoreError {
    StoreError::Undecryptable { key: name.to_owned(), cause: cause.to_string() }
}

/// Runs work that takes milliseconds for a WAL segment.
async fn on_blocking_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    ogel_service::task::spawn_blocking(work).await.map_err(|error| error.to_string())
}

impl ObjectStore {
    /// Like [`ObjectStore::put_new`]: an existing object with the same content is no error. Returns the stored name.
    pub async fn put_encrypted(&self, name: &str, content: impl Into<Bytes>) -> Result<String, StoreError> {
        let content: Bytes = content.into();
        let Some(key) = self.current_key(Scope::of(name)).await? else {
            return self.put_new(name, content).await.map(|()| name.to_owned());
        };
        let name = with_key_number(name, key.id.number);
        let (bound_to, clear) = (name.clone(), content.clone());
        let stored = on_blocking_thread(move || envelope::encrypt(&key, &bound_to, &clear)).await;
        let stored = stored.and_then(|stored| stored.map_err(|error| error.to_string())).map_err(|cause| {
            StoreError::Unavailable { operation: "encrypt", key: name.clone(), cause, retryable: true }
        })?;
        let size_bytes = stored.len() as u64;
        match self.put_new(&name, stored).await {
            // Each call draws new random bytes, so only the content can show that an earlier call succeeded.
            Err(taken @ StoreError::AlreadyExists { .. }) => {
                let is_same = self.head(&name).await?.size_bytes == size_bytes
                    && self.decrypt(&name, self.get(&name, size_bytes).await?).await? == content;
                if is_same { Ok(name) } else { Err(taken) }
            }
            put => put.map(|()| name),
        }
    }

    /// The content of an object, which may have at most `limit_bytes`.
    pub async fn get_decrypted(&self, name: &str, limit_bytes: u64) -> Result<Bytes, StoreError> {
        self.check_operator_key().await?;
        if !self.is_encrypting() {
            return self.decrypt(name, self.get(name, limit_bytes).await?).await;
        }
        let limit_bytes = envelope::stored_bytes(limit_bytes);
        let get = |name: String| async move { self.get(&name, limit_bytes).await.map(|stored| (name, stored)) };
        let (name, stored) = Box::pin(self.first_found(name, get)).await?;
        self.decrypt(&name, stored).await
    }

    /// The content of the stored bytes of the object that has exactly this name.
    pub async fn decrypt(&self, name: &str, stored: Bytes) -> Result<Bytes, StoreError> {
        if !envelope::is_encrypted(&stored) && split_key_number(name).1 == 0 {
            return self.allow_unencrypted(name).map(|()| stored);
        }
        let id = envelope::key_of(&stored).map_err(|error| undecryptable(name, error))?;
        let (key, bound_to) = (self.key_for(name, id).await?, name.to_owned());
        let content = on_blocking_thread(move || envelope::decrypt(&key, &bound_to, stored.into())).await;
        let content = content.map_err(|cause| undecryptable(name, cause))?;
        content.map(Bytes::from).map_err(|error| undecryptable(name, error))
    }

    /// Like [`ObjectStore::decrypt`], but only for the first bytes, so that corruption after them does not matter.
    pub async fn decrypt_start(&self, name: &str, stored: Bytes, bytes: u64) -> Result<Bytes, StoreError> {
        if !envelope::is_encrypted(&stored) {
            return self.allow_unencrypted(name).map(|()| stored);
        }
        let failed = |error: EnvelopeError| undecryptable(name, error);
        let content_bytes = envelope::content_bytes(stored.len() as u64).map_err(failed)?;
        let range = 0..bytes.min(content_bytes);
        let place = envelope::stored_range(&range, content_bytes).map_err(failed)?;
        let mut frames = stored[place.start as usize..place.end as usize].to_vec();
        let within = self.cipher(name, &stored).await?.open(&mut frames, &range, content_bytes).map_err(failed)?;
        Ok(Bytes::from(frames).slice(within))
    }

    /// The cipher of the object that has exactly this name, and begins with these bytes.
    pub async fn cipher(&self, name: &str, start: &[u8]) -> Result<Cipher, StoreError> {
        let id = envelope::key_of(start).map_err(|error| undecryptable(name, error))?;
        Cipher::new(&self.key_for(name, id).await?, name, start).map_err(|error| undecryptable(name, error))
    }

    /// The number of the key that encrypts a listed object, or 0. Needs no operator key.
    pub async fn key_number(&self, object: &ObjectInfo) -> Result<u32, StoreError> {
        let (plain, number) = split_key_number(&object.key);
        if takes_key_number(plain) || object.size_bytes < envelope::HEADER_BYTES {
            return Ok(number);
        }
        let start = self.get_range(&object.key, 0..envelope::HEADER_BYTES).await?;
        Ok(envelope::key_of(&start).map_or(0, |id| id.number))
    }

    /// Finds the object that stores `name`, whichever key it has. Needs no operator key.
    pub async fn locate(&self, name: &str) -> Result<ObjectInfo, StoreError> {
        Box::pin(self.first_found(name, |name| async move { self.head(&name).await })).await
    }

    /// Tries the most likely name, and then all names from the oldest key to the newest. An object is deleted only
    /// after its successor exists, so that order cannot miss both.
    async fn first_found<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        name: &str,
        request: impl Fn(String) -> F,
    ) -> Result<T, StoreError> {
        let scope = Scope::of(name);
        let likely = self.newest_key_number(scope);
        match request(with_key_number(name, likely)).await {
            Err(StoreError::NotFound { .. }) if takes_key_number(name) => {}
            found => return found,
        }
        let numbers = self.list_key_numbers(scope).await?;
        for number in (likely > 0).then_some(0).into_iter().chain(numbers.into_iter().rev()) {
            match request(with_key_number(name, number)).await {
                Err(StoreError::NotFound { .. }) => {}
                found => return found,
            }
        }
        Err(StoreError::NotFound { key: name.to_owned() })
    }

    /// Prepares range reads of a WAL object. That it is missing may show only at the first read.
    pub async fn open_decrypted(&self, name: &str) -> Result<OpenObject<'_>, StoreError> {
        self.check_operator_key().await?;
        let mut object = OpenObject { store: self, name: name.to_owned(), content_bytes: None, cipher: None };
        if self.is_encrypting() {
            let found = self.locate(name).await?;
            if split_key_number(&found.key).1 == 0 {
                self.allow_unencrypted(&found.key)?;
            } else {
                let length = envelope::content_bytes(found.size_bytes);
                object.content_bytes = Some(length.map_err(|error| undecryptable(&found.key, error))?);
            }
            object.name = found.key;
        }
        Ok(object)
    }
}

/// An object from which ranges of content are read.
pub struct OpenObject<'a> {
    store: &'a ObjectStore,
    name: String,
    /// `None` if the object is not encrypted.
    content_bytes: Option<u64>,
    cipher: Option<Box<Cipher>>,
}

impl OpenObject<'_> {
    /// Reads exactly this range. Fails with [`StoreError::NotFound`] if the object has been rewritten meanwhile.
    pub async fn read(&mut self, range: Range<u64>) -> Result<Bytes, StoreError> {
        let (store, name) = (self.store, &self.name[..]);
        let Some(content_bytes) = self.content_bytes.filter(|_| !range.is_empty()) else {
            return store.get_range(name, range).await;
        };
        let failed = |error: EnvelopeError| undecryptable(name, error);
        let place = envelope::stored_range(&range, content_bytes).map_err(failed)?;
        let header = 0..if self.cipher.is_some() { 0 } else { envelope::HEADER_BYTES };
        let reads = futures::future::try_join(store.get_range(name, header), store.get_range(name, place));
        let (header, stored) = Box::pin(reads).await?;
        let cipher = match self.cipher.take() {
            Some(cipher) => cipher,
            None => Box::new(store.cipher(name, &header).await?),
        };
        let mut stored = Vec::from(stored);
        let within = self.cipher.insert(cipher).open(&mut stored, &range, content_bytes).map_err(failed)?;
        Ok(Bytes::from(stored).slice(within))
    }
}
