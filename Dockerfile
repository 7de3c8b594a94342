# Compiles tailpost into a Debian image, for the compose files. `make dist` builds a smaller image: see docs/install.md.
# The compiler's version is that of rust-toolchain.toml, which is not copied: rustup would want more components for it.
FROM rust:1.100.1-bookworm AS build
WORKDIR /build
COPY . .
# Cargo's profile. `dev` compiles much sooner, but the program is slower. Cargo names the folder of that profile `debug`.
ARG BUILD_PROFILE=release
# The caches keep crates and objects between builds; what is in them is not in the image, hence the copy.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/build/target \
    cargo build --profile "$BUILD_PROFILE" --locked --bin tailpost \
    && if [ "$BUILD_PROFILE" = dev ]; then folder=debug; else folder=$BUILD_PROFILE; fi \
    && cp "target/$folder/tailpost" /tailpost

FROM debian:bookworm-slim
# libssl and zlib are librdkafka's; the certificates are for brokers and databases with public ones.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates libssl3 zlib1g \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --system --uid 10001 --home-dir /var/lib/tailpost --create-home tailpost
COPY --from=build /tailpost /usr/local/bin/tailpost
USER tailpost
WORKDIR /var/lib/tailpost
ENV TAILPOST_STATE_DIR=/var/lib/tailpost
# The state directory. Only some pipelines need it to outlast the container: see docs/operate/containers.md.
VOLUME /var/lib/tailpost
EXPOSE 9095
HEALTHCHECK --interval=10s --timeout=3s --start-period=10s CMD ["tailpost", "status", "--alive"]
ENTRYPOINT ["tailpost"]
CMD ["run", "/etc/tailpost", "--state-dir", "/var/lib/tailpost", "--http", "0.0.0.0:9095"]
