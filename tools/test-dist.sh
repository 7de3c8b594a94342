#!/usr/bin/env bash
# Tests the files of `make dist` as a user installs them. Needs root, and the PostgreSQL and Kafka of tools/servers.sh.
#
# The .deb runs under the systemd of a private Debian. The images run in a chroot, that of another architecture under QEMU.
set -euo pipefail
cd "$(dirname "$(readlink -f "$0")")/.."
[ "$(id -u)" = 0 ] || { echo "test-dist: needs root, to boot a container" >&2; exit 1; }
target=$(cargo metadata --format-version 1 --no-deps --locked | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
dist=$target/dist debian=$target/dist-debian work=$(mktemp -d) native=$(dpkg --print-architecture)
# 5 % above the size of version 0.2.0.
LARGEST_IMAGE=54300000

fail() { echo "test-dist: $*" >&2; exit 1; }
expect() { [ "$2" = "$3" ] || fail "$1 is \`$2\`, expected \`$3\`"; } # expect WHAT FOUND EXPECTED
eventually() { # eventually COMMAND...
  local deadline=$((SECONDS + 120))
  until "$@" >"$work/last" 2>&1; do
    [ $SECONDS -lt $deadline ] || fail "still failing: $*"$'\n'"$(cat "$work/last")"
    sleep 0.1
  done
}
inside() { nsenter --all --target "$init" env -i PATH=/usr/sbin:/usr/bin "$@"; }
shown() { echo "# $1"; inside bash -c "$1"; }
unit() { inside systemctl show tailpost --value --property "$1"; }
sql() { inside psql --quiet --no-align --tuples-only "$TAILPOST_TEST_PG_URL" --command "$1" >/dev/null; }
emit() { # emit TOPIC_PREFIX PAYLOAD
  sql "SELECT pg_logical_emit_message(true, 'outbox',
    '{\"aggregate_type\": \"$1\", \"aggregate_id\": 1, \"event_type\": \"Placed\", \"payload\": $2}')"
}
has_values() { [ "$(inside kcat -b "$TAILPOST_TEST_KAFKA" -C -q -e -t "$1.Placed" | uniq | xargs)" = "$2" ]; }
forget_pipeline() { sql "SELECT pg_drop_replication_slot('messages_slot'); DROP PUBLICATION messages_pub"; }

clean_up() {
  [ $? = 0 ] || [ -z "${init:-}" ] || inside journalctl --unit tailpost --lines 20 --no-pager >&2 || true
  if [ -n "${container:-}" ]; then kill "$container" && wait "$container" || true; fi
  rm -rf --one-file-system "$work"
}
trap clean_up EXIT

boot() {
  for program in debootstrap:debootstrap systemd-nspawn:systemd-container qemu-aarch64-static:qemu-user-static; do
    command -v "${program%:*}" >/dev/null || tools/setup.sh package "${program#*:}"
  done
  if [ ! -d "$debian" ]; then
    rm -rf "$debian.new"
    debootstrap --variant=minbase --include=systemd,dbus,ca-certificates,postgresql-client,kcat,man-db bookworm "$debian.new" >/dev/null
    mv "$debian.new" "$debian"
  fi
  cp -a "$debian" "$work/debian"
  # The container shares this machine's network, to reach the servers on the loopback interface. Its timers must not run apt.
  systemd-nspawn --quiet --directory "$work/debian" --bind-ro "$dist:/dist" --register=no --keep-unit --resolv-conf=off \
    --console=read-only --boot -- systemd.mask=timers.target >"$work/console" 2>&1 &
  container=$!
  eventually pgrep --parent "$container" --exact systemd
  init=$(cat "$work/last")
  eventually inside systemctl is-active multi-user.target
}

# These are the commands of docs/install.md.
first_record() {
  local started=$EPOCHREALTIME message='{"aggregate_type": "Order", "aggregate_id": 42, "event_type": "Placed", "payload": {"total": 99.00}}'
  shown "apt-get install -qq /dist/tailpost_*_$native.deb"
  shown "cp /usr/share/tailpost/pipelines/messages-postgres.yaml /etc/tailpost/"
  shown "echo POSTGRES_DSN=$TAILPOST_TEST_PG_URL >>/etc/tailpost/environment"
  shown "echo KAFKA_BROKERS=$TAILPOST_TEST_KAFKA >>/etc/tailpost/environment"
  shown "systemctl enable --now tailpost"
  echo "# tailpost status" && eventually inside tailpost status && cat "$work/last"
  shown "psql $TAILPOST_TEST_PG_APP_URL <<'SQL'
SELECT pg_logical_emit_message(true, 'outbox', '$message');
SQL"
  echo "# kcat -b $TAILPOST_TEST_KAFKA -C -t Order.Placed -c 1"
  eventually inside timeout 60 kcat -b "$TAILPOST_TEST_KAFKA" -C -t Order.Placed -c 1
  expect "the first record" "$(cat "$work/last")" '{"total": 99.00}'
  awk "BEGIN { printf \"test-dist: from the installation to the first record in %.1f s\n\", $EPOCHREALTIME - $started }"
}

is_restarted() { [ "$(unit MainPID)" != "$1" ] && inside tailpost status; }

