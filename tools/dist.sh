#!/usr/bin/env bash
# Builds the release files into target/dist: see docs/install.md.
#
#   tools/dist.sh [ARCHITECTURE...]   x86_64 and aarch64 by default
#
# Zig compiles the C libraries and links with musl, so that one machine builds for both architectures.
set -euo pipefail
umask 022
cd "$(dirname "$(readlink -f "$0")")/.."
[ $# -gt 0 ] || set -- x86_64 aarch64
declare -A debian_name=([x86_64]=amd64 [aarch64]=arm64)
for arch; do
  [ -n "${debian_name[$arch]:-}" ] || { echo "dist: unknown architecture \`$arch\`, expected x86_64 or aarch64" >&2; exit 2; }
done
# The man pages and completions come from the binary, so one binary must run on this machine.
[[ " $* " == *" $(uname -m) "* ]] || set -- "$(uname -m)" "$@"

tools/setup.sh rust dist
target=$(cargo metadata --format-version 1 --no-deps --locked | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)
out=$target/dist work=$target/dist-work programs=$target/dist-tools features=otlp,static
# All files in the packages have the time of the last commit.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}

fetch_programs() {
  if ! cmp -s tools/dist/requirements.txt "$programs/requirements.txt"; then
    python3 -m venv --clear "$programs"
    "$programs/bin/pip" install --quiet --disable-pip-version-check --requirement tools/dist/requirements.txt
    cp tools/dist/requirements.txt "$programs/"
  fi
  PATH=$programs/bin:$PATH
}

compile() { # compile ARCHITECTURE
  rustup --quiet target add "$1-unknown-linux-musl"
  # librdkafka's makefile reads CC. Let it build only the static C library: Zig's linker refuses the shared one.
  # The time is fixed, at any value, because cargo builds OpenSSL and the other C libraries again when it changes.
  # Zig links a static program at a fixed address, so position-independent code would only be larger.
  CC=$PWD/tools/dist/cc.sh CXX=$PWD/tools/dist/cc.sh GNUMAKEFLAGS='LIBSUBDIRS=src .DEFAULT_GOAL=librdkafka.a' \
    CARGO_PROFILE_PUBLISHED_STRIP=symbols SOURCE_DATE_EPOCH=1798917038 \
    cargo-zigbuild rustc --profile published --locked --bin tailpost --features $features --target "$1-unknown-linux-musl" \
    -- -C relocation-model=static
}

binary() { echo "$target/$1-unknown-linux-musl/published/tailpost"; }

archive() { # archive FOLDER MEMBER...: writes a tar file to stdout
  tar --create --directory "$1" --sort=name --numeric-owner --owner=0 --group=0 --mtime="@$SOURCE_DATE_EPOCH" "${@:2}"
}

# Lays out the files that the archive and both packages install.
stage() { # stage ARCHITECTURE ROOT
  local native share=$2/usr/share doc=$2/usr/share/doc/tailpost
  native=$(binary "$(uname -m)")
  install -D "$(binary "$1")" "$2/usr/bin/tailpost"
  install -D -m 644 deploy/systemd/tailpost.service "$2/usr/lib/systemd/system/tailpost.service"
  "$native" manual "$share/man/man1"
  gzip -9 --no-name "$share"/man/man1/*
  mkdir -p "$share"/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d,tailpost} "$doc"
  "$native" completions bash >"$share/bash-completion/completions/tailpost"
  "$native" completions zsh >"$share/zsh/site-functions/_tailpost"
  "$native" completions fish >"$share/fish/vendor_completions.d/tailpost.fish"
  # Not under doc: minimal systems do not install that folder.
  cp -r pipelines "$share/tailpost/"
  cp README.md "$doc/"
  python tools/dist/contents.py "$1-unknown-linux-musl" $features "$out/tailpost-$version-$1.cdx.json" "$doc/copyright"
  chmod -R u=rwX,go=rX "$2"
}

# Copies the staged files, and adds the files that only a package has.
stage_package() { # stage_package ROOT FOLDER
  cp -a "$1" "$2"
  install -D -m 600 deploy/systemd/environment "$2/etc/tailpost/environment"
}

make_archive() { # make_archive ARCHITECTURE ROOT
  local name=tailpost-$version-$1
  archive "$2" --transform "s,^usr,$name," usr | gzip -9 --no-name >"$out/$name.tar.gz"
}

make_deb() { # make_deb ARCHITECTURE ROOT
  local folder=$work/deb-$1 arch=${debian_name[$1]} size
  stage_package "$2" "$folder"
  # Debian's zsh searches another folder.
  mv "$folder"/usr/share/zsh/{site-functions,vendor-completions}
  size=$(du -sk "$folder" | cut -f1)
  install -D -t "$folder/DEBIAN" deploy/deb/{postinst,prerm,postrm}
  sed "s/@VERSION@/$version/; s/@ARCHITECTURE@/$arch/; s/@SIZE@/$size/" deploy/deb/control >"$folder/DEBIAN/control"
  echo /etc/tailpost/environment >"$folder/DEBIAN/conffiles"
  (cd "$folder" && find usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
  dpkg-deb --root-owner-group -Zxz --build "$folder" "$out/tailpost_${version}_$arch.deb" >/dev/null
}

make_rpm() { # make_rpm ARCHITECTURE ROOT
  stage_package "$2" "$work/rpm-$1"
  rpmbuild --quiet -bb --target "$1-linux" --define "_topdir $work/rpmbuild" --define "_rpmdir $out" \
    --define "_dbpath $work/rpmdb" --define "tailpost_version $version" --define "tailpost_files $work/rpm-$1" \
    deploy/rpm/tailpost.spec
}

make_image() { # make_image ARCHITECTURE ROOT
  local folder=$work/image-$1 file=$work/image/rootfs-${debian_name[$1]}.tar
  install -D "$2/usr/bin/tailpost" "$folder/usr/bin/tailpost"
  mkdir -p "$folder/usr/share/doc/tailpost"
  gzip -9 --no-name <"$2/usr/share/doc/tailpost/copyright" >"$folder/usr/share/doc/tailpost/copyright.gz"
  # Mozilla's root certificates, and not those of this machine, which may trust private authorities.
  mkdir -p "$folder/etc/ssl/certs"
  sed -n '/^-----BEGIN/,/^-----END/p' "$(python -m certifi)" >"$folder/etc/ssl/certs/ca-certificates.crt"
  mkdir -p "$folder"/{etc/tailpost,var/lib/tailpost} "$work/image"
  mkdir -m 1777 "$folder/tmp"
  echo 'tailpost:x:10001:10001::/var/lib/tailpost:/sbin/nologin' >"$folder/etc/passwd"
  echo 'tailpost:x:10001:' >"$folder/etc/group"
  archive "$folder" --exclude var/lib/tailpost etc tmp usr var >"$file"
  tar --append --file "$file" --directory "$folder" --numeric-owner --owner=10001 --group=10001 \
    --mtime="@$SOURCE_DATE_EPOCH" var/lib/tailpost
  cp deploy/image/Dockerfile "$work/image/"
}

fetch_programs
for arch; do compile "$arch"; done
rm -rf "$out" "$work"
mkdir -p "$out" "$work"
for arch; do
  stage "$arch" "$work/$arch"
  for kind in archive deb rpm image; do "make_$kind" "$arch" "$work/$arch"; done
done
(cd "$work/image" && archive . -- *) | gzip -9 --no-name >"$out/tailpost-$version-image.tar.gz"
(cd "$out" && sha256sum -- * >"$work/SHA256SUMS" && mv "$work/SHA256SUMS" .)
rm -rf "$work"
ls -l "$out"
