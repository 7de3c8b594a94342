# shellcheck shell=bash disable=SC2154,SC2119 # servers.sh sets the variables
# Apache Kafka: one JVM as broker and controller (KRaft). Sourced by servers.sh, which describes the functions to define.
#
# There are always four listeners on 127.0.0.1: plain, TLS (a client certificate is optional), SASL with TLS, and SASL without
# TLS. SASL accepts SCRAM-SHA-512, SCRAM-SHA-256 and PLAIN. The user is kafka, the password kafka-pw.
# With KAFKA_TOKENS=1, SASL without TLS accepts only OAUTHBEARER: see TokenCheck.java.
# With KAFKA_PROXIED=1, a fifth listener advertises the port `proxy`. The caller runs a proxy from that port to the port `proxied`.

kafka_name() { echo "$1"; }
kafka_pid() { cat "$dir/pid"; }
kafka_signal() { echo TERM; }
kafka_sql() { die "kafka speaks no SQL"; }

kafka_bin() { # the broker's jars, from Maven
  # Versions 4.3.0 to 4.4.0 can commit half of a transaction: see docs/guarantees.md.
  local version jars
  version=$(option VERSION)
  version=${version:-4.2.2}
  jars=$cache/kafka-$version
  if [ ! -d "$jars" ]; then (
    "$tools/setup.sh" kafka >&2 || exit 1
    mkdir -p "$cache"
    exec 7>"$jars.lock"; flock 7
    [ ! -d "$jars" ] || exit 0
    say "fetching Kafka $version"
    rm -rf "$jars.new"
    maven -f "$tools/servers/kafka-pom.xml" dependency:copy-dependencies -Dkafka.version="$version" \
      -DoutputDirectory="$jars.new" || die "Kafka $version could not be fetched"
    mv "$jars.new" "$jars" # rename last, so that the folder is never incomplete
  ) || exit 1; fi
  echo "$jars"
}

# Does once the work that every start would repeat: formats the data folder, and stores the broker's classes in an archive
# that the JVM maps (class data sharing). This halves the processor time of a start.
kafka_ready() {
  local jars=$1 ready
  ready=$jars-$(java -fullversion 2>&1 | cksum | cut -d ' ' -f 1)
  if [ ! -d "$ready" ]; then (
    exec 7>"$jars.lock"; flock 7
    [ ! -d "$ready" ] || exit 0
    dir=$base/kafka-ready
    rm -rf "$dir" "$ready.new"
    mkdir -p "$dir/data" "$ready.new"
    [ "$EUID" != 0 ] || chown -R "$user" "$dir"
    for label in '' ssl sasl_ssl sasl controller; do take_port $label; done
    kafka_settings | sed "s|^log.dirs=.*|log.dirs=$dir/data|" >"$dir/server.properties"
    run "${java[@]}" -XX:TieredStopAtLevel=1 kafka.tools.StorageTool format -c "$dir/server.properties" \
      -t "$(openssl rand -base64 16 | tr '/+' '_A' | cut -c 1-22)" \
      --add-scram 'SCRAM-SHA-512=[name=kafka,password=kafka-pw]' --add-scram 'SCRAM-SHA-256=[name=kafka,password=kafka-pw]' \
      >"$dir/format.log" 2>&1 || show_log "$dir/format.log"
    cp -R "$dir/data" "$ready.new/data"
    # The archive is optional: without it, a start only takes longer.
    kafka_run -XX:ArchiveClassesAtExit="$dir/data/classes.jsa"
    kill -TERM $child
    wait $child || true
    mv "$dir/data/classes.jsa" "$ready.new/" || true
    mv "$ready.new" "$ready" # rename last, so that the folder is never incomplete
    rm -rf "$dir"
  ) || exit 1; fi
  echo "$ready"
}

