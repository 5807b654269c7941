# chronik-server in a small image. Build from the top of the repository:
#   docker build -f core/deploy/Dockerfile -t chronik .
# Debian 12: glommio's bundled liburing does not build against much newer kernel headers.
FROM rust:1.100-bookworm AS build
RUN apt-get update \
 && apt-get install -y --no-install-recommends cmake git make gcc g++ \
 && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# For `chronik-server version`: --build-arg GIT_COMMIT=$(git rev-parse --short=12 HEAD)
ARG GIT_COMMIT
RUN CARGO_PROFILE_DIST_DEBUG=0 cargo build --profile dist --locked --package chronik-core --bin chronik-server

# core/deploy/image reads the user, variables, ports, volume and command of this stage. It cannot read quoted variables.
FROM debian:bookworm-slim
# A user id that the platform assigns is in group 0.
RUN useradd --system --uid 999 --home-dir /var/lib/chronik --create-home --shell /usr/sbin/nologin chronik \
 && chgrp 0 /var/lib/chronik && chmod 775 /var/lib/chronik
COPY --from=build /src/target/dist/chronik-server /usr/local/bin/chronik-server
# For object stores and identity providers.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
USER chronik
WORKDIR /var/lib/chronik
# Kafka, other nodes, admin. Everything is set by CHRONIK_* variables; a node file works as well (CHRONIK_CONFIG).
EXPOSE 9092 5001 9644
ENV CHRONIK_DATA_DIR=/var/lib/chronik/data \
    CHRONIK_KAFKA=0.0.0.0:9092 \
    CHRONIK_ADVERTISE=localhost:9092 \
    CHRONIK_ADMIN=0.0.0.0:9644
# The write-ahead log needs O_DIRECT: a volume has it, the image's own overlay may not.
VOLUME /var/lib/chronik
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s \
    CMD ["chronik-server", "ping"]
ENTRYPOINT ["chronik-server"]
CMD ["start"]
