# shellcheck shell=bash disable=SC2154,SC2119 # servers.sh sets the variables
# RabbitMQ on 127.0.0.1, with a plain and a TLS port. The user is rabbit, the password rabbit-pw.
# Sourced by servers.sh, which describes the functions to define.

rabbitmq_version=4.2.5

rabbitmq_name() { echo "$1"; }
rabbitmq_pid() { cat "$dir/pid"; }
rabbitmq_signal() { echo TERM; }
rabbitmq_sql() { rabbitmq_settings; run env "${settings[@]}" rabbitmqctl "$@"; }
rabbitmq_env() {
  echo "export TAILPOST_TEST_RABBITMQ=127.0.0.1:$(port)"
  echo "export TAILPOST_TEST_RABBITMQ_TLS=localhost:$(port tls)"
}

rabbitmq_bin() {
  fetch_once "rabbitmq-$rabbitmq_version" from_conda "rabbitmq-server=$rabbitmq_version"
  echo "$cache/rabbitmq-$rabbitmq_version/lib/rabbitmq/sbin" # the scripts in bin would leave the server's folder
}

# Sets `settings` to the environment of the server and of rabbitmqctl.
rabbitmq_settings() {
  local loopback='-kernel inet_dist_use_interface {127,0,0,1} +S 2 +sbwt none +sbwtdcpu none +sbwtdio none'
  settings=("PATH=$(rabbitmq_bin):$cache/rabbitmq-$rabbitmq_version/bin:$PATH" "HOME=$dir/data" LANG=C.UTF-8 LC_ALL=C.UTF-8 RABBITMQ_NODENAME=rabbit@localhost
    "RABBITMQ_DIST_PORT=$(port dist)" "ERL_EPMD_PORT=$(port epmd)" ERL_EPMD_ADDRESS=127.0.0.1 "ERL_AFLAGS=-start_epmd false"
    "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=$loopback" "RABBITMQ_CTL_ERL_ARGS=$loopback"
    "RABBITMQ_CONFIG_FILE=$dir/rabbitmq.conf" "RABBITMQ_MNESIA_BASE=$dir/data" "RABBITMQ_LOG_BASE=$dir/data" RABBITMQ_LOGS=-
    "RABBITMQ_ENABLED_PLUGINS_FILE=$dir/data/plugins"
    RUNNING_UNDER_SYSTEMD=true) # the start script then becomes the server, instead of its parent
}

rabbitmq_start() {
  local settings label
  for label in '' tls dist epmd; do take_port $label; done
  cat >"$dir/rabbitmq.conf" <<CONF
listeners.tcp.1 = 127.0.0.1:$(port)
listeners.ssl.1 = 127.0.0.1:$(port tls)
ssl_options.certfile = $base/tls/server.crt
ssl_options.keyfile = $base/tls/server.key
default_user = rabbit
default_pass = rabbit-pw
$(option OPTS)
CONF
  rabbitmq_settings
  # Erlang's port mapper would outlive the server. This one is its child, and is killed with it.
  launch env "${settings[@]}" sh -c 'setpriv --pdeathsig KILL epmd & exec rabbitmq-server'
}
