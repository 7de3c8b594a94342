#!/usr/bin/env bash
# Private servers for tests, the demo and development. They do not touch the host's servers, and need neither Docker nor root.
#
#   tools/servers.sh up     NAME...    start and wait until ready; the first time also fetch and initialise
#   tools/servers.sh down   [NAME...]  stop cleanly; without names, all of them
#   tools/servers.sh kill   NAME...    stop with SIGKILL, to simulate a crash
#   tools/servers.sh wipe   [NAME...]  kill and delete the data; fetched programs stay
#   tools/servers.sh status [NAME...]  list the servers, with pid, ports and memory
#   tools/servers.sh env    [NAME...]  print `export TAILPOST_TEST_...` lines for eval. Default: one running server each of
#                                      PostgreSQL, MySQL, MariaDB, MongoDB, Kafka and the registry (the name without a version, else the newest)
#   tools/servers.sh sql    NAME [client arguments]   open an SQL shell as the administrator; or run redis-cli, rabbitmqctl or pymongo
#   tools/servers.sh bin    NAME       print the folder of the server's programs; fetch them if needed
#   tools/servers.sh fetch  NAME...    fetch the programs of several servers
#   tools/servers.sh with   NAME... -- COMMAND        run COMMAND with these servers and their environment. Running servers
#                                      are used as they are; the others start empty and are stopped afterwards
#
# NAME: pg (15), pg14, pg15, pg16, pg17, pg18, pg19; mysql (9), mysql80; mariadb (10.11), mariadb106, mariadb11 (11.8),
#       mariadb114; mongodb (8), mongodb7; kafka; pgbouncer (1.24), pgbouncer118; nats; rabbitmq; redis, valkey; sqs (ElasticMQ); sns (moto, with SQS too);
#       pubsub (Google's emulator, if it is installed); registry (Apicurio, a schema registry). For version differences see servers/postgres.sh, servers/mysql.sh.
#       NAME@INSTANCE is an additional server with its own data, for a test that restarts, kills or damages its server.
#
# Environment, read at each start (pg15@ruin reads PG15_RUIN_OPTS and PG15_RUIN_PORT; its OPTS default to PG15_OPTS):
#   PG15_OPTS="-c max_slot_wal_keep_size=4MB"   more server options      PG15_INITDB_OPTS="--wal-segsize=1"
#   MYSQL_OPTS="--binlog-row-image=MINIMAL"     more server options      MYSQL_INITDB_OPTS="--lower-case-table-names=1"
#   MYSQL_ENCRYPTED=1  MARIADB_ENCRYPTED=1      an encrypted binlog
#   PG17_B_STANDBY_OF=pg17@a   the first start copies that running server, and replicates from it until `SELECT pg_promote()`
#   MONGODB_OPTS="--oplogSize 1"                more server options      MONGODB_SHARDED=1   a cluster of two shards
#   MONGODB_B_JOINS=mongodb@a                   one more member in the replica set of that running server
#   PGBOUNCER_TARGET=5432      the port of PgBouncer's PostgreSQL server      PGBOUNCER_OPTS="pool_mode=transaction"   more settings
#   KAFKA_OPTS="message.max.bytes=2000000"      more broker settings, key=value      KAFKA_TOKENS=1   logins with tokens
#   KAFKA_B_JOINS=kafka@a KAFKA_B_NODE=2        one more broker in the cluster of that running server, with this node id
#   KAFKA_PROXIED=1                             one more listener, for clients behind a proxy: see servers/kafka.sh
#   NATS_OPTS="max_payload: 8MB"   RABBITMQ_OPTS="max_message_size = 65536"   more lines of the configuration file
#   NATS_VERSION=2.14.10                        build this version with Go, instead of using Debian's
#   REDIS_OLD=1                                 a server from before 6.2, without TLS
#   REDIS_OPTS="--cluster-enabled yes"          more server options      REDIS_SENTINEL_OF=6379   a sentinel for that port's server
#   PG15_PORT  MYSQL_PORT  KAFKA_PORT  KAFKA_SSL_PORT  KAFKA_SASL_SSL_PORT  KAFKA_SASL_PORT   fixed ports instead of free ones
#   KAFKA_VERSION  KAFKA_HEAP=256m  KAFKA_JIT=c1 (full for benchmarks)
#   TAILPOST_SERVERS   the servers' folder (${TMPDIR:-/tmp}/tailpost-servers-UID)
#   TAILPOST_CACHE     fetched programs (${XDG_CACHE_HOME:-~/.cache}/tailpost)
#   TAILPOST_DEBIAN_MIRROR   the mirror for servers that only Debian has: see servers/unpack.sh
# To use your own servers, set TAILPOST_TEST_PG_URL, TAILPOST_TEST_MYSQL_URL, TAILPOST_TEST_MARIADB_URL, TAILPOST_TEST_MONGODB_URL,
# TAILPOST_TEST_KAFKA or TAILPOST_TEST_REGISTRY, each with the other variables that `env` prints for that server. `with` then starts no server of that kind.
# TAILPOST_SERVERS_BY=compose uses the servers of docker-compose.yml. That file has no registry, so set TAILPOST_TEST_REGISTRY too.
# shellcheck disable=SC2119,SC2120 # port and take_port are given labels by the kinds' files
set -euo pipefail
export LC_ALL=C
umask 022
tools=$(dirname "$(readlink -f "$0")")

