//! Write requests that [`Calls`] does not offer. They use the operator's field manager and `Calls`' timeout.

use kube::{
    ResourceExt as _,
    api::{Patch, PatchParams, PostParams},
};
use kubernetes::{CallError, Calls, CheckedApi, FieldManager, Object, bounded};
use serde_json::Value;

/// Sends a JSON merge patch for an object that was read before. `call` names the request in errors.
pub(crate) async fn merge_patch<K: Object>(
    calls: &Calls,
    call: &'static str,
    object: &K,
    patch: &Value,
) -> Result<(), CallError> {
    let (api, name) = (api_of(calls, object), object.name_any());
    bounded(call, calls.bound(), api.patch(&name, &patch_params(), &Patch::Merge(patch))).await.map(drop)
}

/// Sends a strategic merge patch, which can change one container of a list.
pub(crate) async fn strategic_patch<K: Object>(
    calls: &Calls,
    object: &K,
    patch: &Value,
    dry_run: bool,
) -> Result<(), CallError> {
    let (api, name) = (api_of(calls, object), object.name_any());
    let params = PatchParams { dry_run, ..patch_params() };
    bounded("patch", calls.bound(), api.patch_metadata(&name, &params, &Patch::Strategic(patch)))
        .await
        .map(drop)
}

/// Sends a JSON merge patch for an object's metadata. The API server answers with the metadata only.
pub(crate) async fn patch_metadata<K: Object>(
    calls: &Calls,
    object: &K,
    metadata: &Value,
) -> Result<(), CallError> {
    let (api, name) = (api_of(calls, object), object.name_any());
    let patch = Patch::Merge(serde_json::json!({"metadata": metadata}));
    bounded("patch metadata", calls.bound(), api.patch_metadata(&name, &patch_params(), &patch))
        .await
        .map(drop)
}

/// Creates an object. Unlike server-side apply, this fails if the object exists.
pub(crate) async fn create<K: Object>(calls: &Calls, object: &K) -> Result<K, CallError> {
    let params = PostParams { field_manager: patch_params().field_manager, dry_run: false };
    bounded("create", calls.bound(), api_of(calls, object).create(&params, object)).await
}

/// Replaces an object, unless it has changed since it was read.
pub(crate) async fn replace<K: Object>(calls: &Calls, object: &K) -> Result<(), CallError> {
    let (api, name) = (api_of(calls, object), object.name_any());
    let params = PostParams { field_manager: patch_params().field_manager, dry_run: false };
    bounded("replace", calls.bound(), api.replace(&name, &params, object)).await.map(drop)
}

fn api_of<K: Object>(calls: &Calls, object: &K) -> CheckedApi<K> {
    calls.api(&object.namespace().unwrap_or_default())
}

fn patch_params() -> PatchParams {
    PatchParams::apply(FieldManager::OPERATOR.as_str())
}
