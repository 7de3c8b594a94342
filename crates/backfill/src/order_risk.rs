//! Says whether a doubt about the order of a table's rows stops its backfill.

use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Diagnosis, log_failure};
use tailpost_source::TableError;
use tailpost_source::backfill_plan::BackfillPlan;

use crate::preflight::BACKFILL;

pub struct OrderRisk {
    pub text: Diagnosis,
    /// The columns of the order, if rows of one key are equal in all that show when they were written.
    pub tied_in: Option<String>,
}

impl OrderRisk {
    /// A backfill that the pipeline file asks for needs `order_by` for ties. That key is trusted.
    fn refusal(&self, plan: &BackfillPlan) -> Option<Diagnosis> {
        plan.backfill_settings()
            .filter(|backfill| backfill.order_by.is_empty())?;
        Some(self.text.clone().without_remedies().with_remedy(format!(
            "name a counter in `start.backfill.order_by`, or accept this order with `order_by: [{}]`",
            self.tied_in.as_ref()?
        )))
    }

    /// Ties never stop a first start that sends the waiting rows by default.
    pub fn halt_or_warn(self, plan: &BackfillPlan, is_by_default: bool) -> Result<(), TableError> {
        if let Some(refusal) = self.refusal(plan).filter(|_| !is_by_default) {
            return Err(TableError::AmbiguousOrder(refusal));
        }
        log_failure!(warn, self.text);
        Ok(())
    }

    /// A backfill that `has_begun` goes on in its order.
    pub fn into_finding(self, plan: &BackfillPlan, has_begun: bool) -> Finding {
        match self.refusal(plan).filter(|_| !has_begun) {
            Some(refusal) => Finding::bad(BACKFILL, refusal),
            None => Finding::warning(BACKFILL, self.text),
        }
    }
}

impl From<Diagnosis> for OrderRisk {
    fn from(text: Diagnosis) -> Self {
        Self { text, tied_in: None }
    }
}
