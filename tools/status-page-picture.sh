#!/usr/bin/env bash
# Runs a pipeline under a small load for five minutes, and saves its status page as the manual's picture.
#
#   tools/servers.sh with pg kafka -- tools/status-page-picture.sh TAILPOST
set -euo pipefail
tailpost=$(readlink -f "$1")
cd "$(dirname "$(readlink -f "$0")")/.."
tools/setup.sh chromium
PATH=$(tools/servers.sh bin pg):$PATH
work=$(mktemp -d)
export POSTGRES_DSN=${TAILPOST_TEST_PG_URL%/*}/shop
app=${TAILPOST_TEST_PG_APP_URL%/*}/shop
psql -q "$TAILPOST_TEST_PG_ADMIN_URL" -c 'CREATE DATABASE shop OWNER app'
clean_up() {
  if [ -n "${relay:-}" ]; then kill "$relay" && wait "$relay"; fi
  psql -q "$TAILPOST_TEST_PG_ADMIN_URL" -c 'DROP DATABASE shop WITH (FORCE)'
  rm -rf "$work"
}
trap clean_up EXIT

psql -q "$app" -c 'CREATE TABLE outbox (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), aggregate_id text, event_type text, payload jsonb)'
"$tailpost" init "$POSTGRES_DSN" --to "kafka://$TAILPOST_TEST_KAFKA" --topic shop.orders --name orders --output "$work/orders.yaml"
"$tailpost" run "$work/orders.yaml" --state-dir "$work" &
relay=$!
until "$tailpost" status >/dev/null 2>&1; do kill -0 $relay; sleep 0.2; done

cat >"$work/order.sql" <<'SQL'
\set order random(4000, 4999)
\set step random(1, 3)
INSERT INTO outbox (aggregate_id, event_type, payload)
VALUES (:order, (ARRAY['OrderPlaced', 'OrderPaid', 'OrderShipped'])[:step], jsonb_build_object('order', :order));
SQL
pgbench --no-vacuum --rate 40 --time 285 --file "$work/order.sql" "$app" >/dev/null &
sleep 280 # the graphs show five minutes
chromium --headless --no-sandbox --disable-gpu --hide-scrollbars --user-data-dir="$work/browser" --window-size=1280,880 \
  --no-proxy-server --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.0.0.1' --disable-background-networking \
  --screenshot="$PWD/docs/operate/status-page.png" 'http://127.0.0.1:9095/?refresh=off' 2>"$work/browser.log"
wait $!
