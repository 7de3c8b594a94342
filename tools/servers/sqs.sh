# shellcheck shell=bash disable=SC2154,SC2119 # servers.sh sets the variables
# ElasticMQ on 127.0.0.1, a server for the SQS protocol. It keeps its queues in memory, and accepts any credentials.
# Sourced by servers.sh, which describes the functions to define.

sqs_name() { echo "$1"; }
sqs_pid() { cat "$dir/pid"; }
sqs_signal() { echo TERM; }
sqs_sql() { die "$name has no shell"; }
sqs_env() { echo "export TAILPOST_TEST_SQS=127.0.0.1:$(port)"; }

sqs_bin() {
  fetch_once elasticmq sqs_fetch
  echo "$cache/elasticmq"
}

sqs_fetch() {
  "$tools/setup.sh" kafka && # Java and Maven
    maven -f "$tools/servers/elasticmq-pom.xml" dependency:copy-dependencies -DoutputDirectory="$1"
}

sqs_start() {
  local jars
  jars=$(sqs_bin)
  take_port
  cat >"$dir/elasticmq.conf" <<CONF
include classpath("application.conf")
node-address { host = "127.0.0.1", port = $(port) }
rest-sqs { bind-hostname = "127.0.0.1", bind-port = $(port) }
rest-stats.enabled = false
CONF
  launch "$(command -v java)" -Xmx1g -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dconfig.file="$dir/elasticmq.conf" \
    -cp "$jars/*" org.elasticmq.server.Main
}
