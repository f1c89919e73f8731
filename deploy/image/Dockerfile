# The programs `unanimo`, `unanimo-agent` and `unanimo-messages`. Build the image from the root of the repository:
#   docker build --file deploy/image/Dockerfile --tag unanimo:0.2.0 .

FROM rust:1.100.1-slim-bookworm AS build
# For librdkafka, the client of Kafka.
RUN apt-get update && apt-get install --yes --no-install-recommends g++ libssl-dev make pkg-config zlib1g-dev
WORKDIR /source
COPY . .
# For `unanimo --version`, because the repository is not copied: --build-arg UNANIMO_COMMIT=$(git rev-parse HEAD)
ARG UNANIMO_COMMIT
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target \
    cargo build --locked --release --config profile.release.debug=false \
        --package unanimo-coordinator --package unanimo-agent --package unanimo-messages-command --bins \
    && install -D --target-directory=/programs target/release/unanimo target/release/unanimo-agent target/release/unanimo-messages

FROM debian:12.12-slim
RUN apt-get update && apt-get install --yes --no-install-recommends libssl3 && rm -r /var/lib/apt/lists
# A new volume takes the owner of the folder on which it is mounted.
RUN groupadd --gid 10001 unanimo \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/unanimo --no-create-home --shell /usr/sbin/nologin unanimo \
    && install --directory --owner=unanimo --group=unanimo /etc/unanimo/certificates /var/lib/unanimo
# For databases and brokers with certificates of public authorities.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /programs/ /usr/local/bin/
COPY deploy/image/probe /usr/local/bin/
# A numeric id, because Kubernetes cannot verify from a name that the user is not root.
USER 10001:10001
EXPOSE 7101 9101
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["probe", "livez"]
ENTRYPOINT ["unanimo"]
CMD ["serve", "--config", "/etc/unanimo/node.toml"]
