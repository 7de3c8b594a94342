#!/usr/bin/env bash
# Builds the manual as a site with search into target/site, and fails if one of its own links is broken.
# Fetches mdBook and the link checker lychee from conda-forge.
#
#   SOURCE_URL=https://HOST/OWNER/REPOSITORY/blob/main    where links to the repository's other files lead; by default, this folder
set -euo pipefail
cd "$(dirname "$(readlink -f "$0")")/.."
programs=$PWD/target/tools/docs book=$PWD/target/book site=$PWD/target/site
if [ ! -x "$programs/bin/lychee" ]; then
  tools/setup.sh conda
  micromamba create --quiet --yes --prefix "$programs" --override-channels --channel conda-forge mdbook=0.5 lychee=0.23
fi
source_url=${SOURCE_URL:-file://$PWD}

rm -rf "$book"
mkdir -p "$book"
cp -R docs "$book/src"
mv "$book"/src/{book.toml,site.css} "$book/"
# The README becomes the front page, so its links start from docs.
sed -E 's|\]\(([^):#]+[#)])|](../\1|g; s|\]\(\.\./docs/|](|g; s|\[The manual\]\(SUMMARY.md\)|The side bar|' README.md >"$book/src/index.md"
sed -i 's|(\.\./README.md)|(index.md)|' "$book/src/SUMMARY.md"
# The site has only the manual, so a link that leaves docs goes to the repository.
sed -i "s|](\.\./|]($source_url/|g" "$book"/src/*.md
sed -i "s|](\.\./\.\./|]($source_url/|g" "$book"/src/*/*.md

"$programs/bin/mdbook" build --dest-dir "$site" "$book"
# The page for a wrong address has links from the server's root, which a folder lacks.
"$programs/bin/lychee" --offline --include-fragments --no-progress --exclude-path 404.html "$site"
echo "docs: open $site/index.html"