say() { echo "servers: $*" >&2; }
die() { say "$*"; exit 1; }
usage() { sed -n '2,/^# shellcheck/p' "$tools/servers.sh" | sed '$d; s/^# \{0,1\}//'; exit 2; }
# The cause may stand long before the end, because a broker logs its whole shutdown.
show_log() { grep -a -m 3 -A 2 ERROR "$1" >&2 || true; tail -n 12 "$1" >&2; die "$name did not start: $1"; }

# --- user and folders ----------------------------------------------------------------------------------------------

# Under root, the servers run as another user, because PostgreSQL refuses root. If the folder exists, its owner remains that
# user, even if a PostgreSQL installation has added the user `postgres` since.
prepare() {
  [ "$(uname -s)" = Linux ] || die "private servers need Linux: point TAILPOST_TEST_PG_URL, TAILPOST_TEST_MYSQL_URL," \
    "TAILPOST_TEST_MARIADB_URL, TAILPOST_TEST_KAFKA and their like at servers of yours, or set TAILPOST_SERVERS_BY=compose"
  base=${TAILPOST_SERVERS:-${TMPDIR:-/tmp}/tailpost-servers-$EUID}
  mkdir -p "$base"
  base=$(readlink -f "$base")
  user=$(stat -c %U "$base")
  if [ "$EUID" = 0 ]; then
    if [ "$user" = root ]; then
      user=$(getent passwd postgres >/dev/null && echo postgres || echo nobody)
      chown "$user" "$base"
    fi
  elif [ ! -O "$base" ]; then
    die "$base belongs to $user: set TAILPOST_SERVERS to a folder of yours"
  fi
  mkdir -p "$base/locks"
  run test -x "$base" || die "user $user cannot enter $base: set TAILPOST_SERVERS to a folder that it can reach"
  # The path of a Unix socket has at most 107 bytes.
  [ ${#base} -le 60 ] || die "the path $base is too long for Unix sockets: set TAILPOST_SERVERS to a shorter one"
  cache=${TAILPOST_CACHE:-${XDG_CACHE_HOME:-${HOME:-$base}/.cache}/tailpost}
  if ! enterable "$cache" || ! mkdir -p "$cache" 2>/dev/null; then cache=$base/programs; fi
}

# Replaces this shell with a program that runs as the servers' user in $run_in, without the caller's PostgreSQL settings.
become() {
  local as=()
  [ "$EUID" != 0 ] || as=(setpriv --reuid="$user" --regid="$(id -g "$user")" --clear-groups)
  cd "${run_in:-/}"
  exec "${as[@]}" env -u PGDATA -u PGHOST -u PGPORT -u PGUSER -u PGDATABASE -u PGSERVICE HOME=/ "$@"
}
run() { (become "$@"); }

# Java reads the home folder from the passwd entry, which not every user has. Pass $HOME instead.
maven() {
  local log
  log=$(mktemp)
  # One at a time, because Maven does not lock its repository.
  MAVEN_OPTS="${MAVEN_OPTS:-} -Duser.home=${HOME:-$base}" flock "$cache/maven.lock" mvn -q -B "$@" >"$log" 2>&1 ||
    { cat "$log" >&2; rm "$log"; return 1; }
  rm "$log"
}

enterable() { # checks the nearest parent folder that exists
  local d=$1
  while [ ! -e "$d" ]; do d=$(dirname "$d"); done
  run test -x "$d"
}

# --- one server ----------------------------------------------------------------------------------------------------
# servers/KIND.sh defines these functions, named KIND_..., for each kind of server:
#   name NAME (the resolved name)   start (returns when ready)   pid (as recorded, alive or not)   signal (for a clean stop)
#   env (export lines)              sql ARGUMENTS...             bin

kind_of() {
  case $1 in
    pg | pg1[4-9]) echo postgres ;;
    mysql | mysql80 | mariadb | mariadb106 | mariadb11 | mariadb114) echo mysql ;;
    mongodb | mongodb7) echo mongodb ;;
    kafka) echo kafka ;;
    pgbouncer | pgbouncer118) echo pgbouncer ;;
    nats | rabbitmq | registry | sqs | sns | pubsub) echo "$1" ;;
    redis | valkey) echo redis ;;
    *) return 1 ;;
  esac
}

