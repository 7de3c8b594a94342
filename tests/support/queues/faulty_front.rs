//! A proxy before an emulator of an HTTP service, in which crashes and refusals happen.
//!
//! An emulator keeps its messages in memory, unlike the real service. So it must keep running itself.

use crate::support::faults::proxy::Proxy;
use crate::support::target::{Answer, Target};

pub struct FaultyFront {
    /// The emulator's own address, which no fault affects.
    pub emulator: String,
    proxy: Proxy,
    throttling: Target,
    cutting: Target,
}

impl FaultyFront {
    /// `throttled` gives the service's answer to too many requests.
    pub fn start(emulator: String, throttled: impl Fn() -> Answer + Send + Sync + 'static) -> Self {
        Self {
            proxy: Proxy::start(&emulator),
            throttling: Target::new(move |_, _| throttled()),
            cutting: Target::new(|_, _| Answer::Cut),
            emulator,
        }
    }

    /// The address for a relay.
    pub fn address(&self) -> String {
        self.proxy.address()
    }

    /// Returns what a relay logs about the refusal.
    pub fn refuse(&self, refuses: bool) -> &'static str {
        if refuses {
            self.lead_to(&self.throttling.address().to_string());
        } else {
            self.restart();
        }
        "limits the rate"
    }

    pub fn crash(&self) {
        self.lead_to(&self.cutting.address().to_string());
    }

    pub fn restart(&self) {
        self.lead_to(&self.emulator);
    }

    fn lead_to(&self, address: &str) {
        self.proxy.forward_to(address);
        self.proxy.cut();
        self.proxy.heal();
    }
}
