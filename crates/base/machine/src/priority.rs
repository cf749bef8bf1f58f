//! The scheduling priority of background threads.

/// Lets other threads, such as those that mint, run before the calling one. Threads that it starts
/// inherit the priority. If the system refuses, the priority stays as it is.
pub fn lower_thread_priority() {
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), 10);
}
