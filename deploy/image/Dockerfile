# The small image. `make dist` packs this file with a root file system for each architecture. The build needs no network.
FROM scratch
ARG TARGETARCH
ADD rootfs-${TARGETARCH}.tar /
USER 10001:10001
WORKDIR /var/lib/tailpost
ENV TAILPOST_STATE_DIR=/var/lib/tailpost
# The state directory. Only some pipelines need it to outlast the container: see docs/operate/containers.md.
VOLUME /var/lib/tailpost
EXPOSE 9095
HEALTHCHECK --interval=10s --timeout=3s --start-period=10s CMD ["/usr/bin/tailpost", "status", "--alive"]
ENTRYPOINT ["/usr/bin/tailpost"]
CMD ["run", "/etc/tailpost", "--state-dir", "/var/lib/tailpost", "--http", "0.0.0.0:9095"]
