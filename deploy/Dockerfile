# Container image of the Tidings agent. Build it from the root of the repository:
#   docker build -f deploy/Dockerfile -t tidings .
FROM rust:1.95.0-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked -p tidings-agent
RUN bash deploy/licences >COPYRIGHT

FROM debian:bookworm-slim
# HTTPS health checks need the certificate authorities.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*
RUN useradd --system --uid 10001 tidings && install -d -m 700 -o tidings -g tidings /var/lib/tidings /var/lib/tidings-secrets
COPY --from=build /src/target/release/tidings /usr/local/bin/tidings
COPY --from=build /src/COPYRIGHT /usr/share/doc/tidings/copyright
USER 10001
ENV TIDINGS_DATA_DIR=/var/lib/tidings
VOLUME /var/lib/tidings
EXPOSE 8434/udp 8434/tcp
# This requests only /readyz, which needs no token.
HEALTHCHECK --interval=10s --timeout=3s --start-period=30s CMD ["tidings", "wait", "--ready", "--timeout", "1s"]
ENTRYPOINT ["tidings"]
CMD ["agent"]
