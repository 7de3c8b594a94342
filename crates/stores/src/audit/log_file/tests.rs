use tailpost_core::report::Failure;

use super::*;
use crate::audit::AuditVerifier;

const BODY: &[u8] = br#"{"a":"0123456789""#;

fn settings(folder: &Path, max_size: u64, keep: Option<usize>) -> AuditLogSettings {
    AuditLogSettings {
        path: folder.join("audit/orders.jsonl"),
        max_size,
        keep,
    }
}

fn append(audit_log: &mut AuditLog, count: usize) {
    let mut done = 0;
    let entries = vec![(); count];
    audit_log
        .append(&entries, &mut done, |out, ()| out.extend_from_slice(BODY))
        .unwrap();
    assert_eq!(done, count);
}

/// Verifies all files in order.
fn verified(path: &Path) -> AuditVerifier<usize> {
    let mut verifier = AuditVerifier::default();
    let files = list_rotated_files(path).unwrap().into_iter().map(|(_, file)| file);
    let text: Vec<u8> = files
        .chain([path.to_owned()])
        .flat_map(|file| fs::read(file).unwrap())
        .collect();
    for (index, line) in text.split_inclusive(|byte| *byte == b'\n').enumerate() {
        verifier.verify_next_line(index, line);
    }
    assert_eq!(verifier.fault(), None);
    verifier
}

#[test]
fn the_hash_chain_continues_across_rotations_and_restarts() {
    let folder = tempfile::tempdir().unwrap();
    let settings = settings(folder.path(), 1000, None);
    for _ in 0..3 {
        let mut audit_log = AuditLog::new(settings.clone());
        append(&mut audit_log, 7);
        audit_log.sync().unwrap();
    }
    let full = list_rotated_files(&settings.path).unwrap();
    assert!(full.len() > 2, "{full:?}");
    let verifier = verified(&settings.path);
    assert_eq!(verifier.valid_line_count(), 21 + full.len() as u64);
    let text = fs::read_to_string(&settings.path).unwrap();
    let (_, last) = full.last().unwrap();
    let name = last.file_name().unwrap().to_string_lossy();
    assert!(
        text.starts_with(&format!("{{\"continues\":\"{name}\",\"time\":")),
        "{text}"
    );
    for (_, file) in &full {
        assert!(fs::metadata(file).unwrap().len() < 1000 + 300);
    }
}

#[test]
fn only_the_configured_number_of_rotated_files_is_kept() {
    let folder = tempfile::tempdir().unwrap();
    let settings = settings(folder.path(), 500, Some(2));
    append(&mut AuditLog::new(settings.clone()), 20);
    let numbers: Vec<u64> = list_rotated_files(&settings.path)
        .unwrap()
        .iter()
        .map(|(number, _)| *number)
        .collect();
    assert_eq!(numbers.len(), 2);
    let verifier = verified(&settings.path);
    assert!(verifier.chain_start().unwrap().seq > 1);
}

#[test]
fn an_incomplete_last_line_is_removed_and_the_hash_chain_continues() {
    let folder = tempfile::tempdir().unwrap();
    let settings = settings(folder.path(), u64::MAX, None);
    append(&mut AuditLog::new(settings.clone()), 2);
    let mut file = OpenOptions::new().append(true).open(&settings.path).unwrap();
    file.write_all(b"{\"a\":").unwrap();
    append(&mut AuditLog::new(settings.clone()), 1);
    assert_eq!(verified(&settings.path).valid_line_count(), 3);
}

#[test]
fn a_crash_during_rotation_keeps_the_hash_chain_intact() {
    let folder = tempfile::tempdir().unwrap();
    let settings = settings(folder.path(), u64::MAX, None);
    append(&mut AuditLog::new(settings.clone()), 2);
    for left_behind in [None, Some("")] {
        fs::rename(
            &settings.path,
            rotated_file_path(&settings.path, 1 + left_behind.map_or(0, |_| 1)),
        )
        .unwrap();
        if let Some(text) = left_behind {
            fs::write(&settings.path, text).unwrap();
        }
        append(&mut AuditLog::new(settings.clone()), 1);
    }
    assert_eq!(verified(&settings.path).valid_line_count(), 6);
}

#[test]
fn a_log_with_a_modified_last_line_fails_to_open() {
    let folder = tempfile::tempdir().unwrap();
    let settings = settings(folder.path(), u64::MAX, None);
    append(&mut AuditLog::new(settings.clone()), 2);
    let text = fs::read_to_string(&settings.path).unwrap();
    let (first, second) = text.split_once('\n').unwrap();
    fs::write(&settings.path, format!("{first}\n{}", second.replacen("012", "112", 1))).unwrap();
    let error = AuditLog::new(settings.clone()).open().unwrap_err();
    assert!(matches!(error, AuditLogError::Damaged { .. }), "{error}");
}

#[test]
fn only_one_process_can_open_an_audit_log() {
    let folder = tempfile::tempdir().unwrap();
    let settings = settings(folder.path(), u64::MAX, None);
    let mut first = AuditLog::new(settings.clone());
    first.open().unwrap();
    let mut second = AuditLog::new(settings);
    let error = second.open().unwrap_err();
    assert!(
        error.diagnosis().line().ends_with("is in use by another process"),
        "{error}"
    );
    drop(first);
    second.open().unwrap();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
fn an_append_fails_on_a_full_disk_and_succeeds_once_there_is_space() {
    let folder = tempfile::tempdir().unwrap();
    let settings = settings(folder.path(), u64::MAX, None);
    fs::create_dir(settings.path.parent().unwrap()).unwrap();
    std::os::unix::fs::symlink("/dev/full", &settings.path).unwrap();
    let mut audit_log = AuditLog::new(settings.clone());
    let mut done = 0;
    let mut add = |done: &mut usize| audit_log.append(&[(); 2], done, |out, ()| out.extend_from_slice(BODY));
    let error = add(&mut done).unwrap_err();
    assert!(
        matches!(&error, AuditLogError::Write { source, .. } if source.kind() == io::ErrorKind::StorageFull),
        "{error}"
    );
    assert_eq!(done, 0);
    fs::remove_file(&settings.path).unwrap();
    add(&mut done).unwrap();
    assert_eq!(done, 2);
    assert_eq!(verified(&settings.path).valid_line_count(), 2);
}

#[test]
fn lines_are_written_again_after_a_failed_sync() {
    let folder = tempfile::tempdir().unwrap();
    let settings = settings(folder.path(), u64::MAX, None);
    let mut audit_log = AuditLog::new(settings.clone());
    append(&mut audit_log, 1);
    audit_log.sync().unwrap();
    append(&mut audit_log, 2);
    audit_log.open.as_mut().unwrap().is_suspect = true;
    append(&mut audit_log, 1);
    assert_eq!(verified(&settings.path).valid_line_count(), 4);
    // If another writer has changed the unsynced lines, the sync must fail.
    append(&mut audit_log, 1);
    let text = fs::read(&settings.path).unwrap();
    let changed: Vec<u8> = text
        .iter()
        .map(|byte| if *byte == b'7' { b'8' } else { *byte })
        .collect();
    fs::write(&settings.path, changed).unwrap();
    audit_log.open.as_mut().unwrap().is_suspect = true;
    assert!(matches!(audit_log.sync().unwrap_err(), AuditLogError::Damaged { .. }));
}
