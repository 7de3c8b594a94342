//! Frees the objects that librdkafka hands over.

use std::ptr::NonNull;

/// An owned librdkafka object, with the function that frees it.
pub(super) struct OwnedNativePtr<T>(NonNull<T>, unsafe extern "C" fn(*mut T));

impl<T> OwnedNativePtr<T> {
    pub(super) fn new(pointer: *mut T, destroy: unsafe extern "C" fn(*mut T)) -> Option<Self> {
        NonNull::new(pointer).map(|pointer| Self(pointer, destroy))
    }

    pub(super) fn as_ptr(&self) -> *mut T {
        self.0.as_ptr()
    }
}

impl<T> Drop for OwnedNativePtr<T> {
    fn drop(&mut self) {
        // SAFETY: we own the object, and nothing refers to it any more.
        unsafe { (self.1)(self.as_ptr()) }
    }
}
