//! A shared pointer that shortens the build.

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::Arc;

/// An [`Arc`] whose content is proved `Send` and `Sync` once, when it is created.
///
/// With a plain `Arc`, the compiler repeats that proof over all nested types for every future that holds the
/// pointer. Use this type for handles that reach the replicated state, which consists of hundreds of types.
pub(crate) struct SyncArc<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> SyncArc<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T: Default + Send + Sync + 'static> Default for SyncArc<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Clone for SyncArc<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Deref for SyncArc<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}
