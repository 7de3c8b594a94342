#!/usr/bin/env bash
# Prints the folders of Apache Solr and RDF4J's server as `export` lines for eval, and fetches them from Maven if needed.
# They are about 140 MB, so the ordinary tests do not use them.
#
#   tools/servers/targets.sh
set -euo pipefail
tools=$(dirname "$(dirname "$(readlink -f "$0")")")
cache=${TAILPOST_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/tailpost}
for target in solr rdf4j; do
  pom=$tools/servers/$target-pom.xml
  version=$(sed -n 's/.*<target.version>\(.*\)<.*/\1/p' "$pom")
  jars=$cache/$target-$version
  if [ ! -d "$jars" ]; then
    "$tools/setup.sh" kafka >&2 # Java and Maven
    mkdir -p "$cache"
    exec 7>"$jars.lock"; flock 7
    if [ ! -d "$jars" ]; then
      echo "fetching $target $version" >&2
      rm -rf "$jars.new"
      mvn -q -B -f "$pom" dependency:copy-dependencies -DoutputDirectory="$jars.new" >&2
      mv "$jars.new" "$jars" # rename last, so that the folder is never incomplete
    fi
  fi
  echo "export TAILPOST_TEST_${target^^}=$jars"
done