# load NAME: sets name, kind, dir, and the prefixes of its environment variables (own: PG15_RUIN, family: PG15).
load() {
  if ! [[ $1 =~ ^[a-z]+[0-9]*(@[a-z0-9_-]+)?$ ]] || ! kind=$(kind_of "${1%%@*}"); then die "unknown server: $1"; fi
  # shellcheck source=/dev/null
  . "$tools/servers/$kind.sh"
  name=$("${kind}_name" "$1")
  dir=$base/$name
  own=${name//[@-]/_} own=${own^^} family=${name%%@*} family=${family^^}
}

# Uses fd 9. A server must not inherit it, or the lock would never be released.
lock() { exec 9>"$base/locks/$name"; flock 9; }

# Process ids are reused, so a process with the recorded id is ours only if its working directory is in the server's folder.
pid() {
  local p
  p=$("${kind}_pid" 2>/dev/null) && [ -n "$p" ] && ours "$p" && echo "$p"
}
ours() { [[ $(readlink "/proc/$1/cwd") = "$dir"/* ]]; }

option() { local v=${own}_$1 w=${family}_$1; echo "${!v-${!w-}}"; }

# take_port [LABEL]: uses the requested port, else the port of the last start if it is free, else any free port.
take_port() {
  local label=${1:-} p variable file i
  variable=${own}_${label:+${label^^}_}PORT file=$dir/port${label:+-$label}
  p=${!variable:-}
  if [ -z "$p" ]; then
    exec 8>"$base/locks/ports"; flock 8 # two servers that start at once must not pick the same port
    p=$(cat "$file" 2>/dev/null || echo 0)
    # The threads of a killed server can hold the port for a moment after its process is gone.
    for ((i = 0; i < 100 && p != 0; i++)); do
      listens "$p" || break
      sleep 0.02
    done
    while [ "$p" = 0 ] || listens "$p"; do
      p=$((20000 + RANDOM % 12000)) # below the port range for outgoing connections
      ! grep -qsx "$p" "$base"/*/port* || p=0
    done
  fi
  echo "$p" >"$file"
  exec 8>&-
}
listens() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }
port() { local p; read -r p <"$dir/port${1+-$1}" && echo "$p"; } # port [LABEL]

# fetch_once NAME COMMAND...: runs the command with the folder $cache/NAME as its last argument, unless it has succeeded before.
fetch_once() {
  local folder=$cache/$1
  shift
  mkdir -p "$cache"
  (
    flock 7
    [ ! -e "$folder.complete" ] || exit 0
    say "fetching ${folder##*/}"
    rm -rf "$folder"
    "$@" "$folder" >&2 && touch "$folder.complete"
  ) 7>"$folder.lock" || die "${folder##*/} could not be fetched"
}
from_debian() { "$tools/servers/unpack.sh" "${*: -1}" "${@:1:$#-1}"; } # from_debian SUITE BINS PACKAGE... FOLDER
from_conda() { # from_conda PACKAGE... FOLDER
  # One at a time, because all calls share micromamba's cache.
  "$tools/setup.sh" conda && flock "$cache/conda.lock" \
    micromamba create --quiet --yes --always-copy --prefix "${*: -1}" --override-channels --channel conda-forge "${@:1:$#-1}"
}
from_pip() { flock "$cache/conda.lock" "$tools/python-env.sh" "${*: -1}" "${@:1:$#-1}"; } # from_pip PACKAGE... FOLDER
# conda_bin PACKAGE=VERSION...: prints the folder of these packages' programs. Each version of the first package has its own folder.
conda_bin() {
  fetch_once "${1/=/-}" from_conda "$@"
  echo "$cache/${1/=/-}/bin"
}
fetch() { load "$1"; "${kind}_bin" >/dev/null; }

# launch COMMAND...: starts the server in $dir/data, and waits until it listens on its port.
launch() {
  local i
  run mkdir -p "$dir/data"
  run_in=$dir/data become setsid "$@" >"$dir/log" 2>&1 </dev/null 9>&- &
  echo $! >"$dir/pid"
  for ((i = 0; i < 1800; i++)); do
    ! listens "$(port)" || return 0
    kill -0 $! 2>/dev/null || break
    sleep 0.1
  done
  show_log "$dir/log"
}

up() {
  load "$1"; lock
  local p started
  if p=$(pid); then say "$name is up (pid $p)"; return; fi
  started=${EPOCHREALTIME/./}
  mkdir -p "$dir"
  [ "$EUID" != 0 ] || chown "$user" "$dir"
  # shellcheck source=/dev/null
  (. "$tools/servers/tls.sh" && certificates "$base/tls")
  "${kind}_start"
  p=$(pid) || die "$name has no process after its start"
  say "$name is up: port $(port), pid $p, $(((${EPOCHREALTIME/./} - started) / 1000)) ms"
}

down() {
  load "$1"; lock
  local p
  p=$(pid) || return 0
  kill -"$("${kind}_signal")" "$p"
  kill -CONT "$p" # a test may have stopped it
  gone 30 "$p" && return
  say "$name does not stop: killed"
  crash "$p"
}

crash() { # SIGSTOP first, so that the server starts no child between the listing and the kill
  local p=$1 all
  kill -STOP "$p"
  read -ra all <<<"$p $(cat /proc/"$p"/task/*/children 2>/dev/null | tr '\n' ' ')"
  kill -KILL "${all[@]}" 2>/dev/null || true
  for p in "${all[@]}"; do gone 10 "$p" || die "$name is still up: pid $p"; done
}
gone() { # gone SECONDS PID; a zombie counts as gone, because it has no working directory
  local i
  for ((i = 0; i < $1 * 50; i++)); do
    ours "$2" || return 0
    sleep 0.02
  done
  return 1
}

kill_hard() { local p; load "$1"; lock; ! p=$(pid) || crash "$p"; }
wipe() { kill_hard "$1"; rm -rf "${base:?}/$name"; }

# --- all servers ---------------------------------------------------------------------------------------------------

each() { # each FUNCTION NAME...: runs in parallel, because most of the time is spent waiting
  local f=$1 n j jobs=() failed=0
  shift
  for n; do ("$f" "$n") & jobs+=($!); done
  for j in "${jobs[@]}"; do wait "$j" || failed=1; done
  return $failed
}
names() {
  local d
  for d in "$base"/*/; do d=${d%/}; d=${d##*/}; if kind_of "${d%%@*}" >/dev/null; then echo "$d"; fi; done
}
running() { local n; for n in $(names); do (load "$n"; ! pid >/dev/null || echo "$n"); done; }

status() {
  local n f p ports rss
  for n; do (
    load "$n"
    if p=$(pid); then
      ports=''
      # Another test may stop and wipe this server meanwhile.
      for f in "$dir"/port*; do ports+=" ${f#"$dir"/}=$(cat "$f" 2>/dev/null || true)"; done
      rss=$(awk '/^VmRSS/ {print $2}' "/proc/$p/status" 2>/dev/null || true)
      printf '%-12s up    pid %-7s %4s MB %s\n' "$n" "$p" "$((${rss:-0} / 1024))" "$ports"
    else
      printf '%-12s down\n' "$n"
    fi
  ); done
}

env_lines() {
  local n of
  if [ $# = 0 ]; then
    mapfile -t list < <(running | grep -v @ | sort -V)
    for of in pg mysql mariadb mongodb kafka registry; do
      n=$(printf '%s\n' "${list[@]}" | grep -x "$of" || printf '%s\n' "${list[@]}" | grep "^${of}[0-9]" | tail -1) &&
        set -- "$@" "$n"
    done
  fi
  for n; do (load "$n"; pid >/dev/null || die "$n is not up"; "${kind}_env") || return; done
  [ ! -e "$base/tls/complete" ] || echo "export TAILPOST_TEST_TLS=$base/tls"
}

with() {
  local n wanted=() lines
  while [ $# -gt 0 ] && [ "$1" != -- ]; do
    case $1 in # do not start a server whose address is given
      pg*) [ -n "${TAILPOST_TEST_PG_URL:-}" ] || wanted+=("$1") ;;
      mysql*) [ -n "${TAILPOST_TEST_MYSQL_URL:-}" ] || wanted+=("$1") ;;
      mariadb*) [ -n "${TAILPOST_TEST_MARIADB_URL:-}" ] || wanted+=("$1") ;;
      mongodb*) [ -n "${TAILPOST_TEST_MONGODB_URL:-}" ] || wanted+=("$1") ;;
      kafka*) [ -n "${TAILPOST_TEST_KAFKA:-}" ] || wanted+=("$1") ;;
      registry*) [ -n "${TAILPOST_TEST_REGISTRY:-}" ] || wanted+=("$1") ;;
      *) wanted+=("$1") ;;
    esac
    shift
  done
  [ $# -gt 1 ] || usage
  shift
  if [ ${#wanted[@]} = 0 ]; then exec "$@"; fi
  trap 'exit 130' INT TERM
  if [ "${TAILPOST_SERVERS_BY:-}" = compose ]; then
    compose=(docker compose --project-directory "$tools/.." -f "$tools/../docker-compose.yml") # not local: the trap runs later
    trap '"${compose[@]}" down --volumes' EXIT
    "${compose[@]}" up --detach --wait postgres mysql mariadb mongodb kafka
    n=127.0.0.1:${POSTGRES_PORT:-5432}/outbox
    export TAILPOST_TEST_PG_URL=postgres://repl:repl-pw@$n TAILPOST_TEST_PG_APP_URL=postgres://app:app-pw@$n
    export TAILPOST_TEST_PG_ADMIN_URL=postgres://postgres:postgres-pw@$n TAILPOST_TEST_KAFKA=127.0.0.1:${KAFKA_PORT:-9092}
    for n in MYSQL:${MYSQL_PORT:-3306} MARIADB:${MARIADB_PORT:-3307}; do
      export "TAILPOST_TEST_${n%:*}_URL=mysql://tailpost:tailpost-pw@127.0.0.1:${n#*:}/"
      export "TAILPOST_TEST_${n%:*}_APP_URL=mysql://app:app-pw@127.0.0.1:${n#*:}/"
      export "TAILPOST_TEST_${n%:*}_ADMIN_URL=mysql://admin:admin-pw@127.0.0.1:${n#*:}/"
    done
    for n in :tailpost APP_:app ADMIN_:admin; do
      export "TAILPOST_TEST_MONGODB_${n%:*}URL=mongodb://${n#*:}:${n#*:}-pw@127.0.0.1:${MONGODB_PORT:-27017}/?directConnection=true&authSource=admin"
    done
  else
    prepare
    before=" $(running | tr '\n' ' ')"
    trap stop_new EXIT # also stops servers that the command started, and also runs on failure and on Ctrl-C
    # Wipe the data of earlier runs: leftovers such as slots would eventually fill a server.
    for n in $(names); do [[ $before = *" $n "* ]] || (wipe "$n"); done
    each up "${wanted[@]}"
    lines=$(env_lines "${wanted[@]}")
    eval "$lines"
  fi
  "$@"
}
stop_new() {
  local n new=()
  for n in $(running); do [[ $before = *" $n "* ]] || new+=("$n"); done
  each down "${new[@]}"
}

command=${1:-}
shift || true
case $command in
  with) with "$@"; exit ;;
  up | down | kill | wipe | status | env | sql | bin | fetch) prepare ;;
  *) usage ;;
esac
case $command in
  up | kill | fetch) [ $# -gt 0 ] || usage ;;
  sql | bin) [ $# -gt 0 ] || usage; load "$1"; shift ;;
  down | wipe | status) if [ $# = 0 ]; then mapfile -t list < <(names); set -- "${list[@]}"; fi ;;
esac
case $command in
  up | down | wipe | fetch) each "$command" "$@" ;;
  kill) each kill_hard "$@" ;;
  status) status "$@" ;;
  env) env_lines "$@" ;;
  sql) "${kind}_sql" "$@" ;;
  bin) "${kind}_bin" ;;
esac
