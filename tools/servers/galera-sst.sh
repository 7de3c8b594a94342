#!/usr/bin/env bash
# Galera's state transfer between test nodes on one machine: the donor copies its files into the joiner's folder.
set -euo pipefail
while (($#)); do
  case $1 in
    --role) role=$2 ;;
    --address) address=$2 ;;
    --datadir) data=$2 ;;
    esac
  shift
done
if [ "$role" = donor ]; then
  pipe=${address//:/@}
  echo 'flush tables'
  until [ -s "$data/tables_flushed" ]; do sleep 0.02; done
  position=$(cat "$data/tables_flushed")
  rm "$data/tables_flushed"
  tar -c -C "$data" --exclude=galera.cache --exclude='g*state.dat' --exclude='binlog*' --exclude='*.pid' . | tar -x -C "$(dirname "$pipe")"
  echo continue
  echo "$position" >"$pipe"
  echo "done $position"
else
  mkfifo "$data/position"
  echo "ready ${data//@/:}/position" # the server would read text before an @ as credentials
  timeout 120 cat "$data/position"
  rm "$data/position"
fi
