# shellcheck shell=bash disable=SC2154,SC2119 # servers.sh sets the variables
# Redis or Valkey on 127.0.0.1, with a plain and a TLS port. It syncs each write to its append-only file.
# Sourced by servers.sh, which describes the functions to define.

redis_name() { echo "$1"; }
redis_pid() { cat "$dir/pid"; }
redis_signal() { echo TERM; }
redis_sql() { "$(redis_bin)/${name%%@*}-cli" -p "$(port)" "$@"; }
redis_env() {
  echo "export TAILPOST_TEST_REDIS=127.0.0.1:$(port)"
  echo "export TAILPOST_TEST_REDIS_TLS=localhost:$(port tls)"
  echo "export TAILPOST_TEST_REDIS_BUS_PORT=$(port bus)"
}

redis_bin() { if [[ $name = valkey* ]]; then conda_bin valkey-server=9.0.3; else conda_bin redis-server=8.6.2; fi; }

redis_fetch_old() { # redis_fetch_old FOLDER
  from_debian bullseye usr/bin redis-server "$1" || return
  # This loader has no --argv0, so the program needs a file with the server's name.
  cp "$1/usr/bin/redis-check-rdb.elf" "$1/redis-server"
  sed "s|--argv0 .*elf\"|\"$1/redis-server\"|" "$1/usr/bin/redis-check-rdb" >"$1/start"
  chmod 755 "$1/start"
}

redis_start() {
  local server options label
  for label in '' tls bus; do take_port $label; done
  if [ -n "$(option OLD)" ]; then
    fetch_once redis-old redis_fetch_old
    launch "$cache/redis-old/start" --bind 127.0.0.1 --port "$(port)"
    return
  fi
  server=$(redis_bin)/${name%%@*}-server
  read -ra options <<<"$(option OPTS)"
  options=(--bind 127.0.0.1 --port "$(port)" "${options[@]}")
  if [ -z "$(option SENTINEL_OF)" ]; then
    launch "$server" --appendonly yes --appendfsync always --save '' --repl-diskless-sync-delay 0 --cluster-port "$(port bus)" \
      --tls-port "$(port tls)" --tls-auth-clients optional --tls-ca-cert-file "$base/tls/ca.crt" \
      --tls-cert-file "$base/tls/server.crt" --tls-key-file "$base/tls/server.key" "${options[@]}"
    return
  fi
  # A sentinel rewrites its file. This one monitors `main`, and decides alone.
  run mkdir -p "$dir/data"
  [ -e "$dir/data/sentinel.conf" ] || run tee "$dir/data/sentinel.conf" >/dev/null <<CONF
sentinel monitor main 127.0.0.1 $(option SENTINEL_OF) 1
sentinel down-after-milliseconds main 3000
sentinel failover-timeout main 5000
CONF
  launch "$server" "$dir/data/sentinel.conf" --sentinel "${options[@]}"
}
