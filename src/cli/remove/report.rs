//! Prints the list of `tailpost remove`, as lines or as one JSON document.

use serde::Serialize;
use serde_json::json;
use tailpost_core::report::leftover::LeftoverKind;
use tailpost_core::report::{CauseAndRemedy, Failure, diagnosis};

use super::plan::RemovalPlan;
use crate::cli::shared::output::{escape_control_chars, print_and_report_write_error, print_json};

#[derive(Serialize)]
struct ListedLeftover<'a> {
    kind: LeftoverKind,
    description: &'a str,
    state: &'static str,
    reason: Option<String>,
    statement: Option<&'a str>,
}

pub(super) fn print(plan: &RemovalPlan<'_>) {
    let items = Vec::from_iter(plan.leftovers.iter().enumerate().map(|(index, leftover)| {
        let kept = leftover.removal.as_ref().err();
        ListedLeftover {
            kind: leftover.kind,
            description: &leftover.description,
            state: match kept {
                Some(_) => "stays",
                None if index < plan.finished_count => "removed",
                None => "removable",
            },
            reason: kept.map(|kept| kept.reason.line()),
            statement: kept.and_then(|kept| kept.statement.as_deref()),
        }
    }));
    let name = &plan.file.pipeline.name;
    let is_dry_run = !plan.arguments.yes;
    if plan.arguments.json {
        let obstacles = Vec::from_iter(
            plan.obstacles
                .iter()
                .map(|obstacle| CauseAndRemedy::from(obstacle.diagnosis())),
        );
        return print_json(&json!({
            "pipeline": name, "dry_run": is_dry_run, "items": items, "obstacles": obstacles, "not_checked": plan.unchecked,
        }));
    }
    let print_line = |line: &str| print_and_report_write_error(escape_control_chars(line) + "\n");
    print_line(&format!("{name} ({})", plan.file.path.display()));
    for item in &items {
        let reason = item
            .reason
            .as_ref()
            .map(|reason| format!(": {reason}"))
            .unwrap_or_default();
        print_line(&format!("  {:9}  {}{reason}", item.state, item.description));
        if let Some(statement) = item.statement {
            print_line(&format!("  {:9}  if nobody needs it: {statement}", ""));
        }
    }
    for question in &plan.unchecked {
        print_line(&format!("not checked: {question}"));
    }
    for obstacle in &plan.obstacles {
        let level = if is_dry_run { "warning" } else { "error" };
        complain!("{level}: {}", obstacle.diagnosis().line());
    }
    if plan.needs_manual_slot_removal() {
        complain!(
            "{}",
            diagnosis!("warning: a slot stays, and makes the server keep its log")
                .with_remedy("drop it, and run this command again with --force")
                .line()
        );
    }
    let has_own = items.iter().any(|item| item.reason.is_none());
    print_line(match (plan.obstacles.is_empty(), is_dry_run) {
        (false, _) if plan.finished_count > 0 => "the removal is not complete",
        (false, _) => "nothing was removed",
        _ if !has_own => "found nothing to remove, on the servers and in this --state-dir",
        (true, true) => "nothing was removed: add --yes to do so",
        (true, false) if plan.needs_manual_slot_removal() => "keep the pipeline file until the slot is dropped",
        (true, false) if items.iter().any(|item| item.reason.is_some()) => "done: delete the pipeline file",
        (true, false) => "done: delete the pipeline file, or its next run makes a first start",
    });
}
