# shellcheck shell=bash disable=SC2154,SC2119 # servers.sh sets the variables
# PostgreSQL 14 and later. Sourced by servers.sh, which describes the functions to define.
#
# A server listens on 127.0.0.1, 127.0.0.2 and a Unix socket in its folder, with TLS. postgres-init.sql creates roles and databases.

postgres_name() { if [[ $1 = pg || $1 = pg@* ]]; then echo "pg15${1#pg}"; else echo "$1"; fi; }

postgres_bin() {
  local language=''
  [[ $(option OPTS) != *lc_messages=de_DE.UTF-8* ]] || language=-german
  case ${name%%@*}$language in
    pg14) conda_bin postgresql=14.23 ;;
    pg15) conda_bin postgresql=15.18 ;;
    pg16) conda_bin postgresql=16.14 ;;
    pg17) conda_bin postgresql=17.10 ;;
    pg18) conda_bin postgresql=18.6 ;;
    # conda-forge has no translations, and no version 19. These suites change, so `make test` must not use them.
    pg17-german) postgres_from_debian 17 trixie ;;
    pg18-german) postgres_from_debian 18 forky ;;
    pg19) postgres_from_debian 19 experimental ;;
    *) die "only pg17 and pg18 have German messages" ;;
  esac
}
postgres_from_debian() { # postgres_from_debian VERSION SUITE
  fetch_once "postgresql-$1-$2" from_debian "$2" "usr/lib/postgresql/$1/bin" "postgresql-$1"
  echo "$cache/postgresql-$1-$2/usr/lib/postgresql/$1/bin"
}

postgres_start() {
  local bin options initdb
  bin=$(postgres_bin)
  take_port
  if [ ! -e "$dir/initialised" ]; then
    rm -rf "$dir/data"
    if [ -n "$(option STANDBY_OF)" ]; then
      postgres_copy "$(option STANDBY_OF)"
    else
      echo postgres-pw >"$dir/password"; chmod 644 "$dir/password"
      read -ra initdb <<<"$(option INITDB_OPTS)"
      run "$bin/initdb" -D "$dir/data" -U postgres -A scram-sha-256 --pwfile="$dir/password" --no-sync -E UTF8 --locale=C \
        "${initdb[@]}" >"$dir/initdb.log" 2>&1 || show_log "$dir/initdb.log"
      echo "include 'tailpost.conf'" >>"$dir/data/postgresql.conf"
    fi
  fi
  # The lines that name a role test its authentication method. Other roles use SCRAM over TCP, with or without TLS.
  cat >"$dir/data/pg_hba.conf" <<'HBA'
local   all              all                     trust
hostssl all              cert_user  127.0.0.0/8  cert
hostssl all              tls_user   127.0.0.0/8  scram-sha-256
host    all              tls_user   127.0.0.0/8  reject
host    all              md5_user   127.0.0.0/8  md5
host    all              pw_user    127.0.0.0/8  password
host    all,replication  all        127.0.0.0/8  scram-sha-256
HBA
  # fsync is off: that loses data only on a power failure, not when the server is killed.
  cat >"$dir/data/tailpost.conf" <<CONF
port = $(port)
listen_addresses = '127.0.0.1,127.0.0.2'
unix_socket_directories = '$dir'
ssl = on
ssl_ca_file = '$base/tls/ca.crt'
ssl_cert_file = '$base/tls/server.crt'
ssl_key_file = '$base/tls/server.key'
wal_level = logical
max_replication_slots = 50
max_wal_senders = 50
wal_sender_timeout = 10s
max_connections = 200
max_prepared_transactions = 10
fsync = off
full_page_writes = off
shared_buffers = 16MB
jit = off
log_line_prefix = '%m [%p] %u@%d '
CONF
  # A crash leaves the old pid file, and PostgreSQL refuses to start while any process has that pid, even a zombie.
  # Instead, wait until no process works in the data folder. After a crash, the last children may take a moment to exit.
  while readlink /proc/[0-9]*/cwd | grep -qx "$dir/data"; do sleep 0.02; done
  rm -f "$dir/data/postmaster.pid" "$dir"/.s.PGSQL.*
  options=$(option OPTS)
  # Only the locale's name selects the language of messages, so the host's neutral locale can stand in for German.
  if [[ $options = *lc_messages=de_DE.UTF-8* ]]; then
    mkdir -p "$dir/locales"
    ln -sfn /usr/lib/locale/C.utf8 "$dir/locales/de_DE.UTF-8"
    export LOCPATH=$dir/locales LANGUAGE=de
  fi
  # pg_ctl returns when the server accepts connections, or has died.
  run "$bin/pg_ctl" -s -w -t 120 -D "$dir/data" -l "$dir/log" -o "$options" start >"$dir/pg_ctl.log" 2>&1 9>&- || {
    cat "$dir/pg_ctl.log" >&2; show_log "$dir/log"
  }
  # A standby gets the roles from its primary.
  if [ -n "$(option STANDBY_OF)" ]; then
    touch "$dir/initialised"
  elif [ ! -e "$dir/initialised" ]; then
    PGDATABASE=postgres postgres_sql -q -f "$tools/servers/postgres-init.sql" || die "$name: the first statements failed"
    touch "$dir/initialised"
  fi
}

# Creates a standby: a copy of the primary that streams from it through its own slot. Slot synchronisation needs the database
# name in the connection string.
postgres_copy() {
  local primary slot=${own,,}
  primary=$base/$(postgres_name "$1")
  run "$bin/pg_basebackup" -D "$dir/data" -X stream -c fast -R -C -S "$slot" --no-sync \
    -d "host=127.0.0.1 port=$(cat "$primary/port") user=postgres password=postgres-pw dbname=outbox" >"$dir/initdb.log" 2>&1 ||
    show_log "$dir/initdb.log"
}

postgres_pid() { head -n 1 "$dir/data/postmaster.pid"; }
postgres_signal() { echo INT; } # TERM would wait for the clients

postgres_sql() {
  local bin
  bin=$(postgres_bin)
  PGHOST=$dir PGPORT=$(port) PGUSER=postgres PGDATABASE=${PGDATABASE:-outbox} env -u PGSERVICE -u PGOPTIONS \
    "$bin/psql" -X -v ON_ERROR_STOP=1 "$@"
}

postgres_env() {
  local at
  at=127.0.0.1:$(port)/outbox
  cat <<LINES
export TAILPOST_TEST_PG_URL=postgres://repl:repl-pw@$at
export TAILPOST_TEST_PG_APP_URL=postgres://app:app-pw@$at
export TAILPOST_TEST_PG_ADMIN_URL=postgres://postgres:postgres-pw@$at
export TAILPOST_TEST_PG_SOCKET_DIR=$dir
export TAILPOST_TEST_PG_PORT=$(port)
LINES
}
