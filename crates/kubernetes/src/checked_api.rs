//! Builds requests, but only from names that cannot change a request's meaning.
//!
//! `kube::Api` pastes names into the URL without escaping them. A name such as `#{Name}` or `???` would turn
//! the read of one Secret into a list of all. So our programs use [`CheckedApi`], whose methods are those of
//! `kube::Api`. Only kube's controllers take the latter, with namespaces that passed [`check_name`].

use std::fmt::Debug;

use futures::{AsyncBufRead, Stream};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api, Client, Resource, Result,
    api::{
        ApiResource, AttachParams, AttachedProcess, DeleteParams, DynamicObject, ListParams, LogParams,
        ObjectList, Patch, PatchParams, Portforwarder, PostParams, WatchEvent, WatchParams,
    },
    core::{NamespaceResourceScope, PartialObjectMeta, request},
};
use serde::{Serialize, de::DeserializeOwned};

const MAX_NAME_BYTES: usize = 253;

#[derive(Clone, Debug, thiserror::Error)]
#[error("{0:?} is not a valid name in Kubernetes")]
pub struct InvalidName(String);

impl From<InvalidName> for kube::Error {
    fn from(invalid: InvalidName) -> Self {
        Self::BuildRequest(request::Error::Validation(invalid.to_string()))
    }
}

/// Checks that the name of an object or a namespace is exactly one segment of a URL. The stricter rules of
/// each kind are left to the API server.
pub fn check_name(name: &str) -> Result<(), InvalidName> {
    let is_valid = name.len() <= MAX_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "-._:".contains(it));
    if is_valid { Ok(()) } else { Err(InvalidName(name.chars().take(MAX_NAME_BYTES).collect())) }
}

/// With an invalid name or namespace, a method sends nothing and fails with `kube::Error::BuildRequest`.
#[derive(Clone)]
pub struct CheckedApi<K>(Result<Api<K>, InvalidName>);

impl<K: Resource<DynamicType = ()>> CheckedApi<K> {
    pub fn all(client: Client) -> Self {
        Self(Ok(Api::all(client)))
    }

    pub fn namespaced(client: Client, namespace: &str) -> Self
    where
        K: Resource<Scope = NamespaceResourceScope>,
    {
        Self(check_name(namespace).map(|()| Api::namespaced(client, namespace)))
    }
}

impl CheckedApi<DynamicObject> {
    pub fn namespaced_with(client: Client, namespace: &str, resource: &ApiResource) -> Self {
        Self(check_name(namespace).map(|()| Api::namespaced_with(client, namespace, resource)))
    }
}

impl<K: Resource + Clone + DeserializeOwned + Debug> CheckedApi<K> {
    fn for_collection(&self) -> Result<&Api<K>, InvalidName> {
        self.0.as_ref().map_err(InvalidName::clone)
    }

    fn for_object(&self, name: &str) -> Result<&Api<K>, InvalidName> {
        check_name(name)?;
        self.for_collection()
    }

    pub async fn get(&self, name: &str) -> Result<K> {
        self.for_object(name)?.get(name).await
    }

    pub async fn get_opt(&self, name: &str) -> Result<Option<K>> {
        self.for_object(name)?.get_opt(name).await
    }

    pub async fn get_metadata(&self, name: &str) -> Result<PartialObjectMeta<K>> {
        self.for_object(name)?.get_metadata(name).await
    }

    pub async fn get_status(&self, name: &str) -> Result<K> {
        self.for_object(name)?.get_status(name).await
    }

    pub async fn list(&self, params: &ListParams) -> Result<ObjectList<K>> {
        self.for_collection()?.list(params).await
    }

    pub async fn watch(
        &self,
        params: &WatchParams,
        version: &str,
    ) -> Result<impl Stream<Item = Result<WatchEvent<K>>> + use<K>> {
        self.for_collection()?.watch(params, version).await
    }

    pub async fn create(&self, params: &PostParams, object: &K) -> Result<K>
    where
        K: Serialize,
    {
        self.for_collection()?.create(params, object).await
    }

    pub async fn replace(&self, name: &str, params: &PostParams, object: &K) -> Result<K>
    where
        K: Serialize,
    {
        self.for_object(name)?.replace(name, params, object).await
    }

    pub async fn patch<P: Serialize + Debug>(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<K> {
        self.for_object(name)?.patch(name, params, patch).await
    }

    pub async fn patch_metadata<P: Serialize + Debug>(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<PartialObjectMeta<K>> {
        self.for_object(name)?.patch_metadata(name, params, patch).await
    }

    pub async fn patch_status<P: Serialize + Debug>(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<K> {
        self.for_object(name)?.patch_status(name, params, patch).await
    }

    pub async fn delete(&self, name: &str, params: &DeleteParams) -> Result<()> {
        self.for_object(name)?.delete(name, params).await.map(drop)
    }
}

impl CheckedApi<Pod> {
    pub async fn log_stream(&self, name: &str, params: &LogParams) -> Result<impl AsyncBufRead + use<>> {
        self.for_object(name)?.log_stream(name, params).await
    }

    pub async fn exec(
        &self,
        name: &str,
        command: Vec<&str>,
        params: &AttachParams,
    ) -> Result<AttachedProcess> {
        self.for_object(name)?.exec(name, command, params).await
    }

    pub async fn portforward(&self, name: &str, ports: &[u16]) -> Result<Portforwarder> {
        self.for_object(name)?.portforward(name, ports).await
    }
}
