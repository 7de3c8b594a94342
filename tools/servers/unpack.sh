#!/usr/bin/env bash
# unpack.sh FOLDER SUITE BINS PACKAGE...
# Unpacks Debian packages of any suite into FOLDER, with all their dependencies, including libc. It installs nothing, and needs neither
# root nor dpkg: debootstrap downloads the packages, on any Linux. TAILPOST_DEBIAN_MIRROR replaces its default mirror.
# For each BIN in the list BINS, the programs in FOLDER/BIN get a wrapper that uses the unpacked libraries.
# +PACKAGE is unpacked without its dependencies. A PACKAGE that contains a / is a folder, and is copied into FOLDER.
set -euo pipefail
folder=$(readlink -f "$1") suite=$2
read -ra bins <<<"$3"
shift 3
packages=() alone=() folders=()
for p; do
  case $p in
    */*) folders+=("$(readlink -f "$p")") ;;
    +*) alone+=("${p#+}") ;;
    *) packages+=("$p") ;;
  esac
done
"$(dirname "$0")/../setup.sh" debian
new=$folder.new downloads=$folder.downloads
rm -rf "$new" "$downloads"
mkdir -p "$downloads" "$new"/usr/{bin,sbin,lib,lib64}
trap 'rm -rf "$downloads" "$new"' EXIT

# This suite script selects our packages instead of a base system. Only a real installation needs the excluded ones.
cat >"$downloads/script" <<SCRIPT
. "\$DEBOOTSTRAP_DIR/scripts/sid"
work_out_debs() {
  EXCLUDE_DEPENDENCY='perl postgresql-common ssl-cert libllvm19 debconf adduser ucf init-system-helpers'
  required='' base="\$(resolve_deps ${packages[*]}) ${alone[*]}"
}
SCRIPT
options=(--download-only --no-resolve-deps --arch="$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')")
[ "$suite" != experimental ] || options+=(--extra-suites=sid) # experimental only adds packages to sid
PATH=$PATH:/usr/sbin debootstrap "${options[@]}" "$suite" "$downloads" "${TAILPOST_DEBIAN_MIRROR:-}" "$downloads/script" >"$downloads/log" ||
  { tail -n 3 "$downloads/log" >&2; exit 1; }

# Create the links first, as in an installed system, so that /lib/... and /usr/lib/... are the same folder.
for d in bin sbin lib lib64; do ln -s "usr/$d" "$new/$d"; done
for deb in "$downloads"/var/cache/apt/archives/*.deb; do
  data=$(ar t "$deb" | grep '^data\.tar')
  ar p "$deb" "$data" >"$downloads/$data" # tar detects the compression only of a file
  tar -xf "$downloads/$data" --keep-directory-symlink --no-same-owner -C "$new" \
    --exclude='./usr/share/doc' --exclude='./usr/share/man' --exclude='./usr/share/locale/[!d]*' # a test needs German
done
for f in "${folders[@]}"; do cp -a --no-preserve=ownership "$f" "$new"; done

loader=$(find "$new/usr/lib" -name 'ld-linux-*.so.*' | head -1)
loader=$folder/${loader#"$new"/}
mapfile -t programs < <(find "${bins[@]/#/$new/}" -mindepth 1 -maxdepth 1 -type f)
for program in "${programs[@]}"; do
  [ "$(head -c 4 "$program" | tail -c 3)" = ELF ] || continue
  mv "$program" "$program.elf"
  path=$folder/${program#"$new"/} # the final path, after the rename
  cat >"$program" <<WRAPPER
#!/bin/sh
exec "$loader" --library-path "$(dirname "$loader")" --argv0 "$path" "$path.elf" "\$@"
WRAPPER
  chmod 755 "$program"
done
rm -rf "$folder"
mv "$new" "$folder"
