//! Runs the README's `make` commands on imitated machines. Nothing is installed, downloaded or compiled.

use std::os::unix::fs::symlink;
use std::process::Command;
use std::{env, fs};

use tempfile::TempDir;

use super::tree::ROOT;

/// An ordinary user's machine. Its directory is the whole `PATH`, and also cargo's target directory.
struct ImitatedMachine(TempDir);

impl ImitatedMachine {
    /// The machine has all that the build needs, and one package manager.
    fn new(system: &str, manager: &str) -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        for name in ["bash", "dirname", "env", "make", "sed"] {
            let real = env::split_paths(&env::var_os("PATH").unwrap()).find(|folder| folder.join(name).exists());
            symlink(real.unwrap().join(name), machine.0.path().join(name)).unwrap();
        }
        fs::create_dir(machine.0.path().join("debug")).unwrap();
        for name in ["cc", "c++", "pkg-config", "initdb", "sudo", manager, "debug/tailpost"] {
            machine.add(name, r#"[ "$1" = --exists ] || echo "ran ${0##*/} $*""#);
        }
        machine.add("uname", &format!("echo {system}"));
        machine.add("id", "echo 1000");
        machine.add(
            "cargo",
            r#"if [ "$1" = metadata ]; then echo "{\"target_directory\":\"$PATH\"}"; else echo "ran cargo $*"; fi"#,
        );
        machine
    }

    /// A child writes the script. If this process wrote it, another test's child could inherit the open file, and the
    /// script could not run meanwhile.
    fn add(&self, name: &str, script: &str) {
        let written = Command::new("sh")
            .args(["-c", r#"printf '#!/bin/sh\n%s\n' "$0" >"$1" && chmod +x "$1""#, script])
            .arg(self.0.path().join(name))
            .status();
        assert!(written.unwrap().success());
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.0.path().join(name)).unwrap();
    }

    /// Returns whether the target succeeded, and its output without the lines of `make` itself.
    fn make(&self, target: &str) -> (bool, Vec<String>) {
        let output = Command::new(self.0.path().join("make"))
            .arg(target)
            .current_dir(ROOT)
            .env_clear()
            .env("PATH", self.0.path())
            .output()
            .unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let lines = said.lines().filter(|line| !line.starts_with("make: "));
        (output.status.success(), lines.map(str::to_owned).collect())
    }
}

#[test]
fn missing_packages_are_named_in_one_line_before_the_build_and_sudo_never_runs() {
    for (manager, advice) in [
        ("apt-get", "run: sudo apt-get install g++ libssl-dev"),
        ("dnf", "run: sudo dnf install gcc-c++ openssl-devel"),
        ("pacman", "run: sudo pacman -S --needed gcc openssl"),
        ("zypper", "run: sudo zypper install gcc-c++ libopenssl-devel"),
        ("apk", "run: sudo apk add g++ openssl-dev"),
        ("brew", "run: xcode-select --install; run: brew install openssl@3"),
        ("emerge", "use this system's package manager"),
    ] {
        let machine = ImitatedMachine::new(if manager == "brew" { "Darwin" } else { "Linux" }, manager);
        machine.remove("c++");
        machine.add("pkg-config", r#"[ "$2" != openssl ]"#);
        for target in ["build", "demo"] {
            let line = format!("setup: this machine lacks a C++ compiler, OpenSSL's headers; {advice}");
            assert_eq!(machine.make(target), (false, vec![line]), "{target}");
        }
    }
}

#[test]
fn make_demo_builds_with_progress_and_uses_an_installed_postgres() {
    for (system, manager) in [("Darwin", "brew"), ("Linux", "dnf")] {
        let lines = [
            "ran cargo build --workspace --bin tailpost --examples",
            "ran tailpost demo --db postgres",
        ];
        assert_eq!(
            ImitatedMachine::new(system, manager).make("demo"),
            (true, lines.map(str::to_owned).to_vec())
        );
    }
}

#[test]
fn make_test_on_macos_names_compose_before_the_build() {
    let (succeeded, lines) = ImitatedMachine::new("Darwin", "brew").make("test");
    assert!(!succeeded && lines.len() == 1, "{lines:?}");
    assert!(lines[0].contains("TAILPOST_SERVERS_BY=compose"), "{lines:?}");
}
