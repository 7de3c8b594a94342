//! Feeds several sinks from one source. Each sink has a *lane*: a queue of batches, and a relay that restarts alone.
//!
//! A sink that keeps the others waiting is *set aside*: it finishes its queue, and misses the later batches. They stay in the
//! database's log, because the checkpoint's position waits for the last sink. A new session then reads the log again, and the
//! other sinks leave out what they have. Beyond the limits of a hold, the others wait for a required sink, and an optional
//! sink is *given up*: it loses its events, and goes on with new ones.

mod ending;
mod fan_out;
mod lane;
mod queue;
mod rules;
mod supervision;

pub(super) use fan_out::FanOut;