# kafka_run ARGUMENT...: starts a broker in $dir and waits until it accepts clients. Sets $child to its pid.
kafka_run() {
  # The simple JIT compiler starts faster, and short tests mostly wait for the start.
  local jvm=(-XX:TieredStopAtLevel=1) until
  # Benchmarks use the collector of Kafka's own start script. The serial one pauses for 100 ms, which would be the p99.
  [ "${KAFKA_JIT:-c1}" != full ] || jvm=(-XX:-UseSerialGC -XX:+UseG1GC -XX:MaxGCPauseMillis=20)
  run_in=$dir/data become setsid "${java[@]}" "$@" -Xms"${KAFKA_HEAP:-64m}" -Xmx"${KAFKA_HEAP:-256m}" -XX:+ExitOnOutOfMemoryError \
    "${jvm[@]}" kafka.Kafka "$dir/server.properties" >"$dir/log" 2>&1 </dev/null 7>&- 9>&- &
  child=$! # the broker's own pid: there is no shell in between
  echo $child >"$dir/pid"
  until=$((SECONDS + 120))
  # The broker logs this line when the controller admits clients. The port opens much earlier.
  until grep -qs 'Kafka Server started' "$dir/log" && listens "$(port)"; do
    if ((SECONDS > until)) || ! kill -0 $child 2>/dev/null; then show_log "$dir/log"; fi
    sleep 0.2
  done
}

kafka_start() {
  local jars java label ready child classes=
  jars=$(kafka_bin)
  command -v java >/dev/null || "$tools/setup.sh" kafka
  java=(java -XX:+UseSerialGC -Xshare:auto -cp "$jars/*" -Dorg.slf4j.simpleLogger.showDateTime=true
    -Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS)
  ready=$(kafka_ready "$jars")
  for label in '' ssl sasl_ssl sasl controller; do take_port $label; done
  if [ -n "$(option PROXIED)" ]; then
    take_port proxied
    [ -s "$dir/port-proxy" ] || take_port proxy # at a restart, the caller's proxy still has this port
  fi
  kafka_settings >"$dir/server.properties"
  [ -z "$(option PROXIED)" ] || kafka_add_proxied_listener
  [ -z "$(option JOINS)" ] || kafka_join
  if [ ! -s "$dir/data/meta.properties" ]; then
    rm -rf "$dir/data"
    if [ -z "$(option JOINS)" ]; then
      cp -R "$ready/data" "$dir/data"
    else # all brokers have the cluster id of the prepared folder
      mkdir "$dir/data"
      sed "/^directory.id=/d; s/^node.id=.*/node.id=$(option NODE)/" "$ready/data/meta.properties" >"$dir/data/meta.properties"
    fi
    [ "$EUID" != 0 ] || chown -R "$user" "$dir/data"
  fi
  [ ! -e "$dir/log" ] || mv "$dir/log" "$dir/log.before"
  if [ -n "$(option TOKENS)" ]; then
    command -v javac >/dev/null || "$tools/setup.sh" kafka
    javac -J-XX:TieredStopAtLevel=1 -proc:none -cp "$jars/*" -d "$dir/classes" "$tools/servers/TokenCheck.java"
    classes=:$dir/classes
  fi
  kafka_run -XX:SharedArchiveFile="$ready/classes.jsa" -cp "$jars/*$classes"
}

kafka_add_proxied_listener() {
  sed -i -e "/^listeners=/s|\$|,PROXIED://127.0.0.1:$(port proxied)|" \
    -e "/^advertised.listeners=/s|\$|,PROXIED://127.0.0.1:$(port proxy)|" \
    -e '/^listener.security.protocol.map=/s|$|,PROXIED:PLAINTEXT|' "$dir/server.properties"
}

# Changes the settings to those of a broker that uses another server's controller.
kafka_join() {
  local controller
  controller=$(cat "$base/$(option JOINS)/port-controller") || die "$name cannot join $(option JOINS): start that server first"
  [ -n "$(option NODE)" ] || die "$name needs a node id: set ${own}_NODE to 2 or more"
  sed -i -e 's/^process.roles=.*/process.roles=broker/' -e "s/^node.id=.*/node.id=$(option NODE)/" \
    -e "s/^controller.quorum.voters=.*/controller.quorum.voters=1@127.0.0.1:$controller/" \
    -e '/^listeners=/s|,CONTROLLER://[^,]*||' "$dir/server.properties"
}

