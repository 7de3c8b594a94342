#!/usr/bin/env bash
# Runs a small application that writes events with a real outbox library. The library's own delivery is switched off.
#
#   tests/data/libraries/java/run.sh LIBRARY JDBC_URL USER PASSWORD [ORDER_ID...]
#
# LIBRARY is eventuate, spring_modulith, spring_modulith_v1 or namastack. The application creates the library's tables if they are
# missing. It then publishes one OrderPlaced for each ORDER_ID, and exits when the library has finished with the rows.
# The first call builds the application in the cache folder. JAVA_OPTS adds options, such as -Dlogging.level.root=debug.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
if [ $# -lt 4 ] || [ ! -f "$here/$1/pom.xml" ]; then
  sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2
  exit 2
fi
library=$1
export SPRING_DATASOURCE_URL=$2 SPRING_DATASOURCE_USERNAME=$3 SPRING_DATASOURCE_PASSWORD=$4
shift 4

pom=$here/$library/pom.xml
sources=("$here"/shared/*.java "$here/${library%_v1}"/*.java)
settings=$here/${library%_v1}/application.properties
cache=${TAILPOST_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/tailpost}
# The folder's name depends on the sources, so a new build never changes the files of a running application.
app=$cache/library-$library-$(cat "$pom" "${sources[@]}" "$settings" | sha256sum | cut -c1-12)

build() {
  echo "building the application for $library" >&2
  rm -rf "$app.new"
  mkdir -p "$app.new"/src/main/{java,resources}
  cp "$pom" "$app.new"
  cp "${sources[@]}" "$app.new/src/main/java"
  cp "$settings" "$app.new/src/main/resources"
  # Spring Modulith's annotation processor writes to the working directory, so Maven runs in the new folder.
  # Java reads the home folder from the passwd entry, which not every user has.
  MAVEN_OPTS="${MAVEN_OPTS:-} -XX:TieredStopAtLevel=1 -Duser.home=$HOME" \
    env -C "$app.new" mvn -q -B compile dependency:copy-dependencies
  mv "$app.new" "$app" # rename last, so that the folder is never incomplete
}

if [ ! -d "$app" ]; then
  "$here/../../../../tools/setup.sh" kafka >&2 # Java and Maven
  mkdir -p "$cache"
  # All libraries share one lock, because their builds write to the same local Maven repository.
  (flock 7; [ -d "$app" ] || build >&2) 7>"$cache/library.lock"
fi

read -ra options <<<"${JAVA_OPTS:-}"
exec java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx256m -Dspring.main.banner-mode=off -Dlogging.level.root=warn "${options[@]}" \
  -cp "$app/target/classes:$app/target/dependency/*" com.example.shop.Shop "$@"
