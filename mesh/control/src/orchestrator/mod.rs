//! The orchestrators: create and end tasks so that each service has those that it should have.
//!
//! There is one role for each service mode: [`Replicated`], [`Global`] and [`Jobs`]. They share
//! these parts:
//!
//! * [`reconciler`] hears what changed and calls a [`service_pass`] for each service concerned;
//! * [`service_slots`] remembers the tasks of each slot ([`slot_key`]), and [`scale_down`] which
//!   slot goes first; [`slot_view`] says what a slot is like;
//! * [`restart`] decides which ended tasks are replaced, and after which delay;
//! * `dirty` decides which tasks are out of date, [`update`] replaces them, at the pace of
//!   [`update_pace`] and as far as [`update_members`] allows;
//! * [`slot_actions`] stops and starts single slots at a user's word.
//!
//! [`cron`] begins and ends the runs of scheduled jobs. [`Forwarders`] keeps the tasks that stand
//! for external backends.
//!
//! Orchestrators choose no node and no address. Of a task they write the desired state, never the
//! state.
//!
//! Source: `SwarmKit`, manager/orchestrator.

pub(crate) mod canaries;
mod cron;
mod forwarders;
mod global;
mod jobs;
mod not_ready;
mod paused;
mod reconciler;
mod replicated;
pub(crate) mod restart;
mod scale_down;
mod service_pass;
mod service_slots;
mod slot_actions;
mod slot_key;
mod slot_view;
mod task;
mod update;
mod update_members;
mod update_pace;

pub(crate) use cron::job_status;
pub(crate) use forwarders::Forwarders;
pub(crate) use global::Global;
pub(crate) use jobs::Jobs;
pub(crate) use replicated::Replicated;
pub(crate) use restart::ended_by_itself;
pub(crate) use scale_down::idle_first;
pub(crate) use task::{age_key, is_stopped, is_wanted, new_task};
