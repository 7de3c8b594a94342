# shellcheck shell=bash disable=SC2154,SC2119 # servers.sh sets the variables
# NATS with JetStream on 127.0.0.1, without a login. Sourced by servers.sh, which describes the functions to define.

nats_name() { echo "$1"; }
nats_pid() { cat "$dir/pid"; }
nats_signal() { echo TERM; }
nats_sql() { die "$name has no shell"; }
nats_env() {
  echo "export TAILPOST_TEST_NATS=127.0.0.1:$(port)"
  echo "export TAILPOST_TEST_NATS_SETTINGS=$dir/nats.conf"
}

# conda-forge has no server. Debian 13 stays at 2.10.27, so a newer version must be built.
nats_build() { # nats_build FOLDER
  local go=go
  command -v go >/dev/null || { from_conda go-nocgo "$1/go" && go=$1/go/bin/go; } || return
  CGO_ENABLED=0 GOBIN=$1 "$go" install "github.com/nats-io/nats-server/v2@v$NATS_VERSION"
}

nats_bin() {
  if [ -n "${NATS_VERSION:-}" ]; then
    fetch_once "nats-$NATS_VERSION" nats_build
    echo "$cache/nats-$NATS_VERSION"
    return
  fi
  fetch_once nats from_debian trixie usr/sbin nats-server
  echo "$cache/nats/usr/sbin"
}

nats_start() {
  local bin
  bin=$(nats_bin)
  take_port
  cat >"$dir/nats.conf" <<CONF
listen: 127.0.0.1:$(port)
$(option OPTS)
CONF
  # JetStream needs accounts of its own if the server trusts an operator.
  grep -q '^operator' "$dir/nats.conf" || echo "jetstream { store_dir: \"$dir/data\" }" >>"$dir/nats.conf"
  launch "$bin/nats-server" --config "$dir/nats.conf"
}
