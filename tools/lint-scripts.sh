#!/usr/bin/env bash
# Runs shellcheck on shell files, ruff on Python files, and mypy on the Python files that are no tests.
# The scripts in unlinted-scripts.txt are older than these checks. Add none to that list.
set -euo pipefail
cd "$(dirname "$0")/.."
PATH=$PWD/target/tools/shellcheck/bin:$PWD/target/tools/ruff/bin:$PWD/target/tools/mypy/bin:$PATH

scripts=$(git ls-files --cached --others --exclude-standard '*.sh' '*.py' | grep -vxFf tools/unlinted-scripts.txt)
status=0
while read -r script; do
  [ -e "$script" ] || continue # deleted, but not yet committed
  case $script in
    *.sh) shellcheck --external-sources "$script" || status=1 ;;
    *.py) ruff check --quiet --no-cache "$script" || status=1 ;;
  esac
  case $script in
    tests/* | */test_*.py) ;;
    *.py) mypy --strict --ignore-missing-imports --no-error-summary --cache-dir target/mypy "$script" || status=1 ;;
  esac
done <<<"$scripts"
exit $status
