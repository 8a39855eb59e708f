//! BPF objects and their pins: loading them, and the system calls beneath.

pub(crate) mod kernel_release;
pub(crate) mod object;
pub(crate) mod pins;
pub(crate) mod preload;
pub(crate) mod programs;
pub(crate) mod sys;
pub(crate) mod traced;