kafka_settings() {
  # The controller drops a broker whose heartbeats pause for this long, and on a busy machine they pause for seconds.
  local listeners l m session_ms=600000
  # A restart needs a short time, because the controller refuses a killed broker until that time is over.
  [ ! -s "$dir/data/meta.properties" ] || session_ms=3000
  listeners=PLAINTEXT://127.0.0.1:$(port),SSL://127.0.0.1:$(port ssl)
  listeners+=,SASL_SSL://127.0.0.1:$(port sasl_ssl),SASL_PLAINTEXT://127.0.0.1:$(port sasl)
  cat <<SETTINGS
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$(port controller)
controller.listener.names=CONTROLLER
listeners=$listeners,CONTROLLER://127.0.0.1:$(port controller)
advertised.listeners=$listeners
inter.broker.listener.name=PLAINTEXT
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL,SASL_PLAINTEXT:SASL_PLAINTEXT
log.dirs=$dir/data

ssl.keystore.type=PEM
ssl.keystore.location=$base/tls/server.pem
ssl.truststore.type=PEM
ssl.truststore.location=$base/tls/ca.crt
listener.name.ssl.ssl.client.auth=requested
sasl.enabled.mechanisms=SCRAM-SHA-512,SCRAM-SHA-256,PLAIN

# One broker: nothing to copy to.
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
# Small and quick: one partition of each internal topic, 8 MB instead of 128 for the cleaner.
offsets.topic.num.partitions=1
transaction.state.log.num.partitions=1
share.coordinator.state.topic.num.partitions=1
log.cleaner.dedupe.buffer.size=8388608
num.network.threads=2
num.io.threads=4
group.initial.rebalance.delay.ms=0
group.min.session.timeout.ms=1000
broker.session.timeout.ms=$session_ms
broker.heartbeat.interval.ms=300
# Transactions over their timeout are looked for each 10 s by default.
transaction.abort.timed.out.transaction.cleanup.interval.ms=500
SETTINGS
  for l in sasl_ssl sasl_plaintext; do
    m=org.apache.kafka.common.security
    cat <<SETTINGS
listener.name.$l.scram-sha-512.sasl.jaas.config=$m.scram.ScramLoginModule required;
listener.name.$l.scram-sha-256.sasl.jaas.config=$m.scram.ScramLoginModule required;
listener.name.$l.plain.sasl.jaas.config=$m.plain.PlainLoginModule required user_kafka="kafka-pw";
SETTINGS
  done
  [ -z "$(option TOKENS)" ] || cat <<SETTINGS
listener.name.sasl_plaintext.sasl.enabled.mechanisms=OAUTHBEARER
listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config=$m.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker";
listener.name.sasl_plaintext.oauthbearer.sasl.server.callback.handler.class=TokenCheck
# A connection must log in again before its token ends.
listener.name.sasl_plaintext.oauthbearer.connections.max.reauth.ms=3600000
SETTINGS
  option OPTS | tr -s ' ' '\n' # last, so that they override the settings above
}

kafka_env() {
  cat <<LINES
export TAILPOST_TEST_KAFKA=127.0.0.1:$(port)
export TAILPOST_TEST_KAFKA_SSL=127.0.0.1:$(port ssl)
export TAILPOST_TEST_KAFKA_SASL_SSL=127.0.0.1:$(port sasl_ssl)
export TAILPOST_TEST_KAFKA_SASL=127.0.0.1:$(port sasl)
LINES
  ! grep -q PROXIED:// "$dir/server.properties" || cat <<LINES
export TAILPOST_TEST_KAFKA_PROXY=127.0.0.1:$(port proxy)
export TAILPOST_TEST_KAFKA_PROXIED=127.0.0.1:$(port proxied)
LINES
}