service() {
  local topic=service$$ pid
  [[ $(inside tailpost version) == *" ($(git rev-parse --short=8 HEAD))" ]] || fail "\`tailpost version\` does not name this commit"
  inside man tailpost-run | grep -c -e --watch >/dev/null || fail "the man page does not describe --watch"
  expect "systemd's complaint about the unit" "$(inside systemd-analyze verify tailpost.service 2>&1)" ''
  inside systemd-analyze security tailpost.service | tail -1
  inside systemd-run --quiet --pipe --wait -p User=tailpost -p DynamicUser=yes -p StateDirectory=tailpost \
    -p EnvironmentFile=/etc/tailpost/environment tailpost check /etc/tailpost --state-dir /var/lib/tailpost >"$work/check" ||
    fail "check as the service's user fails: $(cat "$work/check")"

  pid=$(unit MainPID)
  echo 'kind: [' >"$work/debian/etc/tailpost/broken.yaml"
  ! inside systemctl reload tailpost 2>/dev/null || fail "a reload accepts a broken file"
  rm "$work/debian/etc/tailpost/broken.yaml"
  inside systemctl reload tailpost
  expect "the process after a reload" "$(unit MainPID)" "$pid"

  # The upgrade switches to TLS, with an authority that only the system's certificates name. It also needs a secret file.
  cp "$TAILPOST_TEST_TLS/ca.crt" "$work/debian/usr/local/share/ca-certificates/"
  inside update-ca-certificates >/dev/null 2>&1
  (umask 077 && echo relay >"$work/debian/root/name")
  echo '        client_conf: {security.protocol: ssl, client.id: "${file:/run/credentials/tailpost.service/name}"}' \
    >>"$work/debian/etc/tailpost/messages-postgres.yaml"
  echo "KAFKA_BROKERS=$TAILPOST_TEST_KAFKA_SSL" >>"$work/debian/etc/tailpost/environment"
  mkdir "$work/debian/etc/systemd/system/tailpost.service.d"
  printf '[Service]\nWatchdogSec=10\nRestartSec=0\nLoadCredential=name:/root/name\n' \
    >"$work/debian/etc/systemd/system/tailpost.service.d/quick.conf"
  inside bash -c "dpkg --install /dist/tailpost_*_$native.deb" >/dev/null
  eventually is_restarted "$pid"
  emit $topic 1 && eventually has_values $topic 1

  # Only the watchdog can end a frozen process.
  pid=$(unit MainPID)
  inside bash -c "kill -STOP $pid"
  emit $topic 2
  eventually is_restarted "$pid"
  eventually has_values $topic '1 2'

  inside dpkg --purge tailpost >/dev/null 2>&1
  expect "the unit's state after a purge" "$(unit ActiveState)" inactive
  inside find /var/lib/tailpost/ -name 'messages*' | grep -c . >/dev/null || fail "a purge deletes the checkpoint"
  forget_pipeline
}

# Runs a pipeline with TLS and each compression, because these use the C libraries.
image() { # image ARCHITECTURE
  local root=$work/image-$1 topic=$1$$ emulator=() count=0 size
  size=$(stat -c %s "$work/rootfs-$1.tar")
  [ "$size" -lt $LARGEST_IMAGE ] || fail "the image for $1 has $size bytes, expected fewer than $LARGEST_IMAGE"
  mkdir "$root" && tar -xf "$work/rootfs-$1.tar" -C "$root"
  if [ "$1" != "$native" ]; then
    cp "$(command -v "qemu-$([ "$1" = arm64 ] && echo aarch64 || echo x86_64)-static")" "$root/qemu"
    emulator=(/qemu)
  fi
  # A container runtime provides these files.
  mkdir "$root/dev" && mknod -m 666 "$root/dev/urandom" c 1 9 && echo '127.0.0.1 localhost' >"$root/etc/hosts"
  cat "$TAILPOST_TEST_TLS/ca.crt" >>"$root/etc/ssl/certs/ca-certificates.crt"
  for compression in none gzip zstd lz4 snappy; do
    { cat pipelines/messages-postgres.yaml; echo "        client_conf: {security.protocol: ssl, compression.type: $compression}"; } \
      >"$root/etc/tailpost/messages.yaml"
    [ $compression = none ] || emit "$topic" "\"$((++count))$(printf 'x%.0s' {1..500})\""
    env -i POSTGRES_DSN="${TAILPOST_TEST_PG_URL/127.0.0.1/localhost}?sslmode=verify-full&sslrootcert=system" \
      KAFKA_BROKERS="$TAILPOST_TEST_KAFKA_SSL" TAILPOST_LOG=error "$(command -v chroot)" --userspec=10001:10001 "$root" \
      "${emulator[@]}" /usr/bin/tailpost run /etc/tailpost --state-dir /var/lib/tailpost --http off --once
  done
  expect "the records from the image for $1" "$(inside kcat -b "$TAILPOST_TEST_KAFKA" -C -q -e -t "$topic.Placed" | tr -d x | xargs)" '1 2 3 4'
  forget_pipeline
  echo "test-dist: the image for $1 has $size bytes, and delivers"
}

# The .rpm and the archive must have the binary that was run from the image.
other_formats() { # other_formats ARCHITECTURE
  local name root=$work/rpm-$1
  name=$([ "$1" = arm64 ] && echo aarch64 || echo x86_64)
  rpm --root "$root" --dbpath /rpm --install --nodeps --noscripts --ignorearch "$dist"/tailpost-*."$name".rpm 2>/dev/null
  expect "the mode of the .rpm's environment file" "$(stat -c %a "$root/etc/tailpost/environment")" 600
  cmp "$root/usr/bin/tailpost" "$work/image-$1/usr/bin/tailpost"
  tar -xOzf "$dist"/tailpost-*-"$name".tar.gz --wildcards '*/bin/tailpost' | cmp - "$root/usr/bin/tailpost"
}

(cd "$dist" && sha256sum --check --quiet SHA256SUMS)
boot
first_record
service
tar -xzf "$dist"/tailpost-*-image.tar.gz -C "$work"
for file in "$work"/rootfs-*.tar; do
  arch=${file##*-} arch=${arch%.tar}
  image "$arch"
  other_formats "$arch"
done
echo "test-dist: passed"
