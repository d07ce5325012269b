//! Simulates an API server that stores a single object, the Lease.

use ha::election::Content;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredLease {
    pub version: u64,
    pub content: Content,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseRequest {
    Read,
    Create(Content),
    /// A PUT with a `resourceVersion` as its precondition. With `None`, the write is unconditional.
    Write(Option<u64>, Content),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseResponse {
    Found(StoredLease),
    Missing,
    /// The Lease was written and has this version.
    Written(u64),
    Conflict,
    /// There was no answer, or an error that does not tell whether the request took effect.
    Unknown,
}

#[derive(Debug, Default)]
pub struct LeaseApiServer {
    pub lease: Option<StoredLease>,
    /// The last `resourceVersion`. It keeps growing when the Lease is deleted and created again.
    pub revision: u64,
    pub writes: u64,
    pub reads: u64,
}

impl LeaseApiServer {
    pub fn apply(&mut self, request: &LeaseRequest) -> LeaseResponse {
        let (version, content) = match request {
            LeaseRequest::Read => {
                self.reads += 1;
                return self.lease.clone().map_or(LeaseResponse::Missing, LeaseResponse::Found);
            }
            LeaseRequest::Create(_) if self.lease.is_some() => return LeaseResponse::Conflict,
            LeaseRequest::Create(content) => (None, content),
            LeaseRequest::Write(version, content) => (*version, content),
        };
        match (version, &self.lease) {
            (Some(version), Some(lease)) if lease.version != version => return LeaseResponse::Conflict,
            (Some(_), None) => return LeaseResponse::Missing,
            _ => {}
        }
        self.writes += 1;
        self.put(content.clone());
        LeaseResponse::Written(self.revision)
    }

    pub fn put(&mut self, content: Content) {
        self.revision += 1;
        self.lease = Some(StoredLease { version: self.revision, content });
    }

    pub fn delete(&mut self) {
        self.revision += 1;
        self.lease = None;
    }
}
