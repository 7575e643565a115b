//! Locks whose data stay good when a thread has panicked.

use std::sync::{
    Condvar, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
};

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn read<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn write<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(PoisonError::into_inner)
}

/// A lock without data that its holder can give up for a while, far from where it was taken.
#[derive(Default)]
pub(crate) struct OneAtATime {
    is_taken: Mutex<bool>,
    freed: Condvar,
}

/// Gives a [`OneAtATime`] back.
pub(crate) struct Inside<'a>(&'a OneAtATime);

impl OneAtATime {
    pub(crate) fn enter(&self) -> Inside<'_> {
        self.take();
        Inside(self)
    }

    /// For who is inside: lets others in meanwhile.
    pub(crate) fn step_out(&self, meanwhile: impl FnOnce()) {
        self.give_back();
        meanwhile();
        self.take();
    }

    fn take(&self) {
        let free = self.freed.wait_while(lock(&self.is_taken), |is_taken| *is_taken);
        *free.unwrap_or_else(PoisonError::into_inner) = true;
    }

    fn give_back(&self) {
        *lock(&self.is_taken) = false;
        self.freed.notify_one();
    }
}

impl Drop for Inside<'_> {
    fn drop(&mut self) {
        self.0.give_back();
    }
}
