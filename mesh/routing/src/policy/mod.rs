//! Network policies on one node: from the assignments to the kernel's access lists, and from the
//! kernel's counts to the records of who has called whom.

mod calls;
mod compile;
mod guards;
mod port_set;

pub use self::calls::CallLog;
pub use self::compile::{Guards, Lists};
pub use self::guards::Policies;

#[cfg(test)]
mod tests;
