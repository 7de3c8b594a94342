//! Describes the machine and the software versions of a run.

use std::fs;
use std::process::Command;

use crate::bench::Bench;
use crate::error::BenchError;
use crate::mysql::Mysql;
use crate::postgres::Postgres;
use crate::process::cores;
use crate::results::Origin;
use crate::servers::programs;

pub fn describe(bench: &Bench, postgres: &Postgres, mysqls: &[Mysql]) -> Result<Origin, BenchError> {
    let (_, librdkafka) = rdkafka::util::get_rdkafka_version();
    let jars = programs("kafka")?;
    let kafka = jars.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut all = vec![
        (
            "processor",
            format!("{} cores, {}", cores(), line("/proc/cpuinfo", "model name")),
        ),
        ("memory", line("/proc/meminfo", "MemTotal")),
        (
            "kernel",
            fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default(),
        ),
        ("date", said("date", &["-u", "+%Y-%m-%d"])),
        (
            "load before the run",
            fs::read_to_string("/proc/loadavg").unwrap_or_default(),
        ),
        ("tailpost", bench.tailpost.version()?),
        (
            "commit",
            std::env::var("COMMIT").unwrap_or_else(|_| said("git", &["rev-parse", "--short", "HEAD"])),
        ),
        ("binary bytes", bench.tailpost.size()?.to_string()),
        ("compiler", said("rustc", &["--version"])),
        ("librdkafka", librdkafka),
        ("broker", kafka),
        ("PostgreSQL", postgres.version()?),
        ("pairs", bench.settings.pairs.to_string()),
    ];
    for mysql in mysqls {
        all.push((mysql.flavor.title(), mysql.version()?));
    }
    if let Some(jars) = &bench.settings.debezium {
        // The directory is called debezium-VERSION-CHECKSUM.
        all.push(("Debezium", jars.rsplit('-').nth(1).unwrap_or_default().to_owned()));
    }
    if !bench.settings.is_thorough() {
        all.push(("note", "a quick run, or too few pairs: not to be published".to_owned()));
    }
    Ok(all
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value.trim().to_owned()))
        .collect())
}

/// The value of a line `name : value`.
fn line(path: &str, name: &str) -> String {
    let text = fs::read_to_string(path).unwrap_or_default();
    let found = text.lines().find_map(|line| line.strip_prefix(name)?.split_once(':'));
    found.map_or_else(String::new, |(_, value)| value.trim().to_owned())
}

/// A program's output; empty if the program is missing.
fn said(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    output.map_or_else(
        |_| String::new(),
        |output| String::from_utf8_lossy(&output.stdout).trim().to_owned(),
    )
}
