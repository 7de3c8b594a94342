# shellcheck shell=bash disable=SC2154,SC2119 # servers.sh sets the variables
# PgBouncer on 127.0.0.1, in front of the PostgreSQL on port TARGET. Sourced by servers.sh, which describes the functions to define.
#
# `pgbouncer` forwards replication connections, like every version since 1.23. `pgbouncer118` does not.

pgbouncer_name() { echo "$1"; }

pgbouncer_bin() {
  local version=${name%%@*} suite=trixie
  [ "$version" = pgbouncer ] || suite=bookworm
  fetch_once "$version" from_debian $suite usr/sbin pgbouncer
  echo "$cache/$version/usr/sbin"
}

pgbouncer_start() {
  local bin settings
  [ -n "$(option TARGET)" ] || die "$name needs the port of a PostgreSQL server in ${own}_TARGET"
  bin=$(pgbouncer_bin)
  take_port
  mkdir -p "$dir/data"
  echo '"repl" "repl-pw"' >"$dir/data/users"
  read -ra settings <<<"$(option OPTS)"
  cat >"$dir/data/pgbouncer.ini" <<CONF
[databases]
* = host=127.0.0.1 port=$(option TARGET)
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = $(port)
unix_socket_dir =
auth_type = scram-sha-256
auth_file = $dir/data/users
$(printf '%s\n' "${settings[@]}")
CONF
  launch "$bin/pgbouncer" pgbouncer.ini
}

pgbouncer_pid() { cat "$dir/pid"; }
pgbouncer_signal() { echo QUIT; } # TERM and INT would wait for the clients
pgbouncer_sql() { die "$name has no shell: use the server behind it"; }
pgbouncer_env() { echo "export TAILPOST_TEST_PGBOUNCER_PORT=$(port)"; }
